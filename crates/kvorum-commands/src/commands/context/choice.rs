//! Chooses the context of a command, and adds its values to the command line as flags.
//!
//! The certificates and the user of a context are added only if all endpoints of the command are the context's. A command
//! that has endpoints and names no context does not read the file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use kvorum_cli::context::{self, VARIABLE};
use kvorum_cli::failure::Failure;
use kvorum_client::TlsOptions;

use super::NONE;
use super::file::{Context, Contexts};

/// The ID and the long flag of the option that selects a context.
pub(crate) const OPTION: &str = "context";
const ENDPOINTS_VARIABLE: &str = "KVORUM_ENDPOINTS";

/// Adds `--context` to each command that connects to a cluster.
pub fn with_option(command: Command) -> Command {
    let is_endpoints = |arg: &&Arg| arg.get_env().is_some_and(|name| name == ENDPOINTS_VARIABLE);
    let option = command.get_arguments().find(is_endpoints).map(|endpoints| {
        Arg::new(OPTION)
            .long(OPTION)
            .env(VARIABLE)
            .value_name("NAME")
            .help("Saved context with endpoints, certificates and user, or `none` [default: the current context]")
            .help_heading(endpoints.get_help_heading().map(|_| "Client options"))
            .display_order(endpoints.get_display_order())
    });
    command.args(option).mut_subcommands(with_option)
}

/// The innermost subcommand of a parsed command line, its matches, and its depth.
pub(crate) fn innermost<'a>(
    mut command: &'a Command,
    mut matches: &'a ArgMatches,
) -> (&'a Command, &'a ArgMatches, usize) {
    let mut depth = 0;
    while let Some((name, inner)) = matches.subcommand()
        && let Some(found) = command.find_subcommand(name)
    {
        (command, matches, depth) = (found, inner, depth + 1);
    }
    (command, matches, depth)
}

/// The command line with the flags that its context supplies; `None` if it uses no context. `matches` is the result of
/// parsing `args` with `program`, which went through [`with_option`]. The commands must stand before all options.
///
/// # Errors
/// The context does not exist, or the file cannot be read.
pub fn complete_arguments(
    program: &Command,
    matches: &ArgMatches,
    args: &[OsString],
) -> Result<Option<Vec<OsString>>, Failure> {
    let (command, matches, depth) = innermost(program, matches);
    let line = Line { command, matches };
    if line.arg(OPTION).is_none() {
        return Ok(None);
    }
    let named = matches.get_one::<String>(OPTION);
    // A flag takes precedence over a variable, and a variable over the current context.
    let (of_endpoints, of_context) = (line.source("endpoints"), line.source(OPTION));
    if of_endpoints > of_context || named.is_some_and(|name| name == NONE) {
        return Ok(None);
    }
    let all = Contexts::read()?;
    let Some(name) = named.or(all.current.as_ref()) else {
        return Ok(None);
    };
    let context = all.get(name)?;
    let keeps_endpoints = of_endpoints.is_some() && of_endpoints == of_context;
    if keeps_endpoints && !context.has_all(line.endpoints()) {
        eprintln!("warning: context {name} is not used, because the given endpoints are not its own");
        return Ok(None);
    }
    let mut flags = line.missing_from(context);
    if !keeps_endpoints {
        flags.push(("endpoints", Some(context.endpoints.join(","))));
    }
    context::set_in_use(name, flags.iter().map(|(flag, _)| *flag).collect());
    let (commands, rest) = args.split_at(1 + depth);
    Ok(Some([commands, &words(flags), rest].concat()))
}

/// Long flags without their dashes, each with its value if it takes one.
type Flags = Vec<(&'static str, Option<String>)>;

pub(crate) fn words(flags: Flags) -> Vec<OsString> {
    let words = flags.into_iter().map(|(flag, value)| match value {
        Some(value) => format!("--{flag}={value}").into(),
        None => format!("--{flag}").into(),
    });
    words.collect()
}

impl Context {
    fn has_all<'a>(&self, endpoints: impl IntoIterator<Item = &'a str>) -> bool {
        let is_own = |given: &str| self.endpoints.iter().any(|own| own == given.trim());
        endpoints.into_iter().all(is_own)
    }
}

