//! The flags of raft-kv-store: `--id --port --http-port --data-dir --peers --metrics-port`.
//!
//! In raft-kv-store, `--port` serves gRPC for clients and peers, and `--http-port` serves HTTP. In kvorum, clients can
//! use gRPC and HTTP on both ports. The data of a member is in `<data-dir>/<id>`, because users of raft-kv-store give
//! all members on a machine the same `--data-dir`.

use std::path::Path;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_options::{Address, Alias, InitialMember, Key, MemberOptions};

use super::Translation;
use super::host::Host;
use crate::settings::assignment::Flags;

/// Name of the replaced system in messages.
pub const FAMILY: &str = "raft-kv-store";

const ID: &str = "node-1";
const PORT: u16 = 8080;
const HTTP_PORT: u16 = 9090;
const METRICS_PORT: u16 = 9091;
const DATA_DIR: &str = "/tmp/raft-data";

/// The flags of raft-kv-store that kvorum itself does not have.
#[derive(Args, Clone, Debug, Default)]
#[command(
    next_help_heading = "Compatibility with raft-kv-store; the defaults below apply only if a flag of this group is set"
)]
pub struct StoreFlags {
    /// Name of this member; its data is in <data-dir>/<id> [default: node-1]
    #[arg(long, hide_short_help = true)]
    id: Option<String>,
    /// gRPC port for clients and peers, on all interfaces [default: 8080]
    #[arg(long, hide_short_help = true, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// HTTP port, on all interfaces [default: 9090]
    #[arg(long, hide_short_help = true, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// The other members, comma-separated; each is written as ID=HOST:PORT, as HOST:PORT, or as an ID that is also a
    /// host name
    #[arg(long, hide_short_help = true, value_name = "MEMBERS")]
    peers: Option<String>,
    /// Additional port for metrics [default: 9091, if it is free and no peer is on this machine]
    #[arg(long, hide_short_help = true, value_parser = clap::value_parser!(u16).range(1..))]
    metrics_port: Option<u16>,
}

impl StoreFlags {
    /// The name of the first raft-kv-store flag that is set, in the order below; `None` if none is set.
    pub fn first(&self) -> Option<&'static str> {
        let given = [
            ("id", self.id.is_some()),
            ("port", self.port.is_some()),
            ("http-port", self.http_port.is_some()),
            ("peers", self.peers.is_some()),
            ("metrics-port", self.metrics_port.is_some()),
        ];
        given.iter().find(|(_, given)| *given).map(|(flag, _)| *flag)
    }

    /// Refuses a port that nothing marks as meant for raft-kv-store. `--port` is also the usual guess for kvorum's own port.
    ///
    /// # Errors
    /// A port is set without `--id` or `--peers`. The exit code is 2.
    pub fn refuse_lone_port(&self) -> Result<(), Failure> {
        let (flag, own, port) = match (self.port, self.http_port, self.metrics_port) {
            _ if self.id.is_some() || self.peers.is_some() => return Ok(()),
            (Some(port), _, _) => ("port", "listen-client", port),
            (_, Some(port), _) => ("http-port", "listen-client", port),
            (_, _, Some(port)) => ("metrics-port", "listen-metrics", port),
            (None, None, None) => return Ok(()),
        };
        Err(Failure::usage(format!(
            "--{flag} selects the defaults of {FAMILY}, which open all interfaces and keep the data in {DATA_DIR}; use \
             --{own} 127.0.0.1:{port} instead, or add --id {ID} to get these defaults"
        )))
    }

    /// Says what these flags have selected, if one is set.
    pub(crate) fn warning(&self, options: &MemberOptions, in_memory: bool) -> Option<String> {
        let flag = self.first()?;
        let mut addresses: Vec<String> = options
            .network
            .listen_client
            .iter()
            .map(Address::to_string)
            .collect();
        let port = self.port.unwrap_or(PORT);
        let advice = match addresses.contains(&every_interface(port)) {
            true => format!("use --listen-client 127.0.0.1:{port} instead"),
            false => format!("remove --{flag}"),
        };
        if !options
            .network
            .listen_client
            .contains(&options.network.listen_peer)
        {
            addresses.push(options.network.listen_peer.to_string());
        }
        for optional in &options.network.listen_client_optional {
            if !addresses.contains(&optional.to_string()) {
                addresses.push(format!("{optional} (if it is free)"));
            }
        }
        let encryption = if options.plaintext.allow || options.plaintext.allow_clients {
            " with plaintext allowed"
        } else {
            ""
        };
        let data = match in_memory {
            true => "its data is deleted at exit".to_owned(),
            false => format!("its data directory is {}", options.data_dir.display()),
        };
        Some(format!(
            "--{flag} has selected the defaults of {FAMILY}: the member listens on {}{encryption}, and {data}; for \
             kvorum's own defaults, {advice}",
            addresses.join(", ")
        ))
    }
}

