//! Decides whether a command uses the member's settings, and adds their values to its command line.
//!
//! The first of these decides: a backup location, `--config`, endpoints or a context, a server at the default address, and the
//! settings that are found on this machine. The default address comes before those so that no script changes its cluster.
//! Beside a location, only the command line names a cluster, with which `backup verify` then compares that backup.

use std::ffi::OsString;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use kvorum_cli::args::DEFAULT_ENDPOINT;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::member_settings::{self, InUse};
use kvorum_client::words::SPEAKS_TLS;

use super::LocalMember;
use crate::commands::context::{self, Line, innermost};
use crate::settings::config::installed::{CONFIG_FILE, CONFIG_VARIABLE, Installation};
use crate::{Identity, block_on};

/// The commands that use the member's settings. None of them reads or writes the cluster's keys.
const COMMANDS: [&[&str]; 8] = [
    &["status"],
    &["doctor"],
    &["member", "list"],
    &["upgrade", "status"],
    &["backup", "list"],
    &["backup", "verify"],
    &["backup", "base"],
    &["backup", "clear-notice"],
];
/// The ID of their option `--config`.
const OPTION: &str = "member-config";
/// The hidden flag by which `backup verify` compares a location with the cluster of its client options.
const COMPARE: &str = "compare";
const INSECURE: &str = "insecure-skip-tls-verify";
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds `--config` to the commands that use the member's settings.
pub fn with_option(program: Command) -> Command {
    COMMANDS.into_iter().fold(program, with_option_at)
}

fn with_option_at(command: Command, path: &[&str]) -> Command {
    if let [name, rest @ ..] = path {
        // `mut_subcommand` would move the command to the end of the help.
        return command.mut_subcommands(|inner| match inner.get_name() == *name {
            true => with_option_at(inner, rest),
            false => inner,
        });
    }
    let option = Arg::new(OPTION)
        .long("config")
        .env(CONFIG_VARIABLE)
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help_heading(None::<&str>)
        .help(format!(
            "Settings of the member on this machine, for its address, certificate and backup [default without endpoints or \
             a context: {CONFIG_FILE}]"
        ));
    command.arg(option)
}

/// The command line with the values of its context or of the member's settings; `None` if it uses neither. The arguments are
/// those of [`context::complete_arguments`].
///
/// # Errors
/// The context or the settings cannot be read, or the options name two clusters.
pub fn complete_arguments(
    program: &Command,
    matches: &ArgMatches,
    args: &[OsString],
) -> Result<Option<Vec<OsString>>, Failure> {
    let (command, inner, depth) = innermost(program, matches);
    let line = Line {
        command,
        matches: inner,
    };
    let is_backup = matches.subcommand_name() == Some("backup");
    let has_location = is_backup && inner.try_contains_id("location").unwrap_or(false);
    let compares = is_backup && line.arg(COMPARE).is_some() && line.source("at").is_none();
    if line.arg("context").is_none() || has_location && !compares {
        return Ok(None);
    }
    let with_words = |args: &[OsString], words: &[OsString]| {
        let (commands, rest) = args.split_at(1 + depth);
        [commands, words, rest].concat()
    };

    let uses_settings = line.arg("config").is_some_and(|option| option.get_id() == OPTION);
    let is_flag = |long: &str| line.source(long) == Some(ValueSource::CommandLine);
    let config = inner
        .try_get_one::<PathBuf>(OPTION)
        .ok()
        .flatten()
        .filter(|_| is_flag("config"));
    let config = config.map(PathBuf::as_path);
    let names_cluster = is_flag("endpoints") || is_flag("context");
    if config.is_some() && names_cluster {
        return Err(Failure::usage(
            "--config names a cluster, and so do --endpoints and --context; give only one of them",
        ));
    }
    if has_location && config.is_none() {
        if !names_cluster {
            return Ok(None);
        }
        // `--context none` names no cluster.
        let completed = context::complete_arguments(program, matches, args)?;
        let completed = completed.or_else(|| is_flag("endpoints").then(|| args.to_vec()));
        return Ok(completed.map(|args| with_words(&args, &[format!("--{COMPARE}").into()])));
    }
    if config.is_none() {
        let completed = context::complete_arguments(program, matches, args)?;
        // In a member's container, the environment has both its endpoint and its backup.
        let has_backup = is_backup && !names_cluster && std::env::var_os("KVORUM_BACKUP_TO").is_some();
        if completed.is_some() || line.source("endpoints").is_some() && !has_backup {
            return Ok(completed);
        }
    }

    let Some(installation) = Installation::find(config) else {
        return Ok(None);
    };
    if !uses_settings {
        member_settings::set_unused(installation.to_string());
        return Ok(None);
    }
    let words = if is_backup {
        let member = LocalMember::of(&installation)?;
        let mut words = Vec::new();
        if !has_location {
            words.extend(backup_words(&line, &member)?);
        }
        if compares {
            words.extend(comparison_words(&line, &member, config));
        }
        words
    } else if config.is_some() {
        connection_words(&line, &LocalMember::of(&installation)?, config)
    } else if reaches_default_address(&line)? {
        return Ok(None);
    } else {
        // Scripts know this exit code for a default address that does not answer.
        let member =
            LocalMember::of(&installation).map_err(|failure| failure.with_code(Code::Unavailable))?;
        connection_words(&line, &member, None)
    };
    Ok(Some(with_words(args, &words)))
}

