//! The YAML file of `--config-file`. As in etcd, it replaces all other flags and the environment.
//!
//! The keys are the flag names, except in the two TLS sections and in `discovery-config`. As in etcd, a duration is a
//! number of nanoseconds. Unlike etcd, kvorum also accepts a string with a unit, such as `10s`.

use std::path::Path;

use kvorum_cli::text;
use yaml_rust2::Yaml;

use super::flags::{FLAGS, Flag, Kind};
use super::values::{Malformed, ValueSource, Values};
use super::yaml;

/// The sections with TLS options. Each key of a section is listed with the flag that it sets.
const SECTIONS: [(&str, &[(&str, &str)]); 2] = [
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("crl-file", "client-crl-file"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            (
                "skip-client-san-verification",
                "peer-skip-client-san-verification",
            ),
            ("crl-file", "peer-crl-file"),
        ],
    ),
];

/// Reads etcd's configuration file.
///
/// # Errors
/// The file cannot be read, is not YAML, or has an invalid value.
pub fn read(path: &Path) -> Result<Values, String> {
    let text = text::read(path, "--config-file")?;
    parse(&text).map_err(|why| format!("{}: {why}", path.display()))
}

fn parse(text: &str) -> Result<Values, String> {
    let mut values = Values::default();
    let document = yaml::first_document(text).map_err(|error| {
        format!(
            "error converting YAML: {error}{}",
            text::invisible_character_hint(text)
        )
    })?;
    let top = match &document {
        Yaml::Null => return Ok(values),
        Yaml::Hash(top) => top,
        _ => return Err("expected a mapping of `key: value`".to_owned()),
    };
    for (key, value) in top {
        let key = key
            .as_str()
            .ok_or_else(|| format!("the key {key:?} is not a string"))?;
        if let Some((section, keys)) = SECTIONS.iter().find(|(section, _)| is_key(section, key)) {
            read_section(&mut values, section, keys, value)?;
        } else if is_key("discovery-config", key) {
            refuse_discovery(&mut values, value)?;
        } else if let Some(flag) = flag_of(key) {
            set(&mut values, flag, key, value)?;
        } else {
            ignore(&mut values, key)?;
        }
    }
    Ok(values)
}

/// Warns about an unknown key, as etcd does.
///
/// # Errors
/// The key has a character outside ASCII, which no key of etcd has. Such a typo is hard to spot, so a warning is not enough.
fn ignore(values: &mut Values, key: &str) -> Result<(), String> {
    if let Some(c) = key.chars().find(|c| !c.is_ascii()) {
        return Err(format!(
            "the unknown key {key:?} has the character {}; type the key again, or remove it",
            text::code(c)
        ));
    }
    values
        .warnings
        .push(format!("unknown key {key} in the configuration file is ignored"));
    Ok(())
}

/// Compares two keys, ignoring case as Go's JSON decoder does.
fn is_key(own: &str, key: &str) -> bool {
    own.eq_ignore_ascii_case(key)
}

fn flag_of(key: &str) -> Option<&'static Flag> {
    let is_it = |flag: &&Flag| is_key(flag.name, key) && !matches!(flag.name, "config-file" | "version");
    FLAGS.iter().find(is_it)
}

fn read_section(
    values: &mut Values,
    section: &str,
    keys: &[(&'static str, &'static str)],
    value: &Yaml,
) -> Result<(), String> {
    let fields = match value {
        Yaml::Null => return Ok(()),
        Yaml::Hash(fields) => fields,
        _ => return Err(format!("invalid {section}")),
    };
    for (key, value) in fields {
        let name = key.as_str().unwrap_or_default();
        match keys.iter().find(|(own, _)| is_key(own, name)) {
            Some((_, flag)) => {
                let flag = flag_of(flag).expect("sections name flags");
                set(values, flag, &format!("{section}.{name}"), value)?;
            }
            None => ignore(values, &format!("{section}.{name}"))?,
        }
    }
    Ok(())
}

/// Sets the flag `discovery-endpoints` if the section `discovery-config` is not empty. [`super::plan`] then refuses the
/// configuration, because kvorum does not support discovery.
fn refuse_discovery(values: &mut Values, value: &Yaml) -> Result<(), String> {
    let flag = flag_of("discovery-endpoints").expect("a flag of the table");
    match value {
        Yaml::Null => Ok(()),
        Yaml::Hash(fields) if fields.is_empty() => Ok(()),
        _ => values
            .set(flag, "discovery-config", ValueSource::File)
            .map_err(|why| why.to_string()),
    }
}

fn set(values: &mut Values, flag: &'static Flag, key: &str, value: &Yaml) -> Result<(), String> {
    let text = match (value, flag.kind) {
        (Yaml::Null, _) => return Ok(()),
        (Yaml::Integer(nanoseconds), Kind::Duration) => format!("{nanoseconds}ns"),
        (Yaml::Array(items), Kind::Text | Kind::Texts | Kind::Urls) => {
            let items: Option<Vec<String>> = items.iter().map(scalar).collect();
            items
                .ok_or_else(|| format!("{key}: a list of lists is not supported"))?
                .join(",")
        }
        (value, kind) => {
            let text = scalar(value).ok_or_else(|| format!("{key} takes one value"))?;
            as_in_go(kind, text)
        }
    };
    if let Some(c) = text::invisible(&text) {
        values.warnings.push(format!(
            "the value of {key} in the configuration file has the invisible character {}",
            text::code(c)
        ));
    }
    values
        .set(flag, &text, ValueSource::File)
        .map_err(|Malformed(why)| format!("{key}: invalid value {text:?}: {why}"))
}

