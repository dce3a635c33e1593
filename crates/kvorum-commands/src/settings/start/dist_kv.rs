//! The variables of dist-kv-store: `SERVER_*`, `ROUTER_*` and `SERVICE_*`, usually from a `.env` file.
//!
//! The first member starts a cluster of one. Each later member joins through the HTTP address of an existing member.

use kvorum_cli::failure::Failure;
use kvorum_model::units::parse_bool;
use kvorum_options::Address;
use kvorum_options::EVERY_INTERFACE;

use super::Translation;
use super::dist_kv_names::{COMMON, PREFIXES, VARIABLES};
use super::variables::{Variable, Variables};

/// Name of the replaced system in messages.
pub const FAMILY: &str = "dist-kv-store";

/// Variables that map directly to a setting, as (dist-kv-store's variable, kvorum's setting, dist-kv-store's default).
const PLAIN: [(&str, &str, &str); 6] = [
    ("SERVICE_KEY_MAX_LEN", "service-key-max-len", "100"),
    ("SERVICE_VAL_MAX_LEN", "service-val-max-len", "200"),
    ("SERVICE_MAX_MAP_SIZE", "service-max-map-size", "1000"),
    ("SERVER_SHUTDOWN_TIMEOUT", "drain-timeout", "5s"),
    ("ROUTER_REQUEST_TIMEOUT", "request-timeout", "30s"),
    ("SERVICE_RAFT_TIMEOUT", "join-timeout", "20s"),
];

/// How long the first member waits before it starts a new cluster.
///
/// A member that has lost its data looks new, but must rejoin its old cluster instead of starting another. It cannot
/// contact its peers, because dist-kv-store's variables do not list them, so it waits for a peer to connect. Peers
/// retry at least every three seconds.
const LISTEN_BEFORE_FOUNDING: &str = "3s";

/// Translates the variables into settings.
pub fn translate(variables: &Variables) -> Result<Translation, Failure> {
    let known: Vec<&str> = VARIABLES.iter().chain(&COMMON).copied().collect();
    let mut translation = Translation {
        warnings: variables.unknown(&PREFIXES, &known),
        ..Translation::default()
    };
    for (name, key, default) in PLAIN {
        translation.default_of(FAMILY, key, default);
        if let Some(variable) = variables.get(name) {
            translation.variable(key, variable.text()?.trim(), variable);
        }
    }
    translation.default_of(FAMILY, "listen-client", "localhost:8888");
    if let Some(variable) = variables.get("SERVER_ADDRESS") {
        translation.variable("listen-client", address(variable)?.to_string(), variable);
    }
    translation.allow_plaintext(FAMILY);
    translation.default_of(FAMILY, "errors-as-text", "true");
    match switch(variables, "SERVICE_DEBUG")? {
        Some((variable, true)) => alone(&mut translation, variables, variable),
        _ => in_cluster(&mut translation, variables)?,
    }
    Ok(translation)
}

/// Translates `SERVICE_DEBUG=true`: a single member without peers, whose data is deleted at exit.
fn alone(translation: &mut Translation, variables: &Variables, debug: &Variable) {
    translation.variable("in-memory", "true", debug);
    translation.variable("listen-peer", "127.0.0.1:0", debug);
    translation.default_of(FAMILY, "name", "debug");
    if let Some(name) = variables.get("SERVICE_RAFT_NODE_ID") {
        translation.variable("name", name.raw().to_string_lossy(), name);
    }
    for name in [
        "SERVICE_RAFT_ADDR",
        "SERVICE_RAFT_STORE_DIR",
        "SERVICE_RAFT_JOIN_ADDR",
    ] {
        if let Some(variable) = variables.get(name) {
            translation
                .notes
                .push(format!("{} has no effect with SERVICE_DEBUG", variable.origin));
        }
    }
}

