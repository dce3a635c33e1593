//! The variables of raft-kv: `RAFT_*`, `BADGER_*` and `LOG_LEVEL`. Times are in milliseconds.

use std::time::Duration;

use kvorum_cli::failure::Failure;
use kvorum_model::units::format_duration;
use kvorum_options::{Address, InitialMember};
use kvorum_options::{EVERY_INTERFACE, HEARTBEATS_PER_ELECTION_MIN, LOOPBACK_ORIGINS};

use super::Translation;
use super::variables::{Variable, Variables};

/// Name of the replaced system in messages.
pub const FAMILY: &str = "raft-kv";

/// Setting any of these variables makes kvorum read raft-kv's configuration. `LOG_LEVEL` is then read, too.
pub const VARIABLES: [&str; 13] = [
    "RAFT_ID",
    "RAFT_CLUSTER",
    "RAFT_REQUEST_VOTE_TIMEOUT",
    "RAFT_APPEND_ENTRIES_TIMEOUT",
    "RAFT_COMMIT_PERIOD",
    "RAFT_START_DELAY",
    "RAFT_ELECTION_TIMEOUT",
    "RAFT_STALE_PERIOD",
    "RAFT_HEARTBEAT_PERIOD",
    "RAFT_HEARTBEAT_BATCH_SIZE",
    "BADGER_ENTRY_PATH",
    "BADGER_KV_PATH",
    "BADGER_STATE_PATH",
];

/// The port on which raft-kv serves HTTP. For gRPC, it uses the member's port from `RAFT_CLUSTER`.
const HTTP_PORT: u16 = 7000;
/// The port on which raft-kv serves administrative requests.
const ADMIN_PORT: u16 = 6000;
const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);
const STALE_PERIOD: Duration = Duration::from_millis(200);
const HEARTBEAT_PERIOD: Duration = Duration::from_millis(50);
/// Default of `RAFT_REQUEST_VOTE_TIMEOUT` and `RAFT_APPEND_ENTRIES_TIMEOUT`.
const PEER_TIMEOUT: Duration = Duration::from_millis(150);

/// Translates the variables into settings.
pub fn translate(variables: &Variables) -> Result<Translation, Failure> {
    let mut translation = Translation {
        warnings: variables.unknown(&["RAFT_", "BADGER_"], &VARIABLES),
        ..Translation::default()
    };
    cluster(&mut translation, variables)?;
    timing(&mut translation, variables)?;
    directories(&mut translation, variables)?;
    if let Some(level) = variables.get("LOG_LEVEL") {
        match log_level(level)? {
            Some(known) => translation.variable("log-level", known, level),
            None => translation.warnings.push(format!(
                "{}: unknown level, ignored; write DEBUG, INFO, WARN, ERROR, DPANIC, PANIC or FATAL",
                level.origin
            )),
        }
    }
    Ok(translation)
}

fn cluster(translation: &mut Translation, variables: &Variables) -> Result<(), Failure> {
    let required = |name: &str, what: &str| {
        variables
            .get(name)
            .ok_or_else(|| Failure::usage(format!("{name} is not set: {FAMILY} needs {what}")))
    };
    let id = required("RAFT_ID", "this member's name in RAFT_CLUSTER")?;
    let list = required("RAFT_CLUSTER", "all members, `1@host:port,2@host:port,...`")?;
    let members = members(list)?;
    let name = id.text()?.trim();
    let Some(own) = members.iter().find(|member| member.name == name) else {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        return Err(id.malformed(format!("`{name}` is not in RAFT_CLUSTER ({})", names.join(", "))));
    };
    let own = &own.address;
    translation.variable("name", name, id);
    let all: Vec<String> = members.iter().map(ToString::to_string).collect();
    translation.variable("initial-cluster", all.join(","), list);
    // If this member has a loopback address, all members run on this machine, so listen only on that address.
    let host = if own.is_loopback() {
        own.host.as_str()
    } else {
        EVERY_INTERFACE
    };
    let at = |port| Address::new(host, port).to_string();
    translation.variable("listen-client", at(own.port), list);
    translation.variable("listen-peer", at(own.port), list);
    translation.default_of(
        FAMILY,
        "listen-client-optional",
        format!("{},{}", at(HTTP_PORT), at(ADMIN_PORT)),
    );
    translation.allow_plaintext(FAMILY);
    translation.default_of(FAMILY, "cors", LOOPBACK_ORIGINS);
    Ok(())
}