/// Normalizes the YAML 1.1 syntax that etcd accepts: booleans such as `yes` or `off`, and numbers such as `10_000`.
fn as_in_go(kind: Kind, text: String) -> String {
    match (kind, text.as_str()) {
        (Kind::Bool, "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON") => "true".to_owned(),
        (Kind::Bool, "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF") => "false".to_owned(),
        (Kind::Uint | Kind::Int, number) if number.starts_with(|c: char| c.is_ascii_digit()) => {
            number.replace('_', "")
        }
        _ => text,
    }
}

/// Converts a YAML scalar to the text of a flag value; `None` if `value` has another type, such as a list.
fn scalar(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(value) => Some(value.to_string()),
        _ => None,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_of_etcd_reads() {
        // etcd.conf.yml.sample, with values for some keys that it leaves empty.
        let text = "
name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379,http://127.0.0.1:4001
max-snapshots: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'exit'
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  allowed-cn:
  allowed-hostname:
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr, /tmp/x.log]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: 1
cipher-suites: []
tls-min-version: 'TLS1.2'
watch-progress-notify-interval: 5000000000
grpc-keepalive-interval: 10s
";
        let values = parse(text).unwrap();
        assert_eq!(values.warnings, Vec::<String>::new());
        assert_eq!(values.given("data-dir"), None);
        assert_eq!(values.given("auto-compaction-retention"), Some("1"));
        assert_eq!(values.list("log-outputs"), ["stderr", "/tmp/x.log"]);
        assert_eq!(values.duration("watch-progress-notify-interval").as_secs(), 5);
        assert_eq!(values.duration("grpc-keepalive-interval").as_secs(), 10);
        assert_eq!(values.given("cert-file"), None);
        assert_eq!(values.given("client-cert-auth"), Some("false"));
        assert!(!values.is_set("strict-reconfig-check"));
        assert_eq!(values.place("name"), Some(ValueSource::File));
    }

    #[test]
    fn values_read_as_in_yaml_1_1() {
        let text =
            "pre-vote: off\nenable-pprof: Yes\nstrict-reconfig-check: n\nname: no\nsnapshot-count: 10_000\n";
        let values = parse(text).unwrap();
        assert!(!values.is_set("pre-vote") && values.is_set("enable-pprof"));
        assert!(!values.is_set("strict-reconfig-check"));
        assert_eq!(
            (values.given("name"), values.number("snapshot-count")),
            (Some("no"), 10_000)
        );
    }

    #[test]
    fn sections_are_flags_and_strangers_are_named() {
        let text =
            "peer-transport-security: {cert-file: a.pem, allowed-cn: [x, y], bogus: 1}\nBogus: 2\nNAME: n\n";
        let values = parse(text).unwrap();
        assert_eq!(values.given("peer-cert-file"), Some("a.pem"));
        assert_eq!(values.given("peer-cert-allowed-cn"), Some("x,y"));
        assert_eq!(values.given("name"), Some("n"));
        assert_eq!(values.warnings.len(), 2, "{:?}", values.warnings);
        let discovery = parse("discovery-config:\n  discovery-token: t\n").unwrap();
        assert!(discovery.given("discovery-endpoints").is_some());
    }

    /// A byte order mark must not turn `data-dir` into an unknown key. The member would ignore the key and serve an
    /// empty store from the working directory.
    #[test]
    fn no_key_is_lost_to_an_invisible_character() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}data-dir: /d\nname: n\n").unwrap();
        let values = read(file.path()).unwrap();
        assert_eq!((values.given("data-dir"), values.warnings.len()), (Some("/d"), 0));
        for (text, code) in [
            ("name: n\n\u{feff}data-dir: /d\n", "U+FEFF"),
            ("data\u{200b}-dir: /d\n", "U+200B"),
            ("data\u{2011}dir: /d\n", "U+2011"),
            ("d\u{430}ta-dir: /d\n", "U+0430"),
            ("peer-transport-security:\n  cert-file\u{2060}: a\n", "U+2060"),
            ("peer\u{ad}-transport-security:\n  cert-file: a\n", "U+00AD"),
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.contains(&format!("has the character {code}")), "{why}");
        }
        let values = parse("data-dir: \"/d\u{200b}\"\n").unwrap();
        assert_eq!(
            values.given("data-dir"),
            Some("/d\u{200b}"),
            "the value is unchanged"
        );
        assert!(values.warnings[0].contains("data-dir") && values.warnings[0].contains("U+200B"));
    }

    #[test]
    fn mistakes_are_named() {
        for (text, part) in [
            ("name: [[a]]", "list of lists"),
            ("name: {a: b}", "name takes one value"),
            (
                "election-timeout: soon",
                "election-timeout: invalid value \"soon\"",
            ),
            ("- a\n- b\n", "expected a mapping"),
            ("name: 'a", "error converting YAML"),
            (
                "name:\u{a0}a\nb: c\n",
                "line 1 has the invisible character U+00A0",
            ),
            (
                "client-transport-security: yes please",
                "invalid client-transport-security",
            ),
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.contains(part), "{text}: {why}");
        }
        assert!(parse(&"[".repeat(100)).unwrap_err().contains("nested deeper"));
        assert!(parse("").unwrap().all().next().is_none());
        assert!(
            read(Path::new("/nowhere/e.yml"))
                .unwrap_err()
                .contains("/nowhere/e.yml")
        );
    }
}