fn every_interface(port: u16) -> String {
    Address::new(kvorum_options::EVERY_INTERFACE, port).to_string()
}

/// Translates the flags into settings.
pub fn translate(flags: &StoreFlags, native: &Flags, host: &Host) -> Result<Translation, Failure> {
    let mut translation = Translation::default();
    let (port, http) = (flags.port.unwrap_or(PORT), flags.http_port.unwrap_or(HTTP_PORT));
    distinct_ports(port, http, flags.metrics_port)?;
    translation.default_of(FAMILY, "name", ID);
    translation.default_of(FAMILY, "listen-peer", every_interface(PORT));
    let listen = |port, http| format!("{},{}", every_interface(port), every_interface(http));
    translation.default_of(FAMILY, "listen-client", listen(PORT, HTTP_PORT));
    translation.allow_plaintext(FAMILY);

    let id = flags.id.as_deref().unwrap_or(ID);
    if matches!(id, "." | "..") || id.contains('/') {
        return Err(Failure::usage(format!(
            "flag --id: `{id}` cannot be used as the name of a directory below --data-dir"
        )));
    }
    if flags.id.is_some() {
        translation.flag("id", "name", id);
    }
    directory(&mut translation, flags, native, id);
    if flags.port.is_some() {
        translation.flag("port", "listen-peer", every_interface(port));
    }
    let metrics = flags.metrics_port;
    let ports = [
        ("--port", Some(port)),
        ("--http-port", Some(http)),
        ("--metrics-port", metrics),
    ];
    for (flag, port) in ports {
        translation.aliases.extend(port.map(|port| Alias {
            key: Key::ListenClient,
            address: Some(Address::new(kvorum_options::EVERY_INTERFACE, port)),
            word: flag.to_owned(),
        }));
    }
    if flags.port.is_some() || flags.http_port.is_some() || metrics.is_some() {
        let flag = if flags.http_port.is_some() {
            "http-port"
        } else {
            "port"
        };
        let all = [Some(listen(port, http)), metrics.map(every_interface)];
        let all: Vec<String> = all.into_iter().flatten().collect();
        translation.flag(flag, "listen-client", all.join(","));
    }
    let peers = read_peers(flags.peers.as_deref().unwrap_or_default(), id, port)?;
    if flags.metrics_port.is_some() {
        translation.flag("metrics-port", "listen-client-optional", "");
    } else if let Some(neighbour) = peers.on_this_machine(port, host) {
        // The list does not name the HTTP port of that member, which cannot start without it.
        translation.notes.push(format!(
            "the member at {neighbour} is on this machine and may need port {METRICS_PORT}, so this member opens no \
             additional port for metrics; they are on port {http}, or set --metrics-port"
        ));
    } else {
        translation.default_of(FAMILY, "listen-client-optional", every_interface(METRICS_PORT));
    }
    cluster(&mut translation, peers, id, port, host);
    Ok(translation)
}