fn members(list: &Variable) -> Result<Vec<InitialMember>, Failure> {
    let text = list.text()?;
    let items = text.split(',').map(str::trim);
    items
        .enumerate()
        .map(|(at, item)| {
            if item.is_empty() {
                return Err(list.malformed(format!(
                    "item {} of `{text}` is empty; write ID@HOST:PORT",
                    at + 1
                )));
            }
            let (id, address) = item.split_once('@').unwrap_or_default();
            let initial_member: Result<InitialMember, _> = format!("{id}={address}").parse();
            initial_member
                .ok()
                .filter(|initial_member| initial_member.address.port != 0)
                .ok_or_else(|| list.malformed(format!("`{item}` is not a member; write ID@HOST:PORT")))
        })
        .collect()
}

fn timing(translation: &mut Translation, variables: &Variables) -> Result<(), Failure> {
    let election = milliseconds(variables, "RAFT_ELECTION_TIMEOUT")?;
    let heartbeat = milliseconds(variables, "RAFT_HEARTBEAT_PERIOD")?;
    let limit = election.map_or(ELECTION_TIMEOUT, |(_, time)| time) / HEARTBEATS_PER_ELECTION_MIN;
    match election {
        Some((variable, time)) => translation.variable("election-timeout", format_duration(time), variable),
        None => translation.default_of(FAMILY, "election-timeout", format_duration(ELECTION_TIMEOUT)),
    }
    let capped = |time: Duration| format_duration(time.min(limit));
    match heartbeat {
        Some((variable, time)) => translation.variable("heartbeat-interval", capped(time), variable),
        None => translation.default_of(FAMILY, "heartbeat-interval", capped(HEARTBEAT_PERIOD)),
    }
    let wanted = heartbeat.map_or(HEARTBEAT_PERIOD, |(_, time)| time);
    if wanted > limit {
        translation.notes.push(format!(
            "RAFT_HEARTBEAT_PERIOD is {wanted:?}: lowered to {limit:?}, a fifth of RAFT_ELECTION_TIMEOUT"
        ));
    }
    if let Some((variable, time)) = milliseconds(variables, "RAFT_START_DELAY")? {
        translation.variable("start-delay", format_duration(time), variable);
    }
    if let Some((variable, _)) = milliseconds(variables, "RAFT_COMMIT_PERIOD")? {
        translation.notes.push(format!(
            "{} has no effect: entries are applied as soon as they are committed",
            variable.origin
        ));
    }
    stale_period(translation, variables, wanted.min(limit))?;
    peers(translation, variables)
}

/// Sets how long a leader waits for responses from a majority before stepping down. The minimum is two heartbeat
/// intervals, so that responses can arrive in time.
fn stale_period(
    translation: &mut Translation,
    variables: &Variables,
    heartbeat: Duration,
) -> Result<(), Failure> {
    let least = 2 * heartbeat;
    let Some((variable, time)) = milliseconds(variables, "RAFT_STALE_PERIOD")? else {
        translation.default_of(FAMILY, "check-quorum", format_duration(STALE_PERIOD.max(least)));
        return Ok(());
    };
    if time < least {
        translation.notes.push(format!(
            "RAFT_STALE_PERIOD is {time:?}: raised to {least:?}, two heartbeats"
        ));
    }
    translation.variable("check-quorum", format_duration(time.max(least)), variable);
    Ok(())
}

/// Sets the timeouts for peers and the maximum number of log entries in a message.
fn peers(translation: &mut Translation, variables: &Variables) -> Result<(), Failure> {
    let timeouts = [
        ("RAFT_REQUEST_VOTE_TIMEOUT", "vote-timeout"),
        ("RAFT_APPEND_ENTRIES_TIMEOUT", "append-timeout"),
    ];
    for (name, key) in timeouts {
        translation.default_of(FAMILY, key, format_duration(PEER_TIMEOUT));
        if let Some((variable, time)) = milliseconds(variables, name)? {
            translation.variable(key, format_duration(time), variable);
        }
    }
    translation.default_of(FAMILY, "append-entries-max", "10000");
    if let Some(variable) = variables.get("RAFT_HEARTBEAT_BATCH_SIZE") {
        translation.variable("append-entries-max", variable.text()?.trim(), variable);
    }
    Ok(())
}

