//! The commands of `etcdctl`. Run them with `kvorum etcdctl`, or by starting the program under the name `etcdctl`.
//!
//! Start scripts, probes and backup jobs run `etcdctl` inside a member's container. This module has the commands of
//! etcdctl 3.7, with its flags, variables, output and exit codes. `docs/reference/etcdctl.md` lists the differences. Messages keep
//! etcdctl's text where scripts may search for it.
//!
//! `command` defines the command line, `line` parses it, and `global` turns the global flags into clients.
//! `print` and `fields` are the output formats, together with [`kvorum_cli::etcdctl`]. The other modules run the commands, and [`utl`]
//! those of `etcdutl`.

mod auth;
mod cluster;
mod command;
mod concurrency;
mod fields;
mod global;
mod go;
mod keys;
mod lease;
mod line;
mod mirror;
mod print;
pub mod restoring;
mod snapshot;
mod txn;
pub mod utl;
mod watch;

use std::ffi::OsString;
use std::io::{self, Write};
use std::pin::Pin;

pub use command::definition;
use global::Global;
use kvorum_cli::failure::{self, Failure};
use kvorum_client::Error;
use kvorum_client::proto::Reason;
use line::Line;

/// The program name under which kvorum acts as `etcdctl`.
pub const NAME: &str = "etcdctl";

/// The error of a command: etcdctl's exit code, and the message after `Error:`. If the message is empty, nothing is
/// printed.
#[derive(Debug)]
pub struct Failed {
    code: u8,
    message: String,
}

impl Failed {
    fn new(code: u8, message: impl Into<String>) -> Self {
        let message = message.into();
        Failed { code, message }
    }

    /// A general error, for example from the server or the operating system.
    fn error(message: impl Into<String>) -> Self {
        Failed::new(1, message)
    }

    /// An error of the endpoints or the login. Some commands of `lease` report every error in this way.
    fn connection(error: Error) -> Self {
        Failed::new(2, Failed::from(error).message)
    }

    /// An error for malformed standard input.
    fn input(message: impl Into<String>) -> Self {
        Failed::new(3, message)
    }

    /// An error for an unsupported flag or flag value.
    fn feature(message: impl Into<String>) -> Self {
        Failed::new(4, message)
    }

    /// An error of a watch or a snapshot that ended early.
    fn interrupted(message: impl Into<String>) -> Self {
        Failed::new(5, message)
    }

    /// An error for malformed arguments.
    fn arguments(message: impl Into<String>) -> Self {
        Failed::new(128, message)
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Failed::error(match error {
            // The refusal of the session that precedes a write. etcdctl gets the refusal of the write itself.
            Error::Rejected { message, .. } if Reason::TokenNeeded.is_in(&message) => {
                "etcdserver: user name is empty".to_owned()
            }
            Error::Rejected { message, .. } => message,
            // Start with etcdctl's text for a timeout, because scripts search for that text.
            Error::Unavailable { message } | Error::Unknown { message } => {
                format!("context deadline exceeded ({message})")
            }
            Error::Compacted {
                compact_revision: 1..,
            } => "etcdserver: mvcc: required revision has been compacted".to_owned(),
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

/// Runs a command.
///
/// # Errors
/// The command failed. Its message is already printed, in etcdctl's format, so the error has only the exit code.
pub fn run(arguments: Vec<OsString>) -> Pin<Box<dyn Future<Output = Result<(), Failure>>>> {
    // Boxed, because an `async fn` would be compiled in the crate that awaits it.
    Box::pin(async {
        match Line::parse(arguments) {
            Ok(line) => carry_out(&line).await.map_err(report),
            Err(error) => refused(NAME, &error),
        }
    })
}

/// The end of a command line that is malformed, or asks for help.
fn refused(program: &str, error: &clap::Error) -> Result<(), Failure> {
    match line::is_help(error) {
        // clap itself would print the help of a group without a subcommand to standard error.
        true => failure::printed(write!(io::stdout(), "{}", error.render())),
        false => Err(report(line::refusal(program, error))),
    }
}

fn report(failed: Failed) -> Failure {
    if !failed.message.is_empty() {
        eprintln!("Error: {}", failed.message);
    }
    Failure::of_command(failed.code)
}

async fn carry_out(line: &Line) -> Result<(), Failed> {
    let (what, matches) = (line.subcommand.as_str(), &line.matches);
    match line.command.as_str() {
        "version" => return version(NAME),
        "options" => return Ok(failure::printed(command::options().print_help())?),
        _ => {}
    }
    let global = &Global::read(matches)?;
    match line.command.as_str() {
        "get" => keys::get(global, matches).await,
        "put" => keys::put(global, matches).await,
        "del" => keys::del(global, matches).await,
        "compaction" => keys::compaction(global, matches).await,
        "txn" => txn::run(global, matches).await,
        "watch" => watch::run(global, line).await,
        "lease" => lease::run(global, what, matches).await,
        "lock" => concurrency::lock(global, matches).await,
        "elect" => concurrency::elect(global, matches).await,
        "auth" => auth::auth(global, what, matches).await,
        "user" => auth::user(global, what, matches).await,
        "role" => auth::role(global, what, matches).await,
        "endpoint" => cluster::endpoint(global, what, matches).await,
        "member" => cluster::member(global, what, matches).await,
        "alarm" => cluster::alarm(global, what, matches).await,
        "snapshot" => snapshot::run(global, what, matches).await,
        "defrag" => cluster::defrag(global, matches).await,
        "move-leader" => cluster::move_leader(global, matches).await,
        "downgrade" => cluster::downgrade(global, what, matches).await,
        "make-mirror" => mirror::run(global, matches).await,
        other => unreachable!("`{other}` is defined but has no function"),
    }
}

fn version(program: &str) -> Result<(), Failed> {
    let version = kvorum_options::etcd::ETCD_VERSION;
    let api = version
        .rsplit_once('.')
        .map_or(version, |(major_minor, _)| major_minor);
    print::lines(&format!("{program} version: {version}\nAPI version: {api}"))
}

/// Entry point for `kvorum-fuzz`: whether `input` is a well-formed line of a transaction or of `watch --interactive`.
#[cfg(feature = "fuzzing")]
pub fn fuzz(input: &[u8]) -> bool {
    let quoted = go::quoted(input);
    assert_eq!(go::words(&quoted), Ok(vec![input.to_vec().into()]), "{quoted}");
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    txn::compare(text).is_ok() || Line::of_input(text).is_ok()
}
