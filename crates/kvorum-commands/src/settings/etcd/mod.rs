//! The settings of a member that replaces an etcd server.
//!
//! This module reads etcd's command line, environment and configuration file ([`flags`], [`command_line`],
//! [`config_file`]) and translates them into kvorum's own settings ([`plan`], [`cluster`], [`tls`]). Settings for which
//! etcd has no flag come from the variables `KVORUM_*` of `kvorum serve`. etcd's flags override these variables.
//!
//! Exit codes are etcd's: 2 for flags that cannot be parsed, 1 for all other errors.

mod cluster;
mod command_line;
mod config_file;
mod flags;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod help;
mod plan;
#[cfg(test)]
mod tests;
mod tls;
pub mod urls;
pub mod values;
mod yaml;

use std::ffi::OsString;
use std::path::Path;

use command_line::{Invocation, UsageError};
use kvorum_cli::failure::Failure;
use kvorum_options::MemberOptions;
pub use plan::MemberPlan;
use values::{ValueSource, Values};

use crate::settings::config::env::is_of_standby;
use crate::settings::config::{self, Flags, Sources};
use crate::settings::start::{EnvFile, StoreFlags, Variables};

/// The etcd flags that the user set, as `(name, value)`.
pub type Given = Vec<(&'static str, String)>;

/// A function that returns true if a directory contains a member's data.
pub type IsInitialized = fn(&Path) -> bool;

/// The program name under which kvorum acts as etcd.
pub const NAME: &str = "etcd";

/// The action that the arguments request.
pub enum Action {
    /// Print the help or the version.
    Print {
        /// Goes to standard error first.
        usage: Option<&'static str>,
        /// Goes to standard output.
        text: String,
    },
    /// Run a member.
    Serve(Box<MemberPlan>),
}

/// Reads etcd's flags, variables and configuration file.
///
/// # Errors
/// A flag, a variable or the configuration file is invalid. If the flags cannot be parsed, the exit code is 2 and the
/// usage follows the error.
pub fn read_arguments(arguments: &[OsString], is_initialized: IsInitialized) -> Result<Action, Failure> {
    Ok(match command_line::read(arguments).map_err(usage_failure)? {
        Invocation::Help => Action::Print {
            usage: Some(help::USAGE),
            text: help::flags(),
        },
        Invocation::Member(values) if values.is_set("version") => Action::Print {
            usage: None,
            text: help::version(),
        },
        Invocation::Member(values) => {
            let values = with_file_or_environment(values)?;
            Action::Serve(Box::new(planned(values, is_initialized)?))
        }
    })
}

/// The flags of `etcdutl snapshot restore` that describe the member. They mean the same as etcd's.
pub const RESTORE_FLAGS: [&str; 6] = [
    "name",
    "data-dir",
    "wal-dir",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
];

/// The name, directories and initial cluster of a member with these values of [`RESTORE_FLAGS`]. Reads no variables.
///
/// # Errors
/// A value is invalid, or contradicts another one.
pub fn member_to_restore<'a>(value_of: &dyn Fn(&str) -> &'a str) -> Result<MemberOptions, String> {
    let mut values = Values::default();
    for name in RESTORE_FLAGS {
        values.put(name, (value_of(name).to_owned(), ValueSource::Flag));
    }
    let mut serve = MemberOptions::default();
    cluster::directories(&values, &mut serve, &mut Vec::new());
    cluster::membership(&values, &mut serve, false)?;
    serve.validate().map_err(|error| error.to_string())?;
    Ok(serve)
}

/// A configuration file of etcd that is valid.
pub struct CheckedFile {
    /// The flags that the file sets.
    pub given: Given,
    /// The member that they describe.
    pub plan: MemberPlan,
}

/// Reads an etcd configuration file as [`read_arguments`] does.
///
/// # Errors
/// The file cannot be read, or a value in it is invalid.
pub fn check_file(path: &Path, is_initialized: IsInitialized) -> Result<CheckedFile, Failure> {
    let values = config_file::read(path).map_err(Failure::error)?;
    let given = values
        .all()
        .map(|(flag, text)| (flag.name, text.to_owned()))
        .collect();
    let plan = planned(values, is_initialized)?;
    Ok(CheckedFile { given, plan })
}

/// Translates the values of etcd's flags into kvorum's settings, and validates the combined result.
fn planned(values: Values, is_initialized: IsInitialized) -> Result<MemberPlan, Failure> {
    let mut own = own_configuration()?;
    if !own.origins.is_given("key-bytes-max") {
        own.settings.serve.limits.key_bytes_max = kvorum_options::etcd::KEY_BYTES_MAX;
    }
    let mut plan = plan::plan(values, own.settings, is_initialized).map_err(Failure::error)?;
    let valid = plan.settings.serve.validate();
    valid.map_err(|error| Failure::error(error.to_string()))?;
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| is_of_standby(name)) {
        plan.warnings.push(format!(
            "{name} has no effect with etcd's flags; start a standby with `kvorum serve`"
        ));
    }
    Ok(plan)
}

fn usage_failure(usage_error: UsageError) -> Failure {
    match usage_error {
        UsageError::Syntax(why) => {
            // As in etcd, the usage follows the error.
            Failure::usage(format!("{why}\n{}", help::USAGE.trim_end()))
        }
        UsageError::Meaning(why) => Failure::error(why),
    }
}

/// Returns the flag values to use. If a configuration file is given, they come from that file. Otherwise, they come
/// from the command line (`values`) and the environment.
fn with_file_or_environment(mut values: Values) -> Result<Values, Failure> {
    let variable = std::env::var(command_line::variable("config-file")).unwrap_or_default();
    let path = match values.text("config-file") {
        "" => variable,
        path => path.to_owned(),
    };
    if path.is_empty() {
        command_line::read_environment(&mut values, std::env::vars_os()).map_err(usage_failure)?;
        return Ok(values);
    }
    let mut read = config_file::read(Path::new(&path)).map_err(Failure::error)?;
    read.notes.push(format!(
        "loaded server configuration, other configuration command line flags and environment variables will be \
         ignored if provided: {path}"
    ));
    // The configuration file replaces all flags except `--until-stdin-closes`. That flag is not a member setting: it
    // only makes the process exit with its parent.
    if let Some(value) = values.take("until-stdin-closes") {
        read.put("until-stdin-closes", value);
    }
    Ok(read)
}

/// kvorum's own settings, from the `KVORUM_*` variables. A member with etcd's flags is never a standby.
///
/// # Errors
/// One of them is invalid.
pub(crate) fn own_configuration() -> Result<config::Configuration, Failure> {
    let is_ours = |(name, _): &(OsString, OsString)| {
        name.to_str()
            .is_some_and(|name| name.starts_with("KVORUM_") && !is_of_standby(name))
    };
    let variables = Variables::read(std::env::vars_os().filter(is_ours), EnvFile::None, Path::new(""))?;
    config::Configuration::load(Sources {
        file: None,
        variables: &variables,
        flags: &Flags::default(),
        store_flags: &StoreFlags::default(),
        started_as: None,
    })
}