fn milliseconds<'a>(
    variables: &'a Variables,
    name: &str,
) -> Result<Option<(&'a Variable, Duration)>, Failure> {
    let Some(variable) = variables.get(name) else {
        return Ok(None);
    };
    let text = variable.text()?.trim();
    match text.parse::<u32>() {
        Ok(number) => Ok(Some((variable, Duration::from_millis(number.into())))),
        Err(_) => Err(variable.malformed(format!("`{text}` is not a whole number of milliseconds"))),
    }
}

/// Sets the directories from the `BADGER_*_PATH` variables. raft-kv stores its Raft vote in `BADGER_STATE_PATH`, so
/// that variable maps to `data-dir`, where kvorum stores a copy of its vote and the member's identity.
fn directories(translation: &mut Translation, variables: &Variables) -> Result<(), Failure> {
    let paths = [
        ("BADGER_STATE_PATH", "data-dir", "/data/state"),
        ("BADGER_ENTRY_PATH", "log-dir", "/data/entry"),
        ("BADGER_KV_PATH", "store-dir", "/data/kv"),
    ];
    for (name, key, default) in paths {
        match variables.get(name) {
            Some(variable) => translation.variable(key, variable.text()?, variable),
            None => translation.default_of(FAMILY, key, default),
        }
    }
    Ok(())
}

