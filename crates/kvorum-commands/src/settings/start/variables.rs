//! Reads variables from the environment and from a `.env` file. The environment takes precedence.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use kvorum_cli::failure::Failure;
use kvorum_cli::text;

use super::{dist_kv_names, env_file};
use crate::settings::assignment::Origin;

const DEFAULT_FILE: &str = ".env";

/// The `.env` file to read.
#[derive(Clone, Copy, Debug)]
pub enum EnvFile<'a> {
    /// `.env` in the working directory, if it exists. Only variables of dist-kv-store are read from it, because the
    /// file may belong to another program.
    Default,
    /// Like [`EnvFile::Default`], but only if the file names a member.
    DefaultOfMember,
    /// No file.
    None,
    /// The file at this path. All variables are read from it.
    Given(&'a Path),
}

impl<'a> EnvFile<'a> {
    /// Translates `--env-file`. Without the flag, `default` is read; with an empty value, no file is read.
    pub fn of(flag: Option<&'a Path>, default: Self) -> Self {
        match flag {
            None => default,
            Some(path) if path.as_os_str().is_empty() => EnvFile::None,
            Some(path) => EnvFile::Given(path),
        }
    }
}

/// One variable.
#[derive(Clone, Debug)]
pub struct Variable {
    pub name: String,
    value: OsString,
    pub origin: Origin,
}

impl Variable {
    /// The value as text.
    ///
    /// # Errors
    /// The value is not UTF-8.
    pub fn text(&self) -> Result<&str, Failure> {
        let text = self.value.to_str();
        text.ok_or_else(|| Failure::usage(format!("{}: the value is not UTF-8", self.origin)))
    }

    /// The raw value, which is not necessarily UTF-8.
    pub fn raw(&self) -> &OsStr {
        &self.value
    }

    /// Creates an error that says where the variable was set and `why` its value is invalid.
    pub fn malformed(&self, why: impl std::fmt::Display) -> Failure {
        Failure::usage(format!("{}: {why}", self.origin))
    }
}

/// An assignment in a file.
#[derive(Debug)]
struct Line {
    variable: Variable,
    /// Whether a later line refers to its value.
    is_referenced: bool,
    /// The name in a reference of its value that cannot be resolved.
    unset: Option<String>,
}

/// All variables by name. Empty variables count as unset.
#[derive(Debug, Default)]
pub struct Variables {
    all: BTreeMap<String, Variable>,
    /// The names whose values are empty. They count as unset.
    pub(crate) empty: BTreeSet<String>,
    lines: Vec<Line>,
    /// Whether the user named the file, so that all of its lines are meant for kvorum.
    is_file_given: bool,
    /// The names that were looked up, or that have a warning already.
    used: Mutex<BTreeSet<String>>,
    /// The file that was read, if any.
    pub file: Option<PathBuf>,
    /// Warnings, one line each.
    pub warnings: Vec<String>,
}

impl Variables {
    /// Reads variables from `environment` and `file`; the environment takes precedence. The default `.env` is looked up
    /// in `directory`.
    ///
    /// # Errors
    /// - The file of `--env-file` cannot be read or has a malformed line.
    /// - In that file or in the default file, a name looks like a variable of dist-kv-store, but has an invisible or
    ///   non-ASCII character.
    pub fn read(
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        file: EnvFile<'_>,
        directory: &Path,
    ) -> Result<Variables, Failure> {
        let mut variables = Variables::default();
        let environment: Vec<(OsString, OsString)> = environment.into_iter().collect();
        let outside = |name: &str| {
            let mut known = environment.iter().filter(|(known, _)| known == name);
            known
                .next()
                .and_then(|(_, value)| value.to_str())
                .map(str::to_owned)
        };
        match file {
            EnvFile::None => {}
            EnvFile::Given(path) => {
                let text = text::read(path, "--env-file").map_err(Failure::usage)?;
                variables.take(path, &text, true, &outside)?;
            }
            EnvFile::Default => variables.read_default(&directory.join(DEFAULT_FILE), &outside)?,
            EnvFile::DefaultOfMember => {
                variables.read_default(&directory.join(DEFAULT_FILE), &outside)?;
                if !variables.all.contains_key(dist_kv_names::MEMBER_NAME) {
                    variables = Variables::default();
                }
            }
        }
        for (name, value) in environment {
            let Ok(name) = name.into_string() else { continue };
            if value.is_empty() {
                variables.empty.insert(name);
                continue;
            }
            let origin = Origin::Environment(name.clone());
            let variable = Variable {
                name: name.clone(),
                value,
                origin,
            };
            variables.all.insert(name, variable);
        }
        Ok(variables)
    }