/// A parsed command.
pub(crate) struct Line<'a> {
    pub command: &'a Command,
    pub matches: &'a ArgMatches,
}

impl Line<'_> {
    pub(crate) fn arg(&self, long: &str) -> Option<&Arg> {
        self.command
            .get_arguments()
            .find(|arg| arg.get_long() == Some(long))
    }

    /// Where the value of an option comes from, unless it is the default.
    pub(crate) fn source(&self, long: &str) -> Option<ValueSource> {
        let source = self.matches.value_source(self.arg(long)?.get_id().as_str());
        source.filter(|source| *source != ValueSource::DefaultValue)
    }

    fn endpoints(&self) -> impl Iterator<Item = &str> {
        let given = self.matches.get_many::<String>("endpoints");
        given.into_iter().flatten().map(String::as_str)
    }

    fn missing_from(&self, context: &Context) -> Flags {
        let user = context.user.as_ref().map(|user| match &context.password {
            Some(password) => format!("{user}:{password}"),
            None => user.clone(),
        });
        let tls = TlsOptions {
            ca_file: context.cacert.clone(),
            cert_file: context.cert.clone(),
            key_file: context.key.clone(),
            insecure_skip_verify: context.insecure_skip_tls_verify,
        };
        let mut flags = self.missing(user, &tls);
        if let Some(file) = &context.token_file
            && self.arg("token-file").is_some()
            && !self.has_credentials()
        {
            flags.push(("token-file", Some(file.display().to_string())));
        }
        flags
    }

    /// Whether the caller has given a user or a token.
    fn has_credentials(&self) -> bool {
        let is_given = |flag| self.source(flag).is_some();
        is_given("user")
            || is_given("token-file")
            || self.arg("token-file").is_some() && kvorum_cli::token::is_in_variable()
    }

    /// The flags for this user and these certificates that the command accepts, and the caller did not give.
    pub(crate) fn missing(&self, user: Option<String>, tls: &TlsOptions) -> Flags {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| Some(path.display().to_string()));
        const INSECURE: &str = "insecure-skip-tls-verify";
        // The last column has the options that displace the value. A certificate and its key are a pair, and a given CA
        // is meant to be checked.
        let offered: [(_, _, &[&str]); 5] = [
            ("user", user.filter(|_| !self.has_credentials()).map(Some), &[]),
            ("cacert", path(&tls.ca_file), &["cacert"]),
            ("cert", path(&tls.cert_file), &["cert", "key"]),
            ("key", path(&tls.key_file), &["cert", "key"]),
            (
                INSECURE,
                tls.insecure_skip_verify.then_some(None),
                &[INSECURE, "cacert"],
            ),
        ];
        let missing = offered.into_iter().filter(|(flag, _, rivals)| {
            self.arg(flag).is_some() && rivals.iter().all(|rival| self.source(rival).is_none())
        });
        missing
            .filter_map(|(flag, value, _)| Some((flag, value?)))
            .collect()
    }
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// The variable that keeps commands from using the current context.
pub(super) fn overriding_variable() -> Option<&'static str> {
    [ENDPOINTS_VARIABLE, VARIABLE]
        .into_iter()
        .find(|name| variable(name).is_some())
}

/// The context of a command without flags.
pub(super) fn implied(all: &Contexts) -> Option<String> {
    match (variable(ENDPOINTS_VARIABLE), variable(VARIABLE)) {
        (None, named) => named.or(all.current.clone()),
        (Some(endpoints), named) => named.filter(|name| {
            all.get(name)
                .is_ok_and(|context| context.has_all(endpoints.split(',')))
        }),
    }
}
