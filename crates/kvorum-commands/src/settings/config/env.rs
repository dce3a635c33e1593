//! Settings from environment variables: `KVORUM_DATA_DIR` sets `data-dir`. An empty variable counts as unset.

use kvorum_cli::failure::Failure;

use super::settings::{Kind, Setting, TABLE};
use super::{Assignment, Origin};
use crate::settings::start::Variables;

const PREFIX: &str = "KVORUM_";
/// The `KVORUM_*` variables that are not member settings. They are options of commands, which read them from the
/// environment only.
const ELSEWHERE: [&str; 11] = [
    "KVORUM_CONFIG",
    "KVORUM_FORMER_DATA_DIR",
    "KVORUM_CONTEXT",
    "KVORUM_ENDPOINTS",
    "KVORUM_USER",
    "KVORUM_TOKEN",
    "KVORUM_TOKEN_FILE",
    "KVORUM_CACERT",
    "KVORUM_CERT",
    "KVORUM_KEY",
    "KVORUM_INSECURE_SKIP_TLS_VERIFY",
];

/// The settings from `KVORUM_*` variables.
pub(super) struct Environment {
    pub(super) assignments: Vec<Assignment>,
    pub(super) warnings: Vec<String>,
}

/// The name of the variable for a setting.
pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('-', "_").to_ascii_uppercase())
}

fn setting_of(name: &str) -> Option<&'static Setting> {
    TABLE
        .iter()
        .find(|setting| setting.keys().any(|key| variable(key) == name))
}

pub(super) fn is_setting(name: &str) -> bool {
    name.starts_with(PREFIX) && setting_of(name).is_some()
}

/// Whether this variable is a setting of a standby.
pub(crate) fn is_of_standby(name: &str) -> bool {
    setting_of(name).is_some_and(|setting| setting.key.starts_with("standby-"))
}

/// Whether this variable may contain a password.
pub(crate) fn is_secret(name: &str) -> bool {
    setting_of(name).is_some_and(|setting| matches!(setting.kind, Kind::Secret))
}

/// The name of a variable of this setting that exists and is empty.
pub(super) fn empty_variable<'a>(variables: &'a Variables, key: &str) -> Option<&'a str> {
    let mut names = variables.empty.iter().map(String::as_str);
    names.find(|name| setting_of(name).is_some_and(|setting| setting.key == key))
}

pub(super) fn read(variables: &Variables) -> Result<Environment, Failure> {
    let mut environment = Environment {
        assignments: Vec::new(),
        warnings: Vec::new(),
    };
    for given in variables.beginning(&[PREFIX]) {
        let name = given.name.as_str();
        if ELSEWHERE.contains(&name) || is_injected(name, &given.raw().to_string_lossy()) {
            continue;
        }
        variables.note_use(name);
        let Some(setting) = setting_of(name) else {
            environment.warnings.push(format!(
                "ignored unknown variable {name}; `kvorum config` lists all settings"
            ));
            continue;
        };
        environment.assignments.push(Assignment {
            key: setting.key,
            value: given.text()?.to_owned(),
            origin: given.origin.clone(),
        });
    }
    // The last assignment counts. The environment must override a file that has another name of the same setting.
    environment
        .assignments
        .sort_by_key(|assignment| matches!(assignment.origin, Origin::Environment(_)));
    Ok(environment)
}

/// True if Kubernetes injected the variable for a Service named `kvorum*`, such as `KVORUM_SERVICE_HOST`.
fn is_injected(name: &str, value: &str) -> bool {
    let rest = &name[PREFIX.len()..];
    match rest {
        "PORT" => value.starts_with("tcp://") || value.starts_with("udp://"),
        "SERVICE_HOST" => true,
        _ => rest.ends_with("_SERVICE_HOST") || rest.contains("_PORT") || rest.starts_with("PORT_"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::settings::start::EnvFile;

    #[test]
    fn no_setting_looks_like_an_injected_variable() {
        for setting in TABLE {
            let name = variable(setting.key);
            assert!(!is_injected(&name, "tcp://10.0.0.1:2379"), "{name}");
            assert!(!ELSEWHERE.contains(&name.as_str()), "{name}");
        }
    }

    #[test]
    fn kubernetes_is_ignored_and_strangers_are_warned_of() {
        let variables = [
            ("KVORUM_SERVICE_HOST", "10.0.0.1"),
            ("KVORUM_CLIENT_SERVICE_HOST", "10.0.0.1"),
            ("KVORUM_SERVICE_PORT", "2379"),
            ("KVORUM_CLIENT_SERVICE_PORT_GRPC", "2379"),
            ("KVORUM_PORT", "tcp://10.0.0.1:2379"),
            ("KVORUM_PORT_2379_TCP_ADDR", "10.0.0.1"),
            ("KVORUM_ENDPOINTS", "a:1"),
            ("KVORUM_NAME", ""),
            ("KVORUM_DATA_DIR", "/d"),
            ("KVORUM_DATADIR", "/d"),
            ("OTHER", "x"),
        ];
        let variables = variables.map(|(k, v)| (k.into(), v.into()));
        let variables = Variables::read(variables, EnvFile::None, Path::new(".")).unwrap();
        let environment = read(&variables).unwrap();
        let keys: Vec<&str> = environment.assignments.iter().map(|a| a.key).collect();
        assert_eq!(keys, ["data-dir"]);
        assert_eq!(environment.warnings.len(), 1);
        assert!(environment.warnings[0].contains("KVORUM_DATADIR"));
    }
}
