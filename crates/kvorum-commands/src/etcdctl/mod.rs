//! The commands of `etcdctl`. Run them with `kvorum etcdctl`, or by starting the program under the name `etcdctl`.
//!
//! Probes, backup jobs and administrators run `etcdctl` inside a member's container. This module has the commands for
//! those uses, with etcd's flags, variables, output and exit codes. Other etcdctl commands fail with an error that
//! names their replacement in `kvorum`.
//!
//! [`command`] defines the command line, [`keys`] and [`cluster`] run the commands, and [`print`] prints the responses.

mod cluster;
mod command;
mod go;
mod keys;
mod print;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args};
use kvorum_cli::args::Identity;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::password::parse_user;
use kvorum_client::{Client, Credentials, Error, TlsOptions};
use print::{Format, Printer};

/// The program name under which kvorum acts as `etcdctl`.
pub const NAME: &str = "etcdctl";

/// Arguments of `etcdctl`.
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub struct EtcdctlArgs {
    /// etcdctl's command and flags; `kvorum etcdctl --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
}

/// The error of a command: etcdctl's exit code, and the message after `Error:`. If the message is empty, nothing is
/// printed.
#[derive(Debug)]
pub struct Failed {
    code: u8,
    message: String,
}

impl Failed {
    /// A general error, for example from the server or the operating system.
    fn error(message: impl Into<String>) -> Self {
        let message = message.into();
        Failed { code: 1, message }
    }

    /// An error for an unsupported flag or flag value.
    fn feature(message: impl Into<String>) -> Self {
        let message = message.into();
        Failed { code: 4, message }
    }

    /// An error for malformed arguments.
    fn arguments(message: impl Into<String>) -> Self {
        let message = message.into();
        Failed { code: 128, message }
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Failed::error(match error {
            Error::Rejected { message, .. } => message,
            // Start with etcdctl's text for a timeout, because scripts search for that text.
            Error::Unavailable { message } | Error::Unknown { message } => {
                format!("context deadline exceeded ({message})")
            }
            other => other.to_string(),
        })
    }
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Failed::error(failure.to_string())
    }
}

impl From<io::Error> for Failed {
    fn from(error: io::Error) -> Self {
        Failure::from(error).into()
    }
}

/// The values of the global flags.
struct Global {
    endpoints: Vec<String>,
    timeout: Duration,
    format: Format,
    hex: bool,
    identity: Identity,
}

impl Global {
    fn read(matches: &ArgMatches) -> Result<Global, Failed> {
        let text = |name: &str| matches.get_one::<String>(name).map_or("", String::as_str);
        let endpoints: Vec<String> = matches
            .get_many::<String>("endpoints")
            .into_iter()
            .flatten()
            .map(|endpoint| endpoint.trim().to_owned())
            .collect();
        if !text("discovery-srv").is_empty() {
            return Err(Failed::feature("DNS discovery is not supported; set --endpoints"));
        }
        let file = |name| Some(PathBuf::from(text(name))).filter(|path| !path.as_os_str().is_empty());
        let tls = TlsOptions {
            ca_file: file("cacert"),
            cert_file: file("cert"),
            key_file: file("key"),
            insecure_skip_verify: matches.get_flag("insecure-skip-tls-verify"),
        };
        let credentials = match (text("user"), text("password")) {
            ("", _) => None,
            (user, "") => Some(parse_user(user).map_err(Failed::arguments)?.credentials()?),
            (user, password) => Some(Credentials {
                user: user.to_owned(),
                password: password.to_owned(),
            }),
        };
        let format =
            Format::of(text("write-out")).ok_or_else(|| Failed::feature("unsupported output format"));
        Ok(Global {
            endpoints,
            timeout: *matches.get_one("command-timeout").expect("it has a default"),
            format: format?,
            hex: matches.get_flag("hex"),
            identity: Identity { credentials, tls },
        })
    }

    /// Creates a client for all endpoints.
    fn client(&self) -> Result<Client, Failed> {
        self.client_of(self.endpoints.clone())
    }

    fn client_of(&self, endpoints: Vec<String>) -> Result<Client, Failed> {
        Ok(self.identity.client(endpoints, self.timeout)?)
    }

    fn printer(&self) -> Printer {
        Printer::new(self.format, self.hex)
    }
}

/// Runs a command.
///
/// # Errors
/// The command failed. Its message is already printed, in etcdctl's format, so the error has only the exit code.
pub async fn run(args: EtcdctlArgs) -> Result<(), Failure> {
    let arguments = [OsString::from(NAME)].into_iter().chain(args.arguments);
    let failed = match command::definition().try_get_matches_from(arguments) {
        Ok(matches) => match carry_out(&matches).await {
            Ok(()) => return Ok(()),
            Err(failed) => failed,
        },
        Err(error) => match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                return failure::printed(error.print());
            }
            _ => {
                let text = error.render().to_string();
                let text = text.strip_prefix("error: ").unwrap_or(&text);
                Failed::error(text.trim_end())
            }
        },
    };
    if !failed.message.is_empty() {
        eprintln!("Error: {}", failed.message);
    }
    Err(Failure::of_command(failed.code))
}

async fn carry_out(matches: &ArgMatches) -> Result<(), Failed> {
    let (name, command) = matches.subcommand().expect("a command is required");
    // Read the global flags from the innermost subcommand. clap copies them there, wherever they appear on the command
    // line.
    let innermost = command.subcommand().map_or(command, |(_, matches)| matches);
    if !command::is_known(name) {
        return Err(command::not_here(name));
    }
    let global = Global::read(innermost)?;
    match (name, command.subcommand()) {
        ("get", _) => keys::get(&global, command).await,
        ("put", _) => keys::put(&global, command).await,
        ("del", _) => keys::del(&global, command).await,
        ("compaction", _) => keys::compaction(&global, command).await,
        ("endpoint", Some((what, matches))) => cluster::endpoint(&global, what, matches).await,
        ("member", Some((what, matches))) => cluster::member(&global, what, matches).await,
        ("alarm", Some((what, matches))) => cluster::alarm(&global, what, matches).await,
        ("snapshot", Some((what, matches))) => cluster::snapshot(&global, what, matches).await,
        ("defrag", _) => cluster::defrag(&global, command).await,
        ("move-leader", _) => cluster::move_leader(&global, command).await,
        ("version", _) => version(&global),
        _ => unreachable!("clap knows the commands and requires their subcommands"),
    }
}

fn version(global: &Global) -> Result<(), Failed> {
    let version = kvorum_runtime::ETCD_VERSION;
    let api = version
        .rsplit_once('.')
        .map_or(version, |(major_minor, _)| major_minor);
    let mut out = global.printer();
    out.line(&format!("etcdctl version: {version}"))?;
    out.line(&format!("API version: {api}"))?;
    out.end()
}