fn reaches_default_address(line: &Line<'_>) -> Result<bool, Failure> {
    let has_tls_options = ["cacert", "cert", INSECURE]
        .iter()
        .any(|flag| line.source(flag).is_some());
    let mut answers = false;
    block_on(async {
        answers = default_address_answers(has_tls_options).await;
        Ok(())
    })?;
    Ok(answers)
}

/// A server that requires TLS does not answer a command without TLS options. It is usually the member, on all interfaces.
pub(super) async fn default_address_answers(has_tls_options: bool) -> bool {
    let address = DEFAULT_ENDPOINT.parse().expect("it is an IP address with a port");
    if TcpStream::connect_timeout(&address, PROBE_TIMEOUT)
        .is_err_and(|error| error.kind() != std::io::ErrorKind::TimedOut)
    {
        return false;
    }
    if has_tls_options {
        return true;
    }
    let asked = async {
        let client = Identity::default().client(vec![DEFAULT_ENDPOINT.to_owned()], PROBE_TIMEOUT)?;
        client.status().await?;
        Ok::<_, Failure>(())
    };
    !asked
        .await
        .is_err_and(|failure| failure.to_string().contains(SPEAKS_TLS))
}

/// The member's address, and those of its TLS options for which the caller has given none.
fn connection_words(line: &Line<'_>, member: &LocalMember, config: Option<&Path>) -> Vec<OsString> {
    let mut flags = line.missing(None, &member.identity().tls);
    flags.push(("endpoints", Some(member.endpoint())));
    member_settings::set_in_use(InUse {
        config: config.map(Path::to_owned),
        supplied: flags.iter().map(|(flag, _)| *flag).collect(),
        location: member.options.backup.to.clone(),
    });
    context::words(flags)
}

fn backup_words(line: &Line<'_>, member: &LocalMember) -> Result<Vec<OsString>, Failure> {
    let backup = &member.options.backup;
    if backup.to.is_empty() {
        return Err(Failure::usage(
            "the member's settings have no backup-to; give the location of the backup",
        ));
    }
    let mut words = vec![OsString::from(&backup.to)];
    if let Some(key_file) = &backup.key_file
        && line.source("backup-key-file") != Some(ValueSource::CommandLine)
    {
        words.extend(["--backup-key-file".into(), key_file.into()]);
    }
    Ok(words)
}

/// The options with which `backup verify` reaches the member's cluster.
fn comparison_words(line: &Line<'_>, member: &LocalMember, config: Option<&Path>) -> Vec<OsString> {
    let mut words = vec![format!("--{COMPARE}").into()];
    if let Some(cluster) = kvorum_datadir::cluster_in(&member.options.data_dir) {
        words.push(format!("--member-of={cluster}").into());
    }
    // In a member's container, the environment has its endpoint.
    if config.is_some() || line.source("endpoints").is_none() {
        words.extend(connection_words(line, member, config));
    }
    words
}
