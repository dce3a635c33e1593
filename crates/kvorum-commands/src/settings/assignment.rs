//! Unparsed setting values, each with its source. [`crate::settings::config`] merges the values from all sources.
//!
//! [`crate::settings::start`] produces these values from the flags and variables of the systems that kvorum replaces.

use std::fmt;
use std::path::PathBuf;

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// kvorum's default.
    Default,
    /// A default taken from a replaced system, or derived from the host name. Holds the source's name for messages,
    /// such as `raft-kv` in "default from raft-kv".
    Family(&'static str),
    /// A default derived from the machine's memory. Holds the memory size, in bytes.
    Memory(u64),
    /// A default derived from the memory budget. Holds the budget, in bytes.
    Budget(u64),
    /// The configuration file.
    File {
        /// The path of the file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
    },
    /// A file of variables (`.env`).
    EnvFile {
        /// The path of the file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The name of the variable.
        name: String,
    },
    /// The environment variable of this name.
    Environment(String),
    /// A command-line flag. Holds the flag's name without the leading `--`.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "file {}, line {line}", path.display()),
            Origin::Family(family) => write!(f, "default from {family}"),
            Origin::Memory(bytes) => write!(f, "default for {} of memory", format_memory(*bytes)),
            Origin::Budget(bytes) => write!(f, "default for --memory-budget {}", format_memory(*bytes)),
            Origin::EnvFile { path, line, name } => write!(f, "{}, line {line} ({name})", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(key) => write!(f, "flag --{key}"),
        }
    }
}

/// Formats a size in MiB, for messages.
pub fn format_memory(bytes: u64) -> String {
    format!("{}MiB", bytes >> 20)
}

/// A value for one setting, not yet parsed.
#[derive(Clone, Debug)]
pub struct Assignment {
    /// The name of the setting in the table of settings.
    pub key: &'static str,
    /// The value as text, for the parser of the setting.
    pub value: String,
    /// The source of the value.
    pub origin: Origin,
}

/// The settings given as command-line flags, as `(name, value)`. They are in the same order as in the settings table.
#[derive(Clone, Debug, Default)]
pub struct Flags(pub(crate) Vec<(&'static str, String)>);

impl Flags {
    /// The value given for a setting.
    pub fn get(&self, key: &str) -> Option<&str> {
        let given = self.0.iter().find(|(given, _)| *given == key);
        given.map(|(_, value)| value.as_str())
    }
}