    /// Reads the default `.env`, if it exists. An unreadable file causes only a warning.
    fn read_default(&mut self, path: &Path, outside: &dyn Fn(&str) -> Option<String>) -> Result<(), Failure> {
        if !path.exists() {
            return Ok(());
        }
        match text::read(path, "--env-file") {
            Ok(text) => self.take(path, &text, false, outside),
            Err(why) => {
                self.warnings.push(format!("{why}; ignored"));
                Ok(())
            }
        }
    }

    fn take(
        &mut self,
        path: &Path,
        text: &str,
        is_given: bool,
        outside: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), Failure> {
        let mut parsed = env_file::parse(text, outside);
        self.is_file_given = is_given;
        for (line, name) in &parsed.malformed {
            let place = format!("{}, line {line}", path.display());
            // A character outside ASCII is hard to spot, so it is an error in any name that would be read. Other malformed
            // lines in the default `.env` cause only a warning, because that file may belong to another program.
            if let Some(c) = name.chars().find(|c| !c.is_ascii())
                && (is_given || dist_kv_names::owns(&name.replace(|c: char| !c.is_ascii(), "")))
            {
                return Err(Failure::usage(format!(
                    "{place}: the name has the character {}; type the name again",
                    text::code(c)
                )));
            }
            if is_given {
                return Err(Failure::usage(format!(
                    "{place}: not an assignment; write NAME=value"
                )));
            }
            self.warnings
                .push(format!("{place}: ignored, because it is not NAME=value"));
        }
        for (name, value, line) in parsed.variables {
            if !(is_given || dist_kv_names::owns(&name)) {
                continue;
            }
            if value.is_empty() {
                self.empty.insert(name);
                continue;
            }
            self.file = Some(path.to_owned());
            let origin = Origin::EnvFile {
                path: path.to_owned(),
                line,
                name: name.clone(),
            };
            let variable = Variable {
                name: name.clone(),
                value: value.into(),
                origin,
            };
            self.lines.push(Line {
                variable: variable.clone(),
                is_referenced: parsed.referenced.contains(&line),
                unset: parsed.unset.remove(&line),
            });
            self.all.insert(name, variable);
        }
        Ok(())
    }

    /// Records that the variable has an effect, or a warning of its own.
    pub(crate) fn note_use(&self, name: &str) {
        self.used
            .lock()
            .expect("no panic while held")
            .insert(name.to_owned());
    }

    /// Warnings about the lines of the file that do not have the effect that they suggest. Call it after all lookups.
    pub(crate) fn file_warnings(&self) -> Vec<String> {
        let used = self.used.lock().expect("no panic while held");
        let warning = |line: &Line| {
            let Variable { name, value, origin } = &line.variable;
            let effective = &self.all[name];
            let why = match &effective.origin {
                _ if line.is_referenced => None,
                _ if !used.contains(name) => Some("`kvorum serve` does not read it from a file".to_owned()),
                _ if effective.value == *value => None,
                Origin::EnvFile { line, .. } => Some(format!("line {line} sets it again")),
                _ => Some("the environment sets it, too".to_owned()),
            };
            match (why, &line.unset) {
                (Some(why), _) => self
                    .is_file_given
                    .then(|| format!("{origin} has no effect: {why}")),
                // What looks like a name is then a part of the password.
                (None, Some(_)) if crate::settings::config::env::is_secret(name) => Some(format!(
                    "{origin} refers to a variable that is not set; set it, or write \\$ for a dollar sign"
                )),
                (None, Some(unset)) => Some(format!(
                    "{origin}: {unset} is not set, so the reference to it stays in the value; set it, or write \\$ for a \
                     dollar sign"
                )),
                (None, None) => None,
            }
        };
        self.lines.iter().filter_map(warning).collect()
    }

    /// The variable of this name, if it is set.
    pub fn get(&self, name: &str) -> Option<&Variable> {
        self.note_use(name);
        self.all.get(name)
    }

    /// The first variable of `names` that is set.
    pub fn first_of(&self, names: &[&str]) -> Option<&Variable> {
        names.iter().find_map(|name| self.get(name))
    }

    /// All variables whose names begin with one of these prefixes.
    pub fn beginning(&self, prefixes: &'static [&'static str]) -> impl Iterator<Item = &Variable> {
        let begins = |name: &str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        self.all.values().filter(move |variable| begins(&variable.name))
    }

    /// Returns a warning for each variable that has one of these prefixes but is not in `known`. Variables that
    /// Kubernetes sets for services are skipped.
    pub fn unknown(&self, prefixes: &'static [&'static str], known: &[&str]) -> Vec<String> {
        self.beginning(prefixes)
            .filter(|variable| !known.contains(&variable.name.as_str()))
            .filter(|variable| !is_injected(&variable.name, &variable.value.to_string_lossy()))
            .inspect(|variable| self.note_use(&variable.name))
            .map(|variable| format!("{} is unknown and ignored", variable.origin))
            .collect()
    }
}

