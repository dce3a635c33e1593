//! Turns keys into environment variables.
//!
//! The permission to write a program's settings should not include running code on its host. So a key needs the caller's
//! consent to set a variable that selects code.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use kvorum_cli::child::CREDENTIALS_VARIABLES;
use kvorum_cli::escape;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::text::{BYTE_ORDER_MARK, counted, is_utf16, trimmed};
use kvorum_client::KeyValue;

use crate::neighbours;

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
#[derive(Debug)]
pub(super) struct Environment {
    pub(super) variables: Variables,
    pub(super) warnings: BTreeSet<String>,
}

/// The keys of one prefix.
pub(super) struct Layer {
    pub(super) prefix: Bytes,
    pub(super) records: Vec<KeyValue>,
}

impl Layer {
    /// The records that belong to the prefix, and warnings if the prefix looks wrong.
    fn select(&self) -> (Vec<&KeyValue>, Vec<String>) {
        let mut own = Vec::from_iter(&self.records);
        let left_out = neighbours::remove_other_folders(&self.prefix, &mut own);

        let prefix = escape::key(&self.prefix);
        let mut warnings = Vec::new();
        if own.is_empty() {
            warnings.push(format!("no key has the prefix `{prefix}`"));
        }
        if let Some(key) = left_out.first() {
            let keys = counted(left_out.len() as u64, "key");
            let key = escape::key(key);
            warnings.push(format!(
                "ignoring {keys} in folders beside `{prefix}/`, such as `{key}`"
            ));
        }
        if let Some(record) = own
            .iter()
            .find(|record| neighbours::is_neighbour(&self.prefix, &record.key))
        {
            let key = escape::key(&record.key);
            warnings.push(format!(
                "the prefix `{prefix}` does not end with a slash, so it also selects `{key}`"
            ));
        }
        (own, warnings)
    }

    fn by_name<'a>(&self, own: Vec<&'a KeyValue>) -> Result<BTreeMap<String, &'a KeyValue>, Failure> {
        let mut records = BTreeMap::new();
        for record in own {
            let name = self.name(&record.key);
            if let Some(other) = records.insert(name.clone(), record) {
                let [other, key] = [other, record].map(|record| escape::key(&record.key));
                return Err(Failure::error(format!(
                    "the keys `{other}` and `{key}` both map to the variable {name}; rename one of them"
                )));
            }
        }
        Ok(records)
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
}

/// The rules by which keys become variables.
pub(super) struct Mapping {
    pub(super) prefixes: Vec<Bytes>,
    pub(super) trims: bool,
    pub(super) inherited: BTreeMap<OsString, OsString>,
    pub(super) may_overwrite: bool,
    pub(super) allowed: Vec<String>,
}

impl Mapping {
    /// Later layers replace the variables of earlier ones.
    ///
    /// # Errors
    /// There are no records, two in one layer have the same name, or no variable can hold a value.
    pub(super) fn environment(&self, layers: &[Layer]) -> Result<Environment, Failure> {
        let mut records = BTreeMap::new();
        let mut warnings = BTreeSet::new();
        for layer in layers {
            let (own, of_layer) = layer.select();
            records.extend(layer.by_name(own)?);
            warnings.extend(of_layer);
        }
        if records.is_empty() {
            let message = Vec::from_iter(warnings).join(", and ");
            return Err(Failure::new(Code::NotFound, message).advise("check --prefix, or write the keys"));
        }

        let mut variables = Variables::new();
        for (name, record) in records {
            let key = escape::key(&record.key);
            let value = match self.trims {
                true => trimmed(&record.value),
                false => &record.value[..],
            };
            if let Some(reason) = self.reason_to_ignore(&name, value) {
                warnings.insert(format!("key `{key}` is ignored: {reason}"));
                continue;
            }
            check_value(&name, &key, value)?;
            if let Some(mark) = editor_mark(value) {
                warnings.insert(format!(
                    "the value of `{key}` has {mark}; to drop that from {name}, add --trim"
                ));
            }
            variables.insert(name, record.value.slice_ref(value));
        }
        Ok(Environment { variables, warnings })
    }

