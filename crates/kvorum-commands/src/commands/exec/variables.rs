//! Turns keys into environment variables.
//!
//! The permission to write a program's settings should not include running code on its host. So a key needs the caller's
//! consent to set a variable that selects code.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use kvorum_cli::child::CREDENTIALS_VARIABLE;
use kvorum_cli::escape;
use kvorum_cli::failure::{Code, Failure};
use kvorum_client::KeyValue;

/// Linux's limit for `NAME=VALUE` and its final zero byte (`MAX_ARG_STRLEN` with pages of 4 KiB).
const VARIABLE_BYTES_MAX: usize = 128 << 10;

/// Variables that control how a program is found, loaded or interpreted. A final `*` stands for any rest.
#[rustfmt::skip]
const PROTECTED: &[&str] = &[
    // The loader and system libraries.
    "LD_*", "DYLD_*", "GLIBC_TUNABLES", "MALLOC_*", "GCONV_PATH", "GETCONF_DIR", "LOCPATH", "NLSPATH", "HOSTALIASES",
    "OPENSSL_CONF", "OPENSSL_ENGINES", "OPENSSL_MODULES",
    // Shells, and the places of their startup files.
    "PATH", "CDPATH", "FPATH", "IFS", "ENV", "SHELL", "SHELLOPTS", "BASHOPTS", "BASH_*", "GLOBIGNORE", "PROMPT_COMMAND",
    "PS0", "PS1", "PS2", "PS3", "PS4", "HOME", "ZDOTDIR", "XDG_CONFIG_HOME",
    // The loaders of common languages.
    "PYTHONPATH", "PYTHONHOME", "PYTHONSTARTUP", "PYTHONUSERBASE", "PYTHONWARNINGS", "PYTHONINSPECT", "NODE_OPTIONS",
    "NODE_PATH", "PERL5*", "PERLLIB", "RUBYLIB", "RUBYOPT", "CLASSPATH", "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS",
    "_JAVA_OPTIONS", "DOTNET_STARTUP_HOOKS",
];

/// Values by the names of their variables.
pub(super) type Variables = BTreeMap<String, Bytes>;

/// What the keys of one revision add to the inherited variables.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) variables: Variables,
    /// One line for each key that is ignored.
    pub(super) warnings: BTreeSet<String>,
}

/// The rules by which keys become variables.
pub(super) struct Mapping {
    pub(super) prefix: Bytes,
    pub(super) inherited: BTreeMap<OsString, OsString>,
    pub(super) may_overwrite: bool,
    pub(super) allowed: Vec<String>,
}

impl Mapping {
    /// # Errors
    /// There are no records, two of them have the same name, or no variable can hold a value.
    pub(super) fn environment<'a>(
        &self,
        records: impl IntoIterator<Item = &'a KeyValue>,
    ) -> Result<Environment, Failure> {
        let mut environment = Environment::default();
        let mut keys_by_name = BTreeMap::new();
        for record in records {
            let key = escape::key(&record.key);
            let name = self.name(&record.key);
            if let Some(other) = keys_by_name.insert(name.clone(), key.clone()) {
                return Err(Failure::error(format!(
                    "the keys `{other}` and `{key}` both map to the variable {name}; rename one of them"
                )));
            }

            if let Some(reason) = self.reason_to_ignore(&name, &record.value) {
                environment
                    .warnings
                    .insert(format!("key `{key}` is ignored: {reason}"));
                continue;
            }
            check_value(&name, record)?;
            environment.variables.insert(name, record.value.clone());
        }

        if keys_by_name.is_empty() {
            let message = format!("no key has the prefix `{}`", escape::key(&self.prefix));
            return Err(Failure::new(Code::NotFound, message).advise("check --prefix, or write the keys"));
        }
        Ok(environment)
    }

    fn name(&self, key: &[u8]) -> String {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        let rest = rest.strip_prefix(b"/").unwrap_or(rest);
        let character = |byte: &u8| match byte.is_ascii_alphanumeric() {
            true => char::from(byte.to_ascii_uppercase()),
            false => '_',
        };
        rest.iter().map(character).collect()
    }

    fn reason_to_ignore(&self, name: &str, value: &[u8]) -> Option<String> {
        if name.is_empty() {
            return Some("no name follows the prefix".to_owned());
        }
        if self.allowed.iter().any(|allowed| allowed == name) {
            return None;
        }
        if name == CREDENTIALS_VARIABLE {
            return Some(format!(
                "{name} selects kvorum's user; to set it, add --allow {name}"
            ));
        }
        if is_protected(name) {
            return Some(format!(
                "{name} controls the loader or the shell; to set it, add --allow {name}"
            ));
        }
        let inherited = self.inherited.get(OsStr::new(name))?;
        (!self.may_overwrite && inherited.as_bytes() != value)
            .then(|| format!("{name} is already set; to replace it, add --overwrite"))
    }
}

fn is_protected(name: &str) -> bool {
    PROTECTED.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == *pattern,
    })
}

fn check_value(name: &str, record: &KeyValue) -> Result<(), Failure> {
    let reason = if record.value.contains(&0) {
        "its value has a zero byte"
    } else if name.len() + record.value.len() + "=\0".len() > VARIABLE_BYTES_MAX {
        "name and value exceed 128KiB"
    } else {
        return Ok(());
    };
    Err(Failure::error(format!(
        "key `{}` cannot be an environment variable: {reason}; change it, or move it out of the prefix",
        escape::key(&record.key)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping() -> Mapping {
        Mapping {
            prefix: "app/".into(),
            inherited: BTreeMap::from([("PORT".into(), "80".into())]),
            may_overwrite: false,
            allowed: Vec::new(),
        }
    }

    /// The names of the variables that these keys set, or the error.
    fn outcome(mapping: &Mapping, keys: &[&str], value: &str) -> String {
        let record = |key: &&str| KeyValue {
            key: format!("app/{key}").into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        let records: Vec<KeyValue> = keys.iter().map(record).collect();
        match mapping.environment(&records) {
            Ok(Environment { variables, warnings }) => {
                assert_eq!(variables.len() + warnings.len(), keys.len());
                variables.into_keys().collect::<Vec<_>>().join(" ")
            }
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn names_have_only_capitals_digits_and_underscores() {
        assert_eq!(
            outcome(&mapping(), &["", "a=b", "db/host-2"], "v"),
            "A_B DB_HOST_2"
        );
    }

    #[test]
    fn inherited_and_protected_variables_need_their_flags() {
        let keys = ["kvorum/user", "ld/preload", "ldap", "path", "port"];
        let mut mapping = mapping();
        assert_eq!(outcome(&mapping, &keys, "v"), "LDAP");
        mapping.may_overwrite = true;
        assert_eq!(outcome(&mapping, &keys, "v"), "LDAP PORT");
        mapping.allowed.push("PATH".to_owned());
        assert_eq!(outcome(&mapping, &keys, "v"), "LDAP PATH PORT");
    }

    #[test]
    fn keys_that_no_environment_can_hold_are_errors() {
        assert!(outcome(&mapping(), &["a-b", "a/b"], "v").contains("`app/a-b` and `app/a/b`"));
        assert!(outcome(&mapping(), &["a"], "v\0").contains("zero byte"));

        let longest = "v".repeat(VARIABLE_BYTES_MAX - "A=\0".len());
        assert_eq!(outcome(&mapping(), &["a"], &longest), "A");
        assert!(outcome(&mapping(), &["ab"], &longest).contains("128KiB"));
    }
}