fn in_cluster(translation: &mut Translation, variables: &Variables) -> Result<(), Failure> {
    let required = |name: &str, what: &str| {
        variables
            .get(name)
            .ok_or_else(|| Failure::usage(format!("{name} is not set: {FAMILY} needs {what}")))
    };
    let id = required("SERVICE_RAFT_NODE_ID", "this member's name")?;
    translation.variable("name", id.text()?.trim(), id);
    let peer = required("SERVICE_RAFT_ADDR", "the peer address of this member, host:port")?;
    let reached = address(peer)?;
    if reached.is_unspecified() {
        return Err(peer.malformed(format!(
            "the other members cannot reach {reached}; write an address that they can connect to"
        )));
    }
    if let Some(clients) = variables.get("SERVER_ADDRESS")
        && address(clients)?.collides(&reached)
    {
        return Err(peer.malformed(format!("{reached} is also SERVER_ADDRESS; use different ports")));
    }
    translation.variable("listen-peer", reached.to_string(), peer);
    translation.variable("advertise-peer", reached.to_string(), peer);
    let directory = required("SERVICE_RAFT_STORE_DIR", "the directory of this member's data")?;
    translation.variable("data-dir", directory.text()?, directory);

    let leader = switch(variables, "SERVICE_RAFT_LEADER")?;
    let join = variables.get("SERVICE_RAFT_JOIN_ADDR");
    translation.default_of(FAMILY, "bootstrap", "false");
    translation.default_of(FAMILY, "open-join", "true");
    translation.default_of(FAMILY, "serve-when-voter", "true");
    match (leader, join) {
        (Some((leader, true)), join) => {
            translation.variable("bootstrap", "true", leader);
            translation.default_of(FAMILY, "listen-before-founding", LISTEN_BEFORE_FOUNDING);
            if let Some(join) = join {
                translation.notes.push(format!(
                    "{} has no effect with SERVICE_RAFT_LEADER=true",
                    join.origin
                ));
            }
        }
        (_, Some(join)) => translation.variable("join-through", address(join)?.to_string(), join),
        (_, None) => {}
    }
    Ok(())
}

/// Parses `host:port`, with or without `http://` before it. As in Go, an empty host means every interface.
fn address(variable: &Variable) -> Result<Address, Failure> {
    let text = variable.text()?.trim();
    let bare = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let whole = match bare.starts_with(':') {
        true => format!("{EVERY_INTERFACE}{bare}"),
        false => bare.to_owned(),
    };
    let address: Option<Address> = whole.parse().ok();
    address
        .filter(|address| address.port != 0)
        .ok_or_else(|| variable.malformed(format!("`{text}` is not an address; write host:port")))
}