/// Returns an error if two flags specify the same port, because a port can be bound only once.
fn distinct_ports(port: u16, http: u16, metrics: Option<u16>) -> Result<(), Failure> {
    let twice = |one: &str, other: &str, port: u16| {
        Err(Failure::usage(format!(
            "flag {one}: {port} is also the port of {other}; use different ports (defaults: --port {PORT}, --http-port \
             {HTTP_PORT})"
        )))
    };
    match metrics {
        _ if http == port => twice("--http-port", "--port", port),
        Some(metrics) if metrics == port => twice("--metrics-port", "--port", port),
        Some(metrics) if metrics == http => twice("--metrics-port", "--http-port", http),
        _ => Ok(()),
    }
}

/// Sets the data directory to `<data-dir>/<id>`.
fn directory(translation: &mut Translation, flags: &StoreFlags, native: &Flags, id: &str) {
    let given = native.get("data-dir");
    let path = Path::new(given.unwrap_or(DATA_DIR))
        .join(id)
        .display()
        .to_string();
    if given.is_some() {
        translation.flag("data-dir", "data-dir", path);
        translation.consumed.push("data-dir");
    } else {
        translation.data_dir_of_id = flags.id.is_some().then(|| path.clone().into());
        translation.default_of(FAMILY, "data-dir", path);
    }
}

fn cluster(translation: &mut Translation, peers: Peers, id: &str, port: u16, host: &Host) {
    let Peers { own, others, unnamed } = peers;
    let own = own.unwrap_or_else(|| own_address(&others, &unnamed, id, port, host));
    if others.is_empty() && unnamed.is_empty() {
        translation.default_of("this machine's name", "advertise-peer", own.to_string());
        return;
    }
    let mut all = vec![InitialMember {
        name: id.to_owned(),
        address: own,
    }];
    all.extend(others);
    let all: Vec<String> = all.iter().map(ToString::to_string).collect();
    translation.flag("peers", "initial-cluster", all.join(","));
    if !unnamed.is_empty() {
        let unnamed: Vec<String> = unnamed.iter().map(ToString::to_string).collect();
        translation.flag("peers", "unnamed-founders", unnamed.join(","));
    }
    if let Some(domain) = host.domain() {
        translation.default_of("this machine's name", "peer-domain", domain);
    }
}

/// The parsed value of `--peers`.
#[derive(Debug, Default)]
struct Peers {
    /// This member's own address, if the list has it.
    own: Option<Address>,
    /// The members listed with a name.
    others: Vec<InitialMember>,
    /// The members listed with an address only.
    unnamed: Vec<Address>,
}

impl Peers {
    /// Another member on this machine. It cannot have this member's `port`, which is bound on all interfaces.
    fn on_this_machine(&self, port: u16, host: &Host) -> Option<&Address> {
        let has_own_host = |address: &Address| self.own.as_ref().is_some_and(|own| own.host == address.host);
        let mut addresses = self
            .others
            .iter()
            .map(|member| &member.address)
            .chain(&self.unnamed);
        addresses.find(|address| address.port != port && (has_own_host(address) || host.has(address)))
    }
}

fn read_peers(list: &str, id: &str, port: u16) -> Result<Peers, Failure> {
    let mut peers = Peers::default();
    let items = list.split(',').map(str::trim).enumerate();
    for (at, item) in items.filter(|_| !list.trim().is_empty()) {
        let bad = || match item {
            "" => Failure::usage(format!("flag --peers: item {} of `{list}` is empty", at + 1)),
            _ => Failure::usage(format!(
                "flag --peers: `{item}` is not a member; write ID=HOST:PORT, HOST:PORT, or an ID that is also a host name"
            )),
        };
        let malformed = |_| bad();
        let initial_member: InitialMember = if item.contains('=') {
            item.parse().map_err(malformed)?
        } else if item.contains(':') {
            let address: Address = item.parse().map_err(malformed)?;
            if address.port == 0 {
                return Err(bad());
            }
            if address.is_loopback() && address.port == port {
                peers.own = Some(address);
            } else {
                peers.unnamed.push(address);
            }
            continue;
        } else {
            format!("{item}={item}:{port}").parse().map_err(malformed)?
        };
        if initial_member.address.port == 0 {
            return Err(bad());
        }
        if initial_member.name == id {
            peers.own = Some(initial_member.address);
        } else {
            peers.others.push(initial_member);
        }
    }
    Ok(peers)
}