/// Translates a log level of zap, the logging library of raft-kv; `None` if it is unknown. kvorum has no levels above
/// `error`, so higher ones become `error`.
fn log_level(variable: &Variable) -> Result<Option<&'static str>, Failure> {
    Ok(match variable.text()?.trim().to_ascii_lowercase().as_str() {
        "debug" => Some("debug"),
        "info" => Some("info"),
        "warn" | "warning" => Some("warn"),
        "error" | "dpanic" | "panic" | "fatal" => Some("error"),
        _ => None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use super::super::EnvFile;
    use super::*;

    fn translated(more: &[(&str, &str)]) -> Result<Translation, String> {
        let cluster = [
            ("RAFT_ID", "1"),
            ("RAFT_CLUSTER", "1@raft-kv-1:8000,2@raft-kv-2:8000"),
        ];
        let all = cluster
            .iter()
            .chain(more)
            .map(|(k, v)| ((*k).into(), (*v).into()));
        let variables = Variables::read(all, EnvFile::None, Path::new(".")).unwrap();
        translate(&variables).map_err(|failure| failure.to_string())
    }

    fn value(translation: &Translation, key: &str) -> Option<String> {
        let mut all = translation.defaults.iter().chain(&translation.variables);
        all.rfind(|a| a.key == key).map(|a| a.value.clone())
    }

    #[track_caller]
    fn check(more: &[(&str, &str)], key: &str, expected: &str) {
        assert_eq!(
            value(&translated(more).unwrap(), key).as_deref(),
            Some(expected),
            "{key}"
        );
    }

    #[test]
    fn every_variable_has_its_effect() {
        check(&[], "initial-cluster", "1=raft-kv-1:8000,2=raft-kv-2:8000");
        check(&[], "listen-client", "*:8000");
        check(&[], "listen-peer", "*:8000");
        check(&[], "listen-client-optional", "*:7000,*:6000");
        let local = ("RAFT_CLUSTER", "1@127.0.0.2:8001,2@127.0.0.3:8001");
        check(&[local], "listen-client", "127.0.0.2:8001");
        check(
            &[local],
            "listen-client-optional",
            "127.0.0.2:7000,127.0.0.2:6000",
        );
        check(&[], "election-timeout", "300ms");
        check(&[("RAFT_ELECTION_TIMEOUT", "400")], "election-timeout", "400ms");
        check(&[], "heartbeat-interval", "50ms");
        check(&[("RAFT_HEARTBEAT_PERIOD", "20")], "heartbeat-interval", "20ms");
        check(&[("RAFT_START_DELAY", "1500")], "start-delay", "1s500ms");
        assert_eq!(value(&translated(&[]).unwrap(), "start-delay"), None);
        check(&[], "data-dir", "/data/state");
        check(&[], "log-dir", "/data/entry");
        check(&[("BADGER_KV_PATH", "/x")], "store-dir", "/x");
        check(&[], "check-quorum", "200ms");
        check(&[("RAFT_STALE_PERIOD", "500")], "check-quorum", "500ms");
        check(&[], "vote-timeout", "150ms");
        check(&[], "append-timeout", "150ms");
        check(&[("RAFT_REQUEST_VOTE_TIMEOUT", "700")], "vote-timeout", "700ms");
        check(
            &[("RAFT_APPEND_ENTRIES_TIMEOUT", "800")],
            "append-timeout",
            "800ms",
        );
        check(&[], "append-entries-max", "10000");
        check(&[("RAFT_HEARTBEAT_BATCH_SIZE", "7")], "append-entries-max", "7");
        check(&[("LOG_LEVEL", "WARN")], "log-level", "warn");
        check(&[("LOG_LEVEL", "fatal")], "log-level", "error");
    }

    #[test]
    fn what_cannot_be_had_is_said() {
        let translation =
            translated(&[("RAFT_HEARTBEAT_PERIOD", "100"), ("RAFT_COMMIT_PERIOD", "50")]).unwrap();
        assert_eq!(value(&translation, "heartbeat-interval").unwrap(), "60ms");
        assert!(
            translation.notes[0].contains("RAFT_HEARTBEAT_PERIOD is 100ms"),
            "{:?}",
            translation.notes
        );
        assert!(
            translation.notes[1].contains("RAFT_COMMIT_PERIOD has no effect"),
            "{:?}",
            translation.notes
        );
        let translation = translated(&[("RAFT_STALE_PERIOD", "60")]).unwrap();
        assert_eq!(value(&translation, "check-quorum").unwrap(), "100ms");
        assert!(
            translation.notes[0].contains("RAFT_STALE_PERIOD is 60ms"),
            "{:?}",
            translation.notes
        );
        let translation = translated(&[("RAFT_ELECTION_TIMEOUT", "150")]).unwrap();
        assert_eq!(value(&translation, "heartbeat-interval").unwrap(), "30ms");
        let translation = translated(&[("RAFT_CLUSTERS", "x")]).unwrap();
        assert!(translation.warnings[0].contains("RAFT_CLUSTERS"));
    }

    #[test]
    fn mistakes_are_named() {
        let fails = |more: &[(&str, &str)], translation: &str| {
            let error = translated(more).unwrap_err();
            assert!(error.contains(translation), "{error}");
        };
        for (list, number) in [("1@h:1,", 2), ("1@h:1,,2@h:2", 2), (",1@h:1", 1)] {
            let translation = format!("RAFT_CLUSTER: item {number} of `{list}` is empty");
            fails(&[("RAFT_CLUSTER", list)], &translation);
        }
        for bad in ["2raft-kv-2:8000", "2@h", "@h:1", "2@:1", "2@h:0"] {
            let list = format!("1@h:1,{bad}");
            fails(&[("RAFT_CLUSTER", &list)], &format!("RAFT_CLUSTER: `{bad}`"));
        }
        fails(&[("RAFT_ID", "9")], "RAFT_ID: `9` is not in RAFT_CLUSTER (1, 2)");
        fails(
            &[("RAFT_ELECTION_TIMEOUT", "300ms")],
            "RAFT_ELECTION_TIMEOUT: `300ms`",
        );
        let translation = translated(&[("LOG_LEVEL", "loud")]).unwrap();
        assert!(
            translation.warnings[0].contains("LOG_LEVEL: unknown level"),
            "{:?}",
            translation.warnings
        );
        assert_eq!(value(&translation, "log-level"), None);
        let variables = [("RAFT_CLUSTER", "1@h:1"), ("RAFT_ID", "")].map(|(k, v)| (k.into(), v.into()));
        let variables = Variables::read(variables, EnvFile::None, Path::new(".")).unwrap();
        let error = translate(&variables).unwrap_err().to_string();
        assert!(error.contains("RAFT_ID is not set"), "{error}");
    }
}