/// True if Kubernetes injected the variable for a Service, such as `*_SERVICE_HOST`.
fn is_injected(name: &str, value: &str) -> bool {
    let is_url = value.starts_with("tcp://") || value.starts_with("udp://");
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && is_url)
        || name.contains("_TCP")
        || name.contains("_UDP")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
        pairs.iter().map(|(k, v)| (k.into(), v.into())).collect()
    }

    #[test]
    fn the_environment_stands_above_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("my.env");
        std::fs::write(&file, "A=file\nB=file\nC=\n").unwrap();
        let environment = environment(&[("A", "real"), ("B", ""), ("D", "real")]);
        let variables = Variables::read(environment, EnvFile::Given(&file), dir.path()).unwrap();
        let shown = |name: &str| {
            variables
                .get(name)
                .map(|v| (v.text().unwrap(), v.origin.to_string()))
        };
        assert_eq!(shown("A").unwrap(), ("real", "environment A".to_owned()));
        let (value, origin) = shown("B").unwrap();
        assert!(
            value == "file" && origin.ends_with("my.env, line 2 (B)"),
            "{origin}"
        );
        assert!(shown("C").is_none());
        assert_eq!(variables.file.as_deref(), Some(file.as_path()));
    }

    #[test]
    fn the_default_file_gives_the_variables_of_one_system_only() {
        let dir = tempfile::tempdir().unwrap();
        let read = || Variables::read([], EnvFile::Default, dir.path()).unwrap();
        assert!(read().file.is_none());
        let text = "RAFT_ID=1\nSERVICE_RAFT_NODE_ID=node1\nnonsense\nSERVER_ADDRESS=a:1\nPATH=x\n";
        std::fs::write(dir.path().join(".env"), text).unwrap();
        let variables = read();
        assert!(variables.get("RAFT_ID").is_none() && variables.get("PATH").is_none());
        assert!(variables.get("SERVICE_RAFT_NODE_ID").is_some() && variables.get("SERVER_ADDRESS").is_some());
        assert!(variables.file.is_some());
        assert!(
            variables.warnings[0].contains("line 3: ignored"),
            "{:?}",
            variables.warnings
        );
        std::fs::write(dir.path().join(".env"), b"A=\xff").unwrap();
        assert!(read().warnings[0].contains(".env"), "{:?}", read().warnings);
        let none =
            Variables::read([], EnvFile::of(Some(Path::new("")), EnvFile::Default), dir.path()).unwrap();
        assert!(none.warnings.is_empty());
    }

    /// If a misspelled `SERVICE_RAFT_STORE_DIR` were ignored, the member could store its data in another directory.
    #[test]
    fn a_name_with_an_invisible_character_is_refused_in_any_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(".env");
        std::fs::write(&file, "SERVER_ADDRESS=a:1\nSERVICE_RAFT_STORE_DIR\u{200b}=/d\n").unwrap();
        for asked in [EnvFile::Default, EnvFile::Given(&file)] {
            let refused = Variables::read([], asked, dir.path()).unwrap_err().to_string();
            assert!(
                refused.contains("line 2: the name has the character U+200B"),
                "{refused}"
            );
        }

        // The default file may belong to another program.
        std::fs::write(&file, "SERVER_ADDRESS=a:1\nGRÖSSE=1\n").unwrap();
        let variables = Variables::read([], EnvFile::Default, dir.path()).unwrap();
        assert!(variables.warnings[0].contains("line 2: ignored"));
    }

    #[test]
    fn a_file_that_was_asked_for_must_be_good() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x.env");
        let read = || {
            Variables::read([], EnvFile::Given(&file), dir.path())
                .unwrap_err()
                .to_string()
        };
        assert!(
            read().contains("cannot read") && read().contains("--env-file"),
            "{}",
            read()
        );
        std::fs::write(&file, "A=1\nnonsense\n").unwrap();
        assert!(read().contains("x.env, line 2"), "{}", read());
        std::fs::write(&file, b"A=Zo\xeb\n").unwrap();
        assert!(read().contains("line 1 is not UTF-8"), "{}", read());
    }

    #[test]
    fn strangers_are_named_and_kubernetes_is_not() {
        let environment = environment(&[
            ("RAFT_ID", "1"),
            ("RAFT_IDD", "1"),
            ("RAFT_KV_SERVICE_SERVICE_HOST", "10.0.0.1"),
            ("RAFT_KV_SERVICE_SERVICE_PORT_HTTP", "9090"),
            ("RAFT_KV_SERVICE_PORT", "tcp://10.0.0.1:9090"),
            ("RAFT_KV_SERVICE_PORT_9090_TCP_ADDR", "10.0.0.1"),
        ]);
        let variables = Variables::read(environment, EnvFile::None, Path::new(".")).unwrap();
        let unknown = variables.unknown(&["RAFT_"], &["RAFT_ID"]);
        assert_eq!(unknown, ["environment RAFT_IDD is unknown and ignored"]);
    }
}