/// Guesses this member's address if `--peers` has no entry with its ID.
///
/// The guess may be corrected at startup: this member contacts each `unnamed` address, and if it reaches itself at one
/// of them, it uses that address instead.
fn own_address(others: &[InitialMember], unnamed: &[Address], id: &str, port: u16, host: &Host) -> Address {
    let mut addresses = others
        .iter()
        .map(|initial_member| &initial_member.address)
        .chain(unnamed);
    if addresses.clone().next().is_some() && addresses.all(Address::is_loopback) {
        return Address::new("127.0.0.1", port);
    }
    let names = [host.full.as_deref(), Some(host.name.as_str())];
    let usable = |name: &str| format!("{name}:{port}").parse::<Address>().ok();
    let own_name = names.into_iter().flatten().find_map(usable);
    // If a peer uses its ID as its host name, assume that this member does too. Exception: if this machine's full host
    // name is `<id>.<domain>`, use the full name.
    let by_name = others
        .iter()
        .any(|initial_member| initial_member.address.host == initial_member.name);
    let full = host
        .full
        .as_deref()
        .is_some_and(|full| full.split('.').next() == Some(id));
    match (by_name && !full, usable(id), own_name) {
        (true, Some(address), _) | (_, _, Some(address)) | (_, Some(address), None) => address,
        _ => Address::new("127.0.0.1", port),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn pod() -> Host {
        Host {
            name: "kv-0".into(),
            full: Some("kv-0.headless.default.svc".into()),
        }
    }

    fn flags(peers: &str) -> StoreFlags {
        StoreFlags {
            id: Some("kv-0".into()),
            peers: Some(peers.into()),
            ..StoreFlags::default()
        }
    }

    #[track_caller]
    fn check(peers: &str, host: &Host, expected: &[(&str, &str)]) {
        let translation = translate(&flags(peers), &Flags::default(), host).unwrap();
        for (key, value) in expected {
            let mut all = translation.defaults.iter().chain(&translation.flags);
            let found = all.rfind(|a| a.key == *key).map(|a| a.value.as_str());
            assert_eq!(found, Some(*value).filter(|v| !v.is_empty()), "{key} for {peers}");
        }
    }

    /// With `--id ..`, the member's files would be in the parent of `--data-dir`.
    #[test]
    fn a_name_that_is_no_directory_below_the_common_one_is_refused() {
        for id in [".", "..", "../kv-0", "a/b"] {
            let named = StoreFlags {
                id: Some(id.into()),
                ..flags("")
            };
            let error = translate(&named, &Flags::default(), &pod()).err().unwrap();
            assert!(error.to_string().contains(&format!("--id: `{id}`")), "{error}");
        }
    }

    #[test]
    fn members_are_found_in_three_forms() {
        check(
            "a=h1:1, kv-0=me:2, b=h2:3",
            &pod(),
            &[
                ("initial-cluster", "kv-0=me:2,a=h1:1,b=h2:3"),
                ("unnamed-founders", ""),
            ],
        );
        check(
            "kv-1,kv-0,kv-2",
            &pod(),
            &[
                ("initial-cluster", "kv-0=kv-0:8080,kv-1=kv-1:8080,kv-2=kv-2:8080"),
                ("peer-domain", "headless.default.svc"),
            ],
        );
        check(
            "kv-1,kv-2",
            &pod(),
            &[(
                "initial-cluster",
                "kv-0=kv-0.headless.default.svc:8080,kv-1=kv-1:8080,kv-2=kv-2:8080",
            )],
        );
        check(
            "localhost:8080,localhost:8082,127.0.0.1:8083",
            &pod(),
            &[
                ("initial-cluster", "kv-0=localhost:8080"),
                ("unnamed-founders", "localhost:8082,127.0.0.1:8083"),
            ],
        );
        check(
            "a=127.0.0.1:1",
            &pod(),
            &[("initial-cluster", "kv-0=127.0.0.1:8080,a=127.0.0.1:1")],
        );
        let container = Host {
            name: "f00d".into(),
            full: None,
        };
        check(
            "kv-1",
            &container,
            &[
                ("initial-cluster", "kv-0=kv-0:8080,kv-1=kv-1:8080"),
                ("peer-domain", ""),
            ],
        );
        check(
            "",
            &container,
            &[("initial-cluster", ""), ("advertise-peer", "f00d:8080")],
        );
        check("", &Host::default(), &[("advertise-peer", "kv-0:8080")]);
    }

    #[test]
    fn default_metrics_port_gives_way_to_a_member_on_this_machine() {
        for (peers, listens) in [
            ("a=127.0.0.1:8081", ""),
            ("far:8080,localhost:8081", ""),
            ("a=kv-0:8081", ""),
            ("kv-0=alias:8080,a=alias:8081", ""),
            ("kv-0,kv-1,kv-2", "*:9091"),
            ("kv-0:8080,far:8081", "*:9091"),
        ] {
            check(peers, &pod(), &[("listen-client-optional", listens)]);
        }
    }

    #[test]
    fn a_malformed_item_is_named() {
        for (list, number) in [("a=h:1,", 2), ("a=h:1,,b=h:2", 2)] {
            let error = translate(&flags(list), &Flags::default(), &pod()).unwrap_err();
            let translation = format!("--peers: item {number} of `{list}` is empty");
            assert!(error.to_string().contains(&translation), "{error}");
        }
        for bad in ["a=b", "a=:1", "h:x", "a b", "=h:1", "a=h:1:2", "a=h:0", "h:0"] {
            let error = translate(&flags(&format!("ok=h:1,{bad}")), &Flags::default(), &pod());
            let error = error.unwrap_err().to_string();
            assert!(error.contains(&format!("--peers: `{bad}`")), "{error}");
        }
    }

    #[test]
    fn one_number_is_one_port() {
        let check = |port, http_port, metrics_port, named: &[&str]| {
            let flags = StoreFlags {
                port,
                http_port,
                metrics_port,
                ..StoreFlags::default()
            };
            let error = translate(&flags, &Flags::default(), &pod())
                .unwrap_err()
                .to_string();
            assert!(named.iter().all(|name| error.contains(name)), "{error}");
        };
        check(
            Some(1),
            Some(1),
            None,
            &["--http-port", "--port", "1 is also the port"],
        );
        check(Some(9090), None, None, &["--http-port", "--port"]);
        check(Some(1), Some(2), Some(1), &["--metrics-port", "--port"]);
        check(Some(1), Some(2), Some(2), &["--metrics-port", "--http-port"]);
    }

    #[test]
    fn ports_and_directories_have_that_stores_defaults() {
        let translation = translate(&StoreFlags::default(), &Flags::default(), &pod()).unwrap();
        let of = |key: &str| {
            translation
                .defaults
                .iter()
                .find(|a| a.key == key)
                .unwrap()
                .value
                .clone()
        };
        assert_eq!(of("listen-client"), "*:8080,*:9090");
        assert_eq!(
            (of("listen-peer"), of("name")),
            ("*:8080".into(), "node-1".into())
        );
        assert_eq!(of("data-dir"), "/tmp/raft-data/node-1");
        assert_eq!(of("listen-client-optional"), "*:9091");
        assert!(translation.flags.is_empty());
        let given = StoreFlags {
            port: Some(1),
            http_port: Some(2),
            metrics_port: Some(3),
            ..StoreFlags::default()
        };
        let translation = translate(&given, &Flags::default(), &pod()).unwrap();
        let of = |key: &str| {
            translation
                .flags
                .iter()
                .find(|a| a.key == key)
                .unwrap()
                .value
                .clone()
        };
        assert_eq!(
            (of("listen-client"), of("listen-peer")),
            ("*:1,*:2,*:3".into(), "*:1".into())
        );
        assert_eq!(of("listen-client-optional"), "");
    }
}