    fn reason_to_ignore(&self, name: &str, value: &[u8]) -> Option<String> {
        if name.is_empty() {
            return Some("no name follows the prefix".to_owned());
        }
        if self.allowed.iter().any(|allowed| allowed == name) {
            return None;
        }
        if CREDENTIALS_VARIABLES.contains(&name) {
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

/// Names what [`trimmed`] would drop.
fn editor_mark(value: &[u8]) -> Option<&'static str> {
    if value.starts_with(BYTE_ORDER_MARK) {
        return Some("a byte order mark");
    }
    (trimmed(value) != value).then_some("a final line end")
}

fn check_value(name: &str, key: &str, value: &[u8]) -> Result<(), Failure> {
    let reason = if value.contains(&0) {
        match is_utf16(value) {
            true => "its value is UTF-16 instead of UTF-8, and has a zero byte",
            false => "its value has a zero byte",
        }
    } else if name.len() + value.len() + "=\0".len() > VARIABLE_BYTES_MAX {
        "name and value exceed 128KiB"
    } else {
        return Ok(());
    };
    Err(Failure::error(format!(
        "key `{key}` cannot be an environment variable: {reason}; change it, or move it out of the prefix"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping() -> Mapping {
        Mapping {
            prefixes: Vec::new(),
            trims: false,
            inherited: BTreeMap::from([("PORT".into(), "80".into())]),
            may_overwrite: false,
            allowed: Vec::new(),
        }
    }

    fn layer(prefix: &'static str, keys: &[&str], value: &[u8]) -> Layer {
        let record = |key: &&str| KeyValue {
            key: format!("{prefix}{key}").into(),
            value: value.to_vec().into(),
            ..Default::default()
        };
        Layer {
            prefix: prefix.into(),
            records: keys.iter().map(record).collect(),
        }
    }

    /// The names of the variables that these keys set, or the error.
    fn outcome(mapping: &Mapping, keys: &[&str], value: impl AsRef<[u8]>) -> String {
        match mapping.environment(&[layer("app/", keys, value.as_ref())]) {
            Ok(Environment { variables, warnings }) => {
                assert_eq!(variables.len() + warnings.len(), keys.len());
                variables.into_keys().collect::<Vec<_>>().join(" ")
            }
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn last_prefix_wins_and_suspicious_prefixes_cause_warnings() {
        let layers = [
            layer("z/", &["a", "b"], b"1"),
            layer("app", &["/b", "le/c"], b"2"),
            layer("host/", &[], b""),
        ];
        let Environment { variables, warnings } = mapping().environment(&layers).unwrap();
        assert_eq!(Vec::from_iter(variables.into_values()), ["1", "2"]);
        let warnings = Vec::from_iter(warnings);
        assert!(
            warnings[0].contains("`apple/c`") && warnings[1].contains("`host/`"),
            "{warnings:?}"
        );
    }

    #[test]
    fn marks_of_editors_are_either_dropped_or_named() {
        for (stored, bare) in [
            ("v\n", "v"),
            ("v\r", "v"),
            ("\u{feff}v", "v"),
            ("\u{feff}v\r\n\r\n", "v"),
            ("\n", ""),
            (" v ", " v "),
            ("a\nb\n", "a\nb\n"),
            ("\u{feff}a\nb\n", "a\nb\n"),
        ] {
            let layers = [layer("app/", &["a"], stored.as_bytes())];
            let kept = mapping().environment(&layers).unwrap();
            assert_eq!(kept.variables["A"], stored);
            assert_eq!(
                kept.warnings.iter().any(|text| text.contains("--trim")),
                stored != bare
            );

            let trimming = Mapping {
                trims: true,
                ..mapping()
            };
            let dropped = trimming.environment(&layers).unwrap();
            assert_eq!(dropped.variables["A"], bare);
            assert!(dropped.warnings.is_empty());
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
        assert!(outcome(&mapping(), &["a"], b"\xff\xfev\0").contains("UTF-16"));

        let longest = "v".repeat(VARIABLE_BYTES_MAX - "A=\0".len());
        assert_eq!(outcome(&mapping(), &["a"], &longest), "A");
        assert!(outcome(&mapping(), &["ab"], &longest).contains("128KiB"));
    }
}