/// Parses a boolean variable; `None` if it is not set.
fn switch<'a>(variables: &'a Variables, name: &str) -> Result<Option<(&'a Variable, bool)>, Failure> {
    let Some(variable) = variables.get(name) else {
        return Ok(None);
    };
    let value = parse_bool(variable.text()?.trim()).map_err(|why| variable.malformed(why))?;
    Ok(Some((variable, value)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use super::super::EnvFile;
    use super::*;

    const NODE: [(&str, &str); 3] = [
        ("SERVICE_RAFT_NODE_ID", "node2"),
        ("SERVICE_RAFT_ADDR", "localhost:21002"),
        ("SERVICE_RAFT_STORE_DIR", "./node2"),
    ];

    fn translated(pairs: &[(&str, &str)]) -> Result<Translation, String> {
        let all = pairs.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let variables = Variables::read(all, EnvFile::None, Path::new(".")).unwrap();
        translate(&variables).map_err(|failure| failure.to_string())
    }

    #[track_caller]
    fn check(more: &[(&str, &str)], key: &str, expected: Option<&str>) {
        let translation = translated(&[&NODE[..], more].concat()).unwrap();
        let mut all = translation.defaults.iter().chain(&translation.variables);
        let value = all.rfind(|a| a.key == key).map(|a| a.value.as_str());
        assert_eq!(value, expected, "{key} of {more:?}");
    }

    #[test]
    fn every_variable_has_its_effect() {
        check(&[], "listen-client", Some("localhost:8888"));
        check(&[("SERVER_ADDRESS", ":8889")], "listen-client", Some("*:8889"));
        check(&[], "listen-peer", Some("localhost:21002"));
        check(&[], "advertise-peer", Some("localhost:21002"));
        check(&[], "data-dir", Some("./node2"));
        check(&[], "drain-timeout", Some("5s"));
        check(&[("SERVER_SHUTDOWN_TIMEOUT", "7s")], "drain-timeout", Some("7s"));
        check(&[], "request-timeout", Some("30s"));
        check(&[("ROUTER_REQUEST_TIMEOUT", "2s")], "request-timeout", Some("2s"));
        check(&[], "errors-as-text", Some("true"));
        check(&[], "join-timeout", Some("20s"));
        check(&[("SERVICE_KEY_MAX_LEN", "7")], "service-key-max-len", Some("7"));
        check(&[], "service-val-max-len", Some("200"));
        check(&[], "service-max-map-size", Some("1000"));
        check(&[], "bootstrap", Some("false"));
        check(&[("SERVICE_RAFT_LEADER", "true")], "bootstrap", Some("true"));
        check(
            &[("SERVICE_RAFT_LEADER", "true")],
            "listen-before-founding",
            Some("3s"),
        );
        check(&[], "listen-before-founding", None);
        let join = ("SERVICE_RAFT_JOIN_ADDR", "http://localhost:8888/");
        check(&[join], "join-through", Some("localhost:8888"));
        check(&[join, ("SERVICE_RAFT_LEADER", "1")], "join-through", None);
        check(&[("SERVICE_DEBUG", "T")], "in-memory", Some("true"));
    }

    #[test]
    fn one_member_for_trying_out_needs_nothing_more() {
        let translation = translated(&[("SERVICE_DEBUG", "true")]).unwrap();
        assert!(translation.notes.is_empty() && translation.warnings.is_empty());
        let translation = translated(&[&NODE[..], &[("SERVICE_DEBUG", "true")]].concat()).unwrap();
        assert!(
            translation.notes[0].contains("SERVICE_RAFT_ADDR has no effect"),
            "{:?}",
            translation.notes
        );
    }

    #[test]
    fn mistakes_are_named() {
        let fails = |pairs: &[(&str, &str)], part: &str| {
            let error = translated(pairs).unwrap_err();
            assert!(error.contains(part), "{error}");
        };
        fails(&NODE[..1], "SERVICE_RAFT_ADDR is not set");
        fails(&NODE[1..], "SERVICE_RAFT_NODE_ID is not set");
        fails(&NODE[..2], "SERVICE_RAFT_STORE_DIR is not set");
        let with = |name, value| [&NODE[..], &[(name, value)]].concat();
        fails(
            &with("SERVICE_RAFT_ADDR", ":21001"),
            "SERVICE_RAFT_ADDR: the other members cannot reach",
        );
        fails(
            &with("SERVER_ADDRESS", "8888"),
            "SERVER_ADDRESS: `8888` is not an address",
        );
        fails(
            &with("SERVER_ADDRESS", ":0"),
            "SERVER_ADDRESS: `:0` is not an address",
        );
        fails(
            &with("SERVICE_RAFT_JOIN_ADDR", "h:0"),
            "SERVICE_RAFT_JOIN_ADDR: `h:0`",
        );
        fails(&with("SERVICE_RAFT_ADDR", "h:0"), "SERVICE_RAFT_ADDR: `h:0`");
        for twice in [":21002", "127.0.0.1:21002"] {
            fails(
                &with("SERVER_ADDRESS", twice),
                "SERVICE_RAFT_ADDR: localhost:21002 is also SERVER_ADDRESS",
            );
        }
        fails(&with("SERVICE_RAFT_LEADER", "yes"), "SERVICE_RAFT_LEADER: `yes`");
        let translation = translated(&with("SERVICE_RAFT_LEADR", "true")).unwrap();
        assert!(
            translation.warnings[0].contains("SERVICE_RAFT_LEADR is unknown"),
            "{:?}",
            translation.warnings
        );
    }
}
