//! Compatibility with the three systems that kvorum replaces: raft-kv, raft-kv-store and dist-kv-store. A member can be
//! started with their program names, flags, variables and `.env` files.
//!
//! This module translates their flags and variables into kvorum's settings ([`crate::settings::config`]) and records the origin
//! of each value. Flags and variables of different replaced systems cannot be mixed.

mod dist_kv;
mod dist_kv_names;
pub(crate) mod env_file;
mod host;
mod raft_kv;
mod raft_kv_store;
mod variables;

use std::path::PathBuf;

use host::Host;
use kvorum_cli::failure::Failure;
use kvorum_options::Alias;
pub use raft_kv_store::StoreFlags;
use variables::Variable;
pub use variables::{EnvFile, Variables};

use crate::settings::assignment::{Assignment, Flags, Origin};

/// Program names under which kvorum acts as a replaced system.
pub const REPLACED: [&str; 2] = ["raft-kv-store", "raft-kv"];

/// The replaced systems have no TLS, so these switches are on with their settings. They cover only ports without a certificate.
pub(crate) const PLAINTEXT_DEFAULTS: [&str; 2] = ["allow-plaintext-clients", "allow-plaintext-peers"];

/// The configuration of a replaced system, translated into kvorum's settings and grouped by precedence.
#[derive(Debug, Default)]
pub struct Translation {
    /// The defaults of the replaced system, where they differ from kvorum's. They override only kvorum's defaults.
    pub defaults: Vec<Assignment>,
    /// Settings from the variables of the replaced system. They override the configuration file, but not `KVORUM_*`.
    pub variables: Vec<Assignment>,
    /// Settings from the flags of the replaced system. Only kvorum's own flags override them.
    pub flags: Vec<Assignment>,
    /// Names of kvorum flags that mean something else in the replaced system, such as `--data-dir` in raft-kv-store.
    /// For these flags, kvorum uses the translated value in `flags`, not the value on the command line.
    pub consumed: Vec<&'static str>,
    /// The flag that supplied each address, for error messages.
    pub aliases: Vec<Alias>,
    /// The data directory that raft-kv-store's `--id` selects by default, if `--data-dir` is not given.
    pub data_dir_of_id: Option<PathBuf>,
    /// Warnings, one line each.
    pub warnings: Vec<String>,
    /// Messages to log at startup, one line each.
    pub notes: Vec<String>,
}

impl Translation {
    fn default_of(&mut self, family: &'static str, key: &'static str, value: impl Into<String>) {
        self.defaults.push(Assignment {
            key,
            value: value.into(),
            origin: Origin::Family(family),
        });
    }

    fn allow_plaintext(&mut self, family: &'static str) {
        for key in PLAINTEXT_DEFAULTS {
            self.default_of(family, key, "true");
        }
    }

    fn variable(&mut self, key: &'static str, value: impl Into<String>, from: &Variable) {
        self.variables.push(Assignment {
            key,
            value: value.into(),
            origin: from.origin.clone(),
        });
    }

    fn flag(&mut self, flag: &'static str, key: &'static str, value: impl Into<String>) {
        self.flags.push(Assignment {
            key,
            value: value.into(),
            origin: Origin::Flag(flag),
        });
    }
}

/// Translates the flags and variables of a replaced system.
///
/// `started_as` is `Some` if the program was invoked under a name in [`REPLACED`]. Each of these names selects the
/// defaults of raft-kv-store, unless a variable of another replaced system is set.
///
/// # Errors
/// Flags or variables of two replaced systems are set, or a value is malformed. The exit code is 2.
pub fn translate(
    variables: &Variables,
    flags: &StoreFlags,
    native: &Flags,
    started_as: Option<&str>,
) -> Result<Translation, Failure> {
    let raft_kv = variables.first_of(&raft_kv::VARIABLES);
    let dist_kv = variables.first_of(&dist_kv_names::VARIABLES);
    let mut found: Vec<(String, &str)> = Vec::new();
    let named = |variable: &Variable| variable.origin.to_string();
    found.extend(raft_kv.map(|variable| (named(variable), raft_kv::FAMILY)));
    found.extend(dist_kv.map(|variable| (named(variable), dist_kv::FAMILY)));
    found.extend(
        flags
            .first()
            .map(|flag| (format!("flag --{flag}"), raft_kv_store::FAMILY)),
    );
    if let [(one, first), (other, second), ..] = found.as_slice() {
        let how = match &variables.file {
            Some(file) => format!(" (to ignore {}, add --env-file=)", file.display()),
            None => String::new(),
        };
        return Err(Failure::usage(format!(
            "{one} belongs to {first}, {other} to {second}: set flags and variables of one system only{how}"
        )));
    }
    match found.first() {
        Some((_, raft_kv::FAMILY)) => raft_kv::translate(variables),
        Some((_, dist_kv::FAMILY)) => dist_kv::translate(variables),
        None if started_as.is_none() => Ok(Translation::default()),
        _ => {
            let mut translation = raft_kv_store::translate(flags, native, &Host::of_this_machine())?;
            // Warn about variables with raft-kv's prefixes. They are probably misspelled: a correctly spelled one would
            // have selected raft-kv instead of raft-kv-store.
            translation
                .warnings
                .extend(variables.unknown(&["RAFT_", "BADGER_"], &raft_kv::VARIABLES));
            Ok(translation)
        }
    }
}

/// Entry point for `kvorum-fuzz`: whether the file `/etc/hosts` with this content gives the host `node` a domain.
#[cfg(feature = "fuzzing")]
pub fn fuzz_hosts(hosts: &[u8]) -> bool {
    Host::from_hosts("node", hosts).domain().is_some()
}

/// True if a variable is set in the environment or in the default `.env`.
pub fn is_set(name: &str) -> bool {
    let variables = Variables::read(std::env::vars_os(), EnvFile::Default, std::path::Path::new(""));
    variables.is_ok_and(|variables| variables.get(name).is_some())
}

/// True if the variable name has a prefix used by kvorum or by a replaced system.
pub fn is_ours(name: &str) -> bool {
    ["KVORUM_", "RAFT_", "BADGER_"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || dist_kv_names::owns(name)
}
