//! Translates etcd's flags for a member's name, directories and URLs, and for the initial members of the cluster.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;

use kvorum_options::etcd::{Endpoint, EtcdIdentity, Listener, Serves};
use kvorum_options::{Address, InitialMember, MemberOptions, Spelling};

use super::flags::find;
use super::urls::{Scheme, Url, parse_cluster, parse_list};
use super::values::{ValueSource, Values};

/// Members by name, with their peer URLs.
type Members = Vec<(String, Vec<Url>)>;

/// Parses the URLs of a flag, and refuses unsupported schemes. As in etcd, an empty value means the default.
pub fn urls(values: &Values, name: &str) -> Result<Vec<Url>, String> {
    let default = find(name).map_or("", |flag| flag.default);
    let text = values
        .given(name)
        .filter(|text| !text.is_empty())
        .unwrap_or(default);
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let urls = parse_list(text).map_err(|why| format!("--{name}: {why}"))?;
    check_schemes(name, &urls)?;
    Ok(urls)
}

fn check_schemes(name: &str, urls: &[Url]) -> Result<(), String> {
    match urls.iter().find(|url| url.scheme == Scheme::Unixs) {
        Some(url) => Err(format!("--{name}: {url}: unixs:// is not yet supported")),
        None => Ok(()),
    }
}

/// Converts each peer URL to an address by calling `of`. A Unix domain socket is an error. `name` is the flag to
/// mention in error messages.
fn peer_addresses(
    name: &str,
    urls: &[Url],
    of: impl Fn(&Url) -> Result<Address, String>,
) -> Result<Vec<Address>, String> {
    let address = |url: &Url| match url.scheme {
        Scheme::Http | Scheme::Https => of(url).map_err(|why| format!("--{name}: {why}")),
        _ => Err(format!(
            "--{name}: {url}: Unix domain sockets between members are not yet supported"
        )),
    };
    urls.iter().map(address).collect()
}

/// Sets the addresses to listen on for clients and peers, and the advertised client URLs.
pub fn sockets(values: &Values, serve: &mut MemberOptions) -> Result<(), String> {
    let has_certificate = serve.tls.is_on();
    let listen = urls(values, "listen-client-urls")?;
    let http = urls(values, "listen-client-http-urls")?;
    if let Some(both) = listen.iter().find(|url| http.contains(url)) {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {both}"
        ));
    }
    let metrics = urls(values, "listen-metrics-urls")?;
    let first = if http.is_empty() {
        Serves::All
    } else {
        Serves::Grpc
    };
    serve.network.listen_client.clear();
    for (name, all, serves) in [
        ("listen-client-urls", &listen, first),
        ("listen-client-http-urls", &http, Serves::Http),
        ("listen-metrics-urls", &metrics, Serves::Metrics),
    ] {
        for url in all {
            let address = || url.bind_address().map_err(|why| format!("--{name}: {why}"));
            let at = match url.scheme {
                Scheme::Unix | Scheme::Unixs => Endpoint::Unix(url.path()),
                Scheme::Http => Endpoint::Tcp(address()?),
                Scheme::Https => Endpoint::Tls(address()?),
            };
            match (at, serves) {
                (Endpoint::Tls(address), Serves::All) => serve.network.listen_client.push(address),
                (Endpoint::Tcp(address), Serves::All) if !has_certificate => {
                    serve.network.listen_client.push(address)
                }
                (at, serves) => serve.etcd.listeners.push(Listener { at, serves }),
            }
        }
    }
    let name = "listen-peer-urls";
    let peers = urls(values, name)?;
    let mut peers = peer_addresses(name, &peers, Url::bind_address)?.into_iter();
    serve.network.listen_peer = peers.next().expect("there is a default");
    serve.etcd.listen_peer_also = peers.collect();
    serve.network.advertise_client = advertised(values, "advertise-client-urls", &listen[0])?
        .iter()
        .map(ToString::to_string)
        .collect();
    Ok(())
}

/// The URLs to advertise, from the flag `name`. If the flag has its default value (a `localhost` URL) and this member
/// listens on `0.0.0.0`, returns `listen` with the IP address from [`default_host`] instead.
fn advertised(values: &Values, name: &str, listen: &Url) -> Result<Vec<Url>, String> {
    let is_explicit = matches!(
        values.place("listen-client-urls"),
        Some(ValueSource::Flag | ValueSource::Environment)
    );
    let given = values.given(name).filter(|text| !text.is_empty());
    if name == "advertise-client-urls" && is_explicit && given.is_none() {
        return Err(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly".to_owned(),
        );
    }
    let urls = urls(values, name)?;
    let default = find(name).map_or("", |flag| flag.default);
    let is_default = given.is_none_or(|text| text == default);
    let scheme = if listen.scheme == Scheme::Https {
        "https"
    } else {
        "http"
    };
    let bound = matches!(listen.scheme, Scheme::Http | Scheme::Https)
        .then(|| listen.bind_address().ok())
        .flatten();
    if let Some(bound) = bound.filter(|bound| is_default && bound.host == "0.0.0.0")
        && let Some(host) = default_host()
    {
        let address = Address::new(host.to_string(), bound.port);
        return parse_list(&format!("{scheme}://{address}"));
    }
    for url in urls
        .iter()
        .filter(|url| matches!(url.scheme, Scheme::Http | Scheme::Https))
    {
        url.address()
            .map_err(|why| format!("--{name} \"{url}\" must be \"host:port\" ({why})"))?;
    }
    Ok(urls)
}

/// The address of the network interface with the default route.
fn default_host() -> Option<IpAddr> {
    // `connect` on a UDP socket selects the interface, but sends no packet. 192.0.2.1 is reserved for documentation
    // (RFC 5737), so only the default route leads to it.
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_loopback() && !ip.is_unspecified()).then_some(ip)
}

/// Sets the name and the directories of this member.
pub fn directories(values: &Values, serve: &mut MemberOptions, notes: &mut Vec<String>) {
    let name = match values.text("name") {
        "" => "default",
        name => name,
    };
    serve.name = name.to_owned();
    serve.data_dir = match values.given("data-dir").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => {
            notes.push(format!("'data-dir' was empty; using default {name}.etcd"));
            PathBuf::from(format!("{name}.etcd"))
        }
    };
    serve.storage.log_dir = values
        .given("wal-dir")
        .filter(|path| !path.is_empty())
        .map(PathBuf::from);
}

/// Sets the cluster that this member starts or joins. Returns whether it joins.
pub fn membership(values: &Values, serve: &mut MemberOptions, has_data: bool) -> Result<bool, String> {
    let name = &serve.name.clone();
    serve.cluster_token = values.text("initial-cluster-token").to_owned();
    let listen = urls(values, "listen-peer-urls")?;
    let own = advertised(values, "initial-advertise-peer-urls", &listen[0])?;
    let mut own_addresses = peer_addresses("initial-advertise-peer-urls", &own, Url::address)?;
    let joins = match values.text("initial-cluster-state") {
        "new" | "" => false,
        "existing" => true,
        other => return Err(format!("unexpected clusterState {other:?}")),
    };
    let alone = || vec![(name.to_owned(), own.clone())];
    let cluster = match values.given("initial-cluster").filter(|text| !text.is_empty()) {
        None => alone(),
        Some(text) => match (read_cluster(text, name), has_data) {
            // A member with data does not need `--initial-cluster`, so an invalid value is ignored.
            (Ok(cluster), true) if !is_reachable(&cluster, &own) => alone(),
            (Ok(cluster), _) => cluster,
            (Err(_), true) => alone(),
            (Err(why), false) => return Err(why),
        },
    };
    if !has_data {
        check_duplicates(&cluster)?;
        if joins && cluster.len() < 2 {
            return Err(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given \
                 URLs: --initial-cluster names no other member"
                    .to_owned(),
            );
        }
        if !joins {
            check_own_urls(&cluster, name, &own)?;
        }
    }
    if joins {
        // As in etcd, the cluster recognizes a joining member by its entry in the list, whatever it advertises.
        own_addresses = peer_addresses("initial-cluster", listed_urls(&cluster, name), Url::address)?;
    }
    serve.start.initial_cluster = cluster
        .iter()
        .map(|(name, urls)| {
            let addresses = peer_addresses("initial-cluster", &urls[..1], Url::address)?;
            Ok(InitialMember {
                name: name.clone(),
                address: addresses[0].clone(),
            })
        })
        .collect::<Result<_, String>>()?;
    serve.network.advertise_peer = own_addresses.first().cloned();
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect();
    serve.spelling = Spelling::Etcd;
    serve.etcd.identity = Some(EtcdIdentity {
        founders: cluster
            .iter()
            .map(|(name, urls)| (name.clone(), texts(urls)))
            .collect(),
        advertise_peer: own_addresses,
    });
    // A member with data joins too, if its cluster has removed it and added it again.
    Ok(joins && cluster.len() > 1)
}

fn read_cluster(text: &str, name: &str) -> Result<Members, String> {
    let cluster = parse_cluster(text).map_err(|why| format!("error setting up initial cluster: {why}"))?;
    for (_, urls) in &cluster {
        check_schemes("initial-cluster", urls)?;
    }
    match cluster.iter().any(|(known, _)| known == name) {
        true => Ok(cluster),
        false => Err(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        )),
    }
}

/// Whether members could reach each other at these URLs.
fn is_reachable(cluster: &Members, own: &[Url]) -> bool {
    let mut firsts = cluster.iter().map(|(_, urls)| &urls[..1]).chain([&own[..1]]);
    check_duplicates(cluster).is_ok()
        && firsts.all(|url| {
            peer_addresses("initial-cluster", url, Url::address)
                .is_ok_and(|found| found[0].port != 0 && !found[0].is_unspecified())
        })
}

fn check_duplicates(cluster: &Members) -> Result<(), String> {
    let all: Vec<String> = cluster
        .iter()
        .flat_map(|(_, urls)| urls)
        .map(ToString::to_string)
        .collect();
    let mut unique = all.clone();
    unique.sort();
    unique.dedup();
    match unique.len() == all.len() {
        true => Ok(()),
        false => Err(format!("initial cluster {} has duplicate url", shown(cluster))),
    }
}

fn listed_urls<'a>(cluster: &'a Members, name: &str) -> &'a [Url] {
    let entry = cluster.iter().find(|(known, _)| known == name);
    &entry.expect("the list was checked for this name").1
}

/// Checks that this member advertises the same peer URLs that `--initial-cluster` lists for it.
fn check_own_urls(cluster: &Members, name: &str, own: &[Url]) -> Result<(), String> {
    let listed = listed_urls(cluster, name);
    if listed == own || is_same_place(listed, own) {
        return Ok(());
    }
    let without = |all: &[Url], others: &[Url]| -> Vec<String> {
        let missing = all.iter().filter(|url| !others.contains(url));
        missing.map(ToString::to_string).collect()
    };
    let only_listed = without(listed, own);
    if only_listed.is_empty() {
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            without(own, listed).join(","),
            shown(&vec![(name.to_owned(), own.to_vec())])
        ));
    }
    let own: Vec<String> = own.iter().map(ToString::to_string).collect();
    Err(format!(
        "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
        only_listed
            .iter()
            .map(|url| format!("{name}={url}"))
            .collect::<Vec<_>>()
            .join(","),
        own.join(",")
    ))
}

/// True if both lists resolve to the same addresses: one may have a host name where the other has its IP address.
fn is_same_place(one: &[Url], other: &[Url]) -> bool {
    let resolved = |urls: &[Url]| -> Option<Vec<(Scheme, Vec<std::net::SocketAddr>)>> {
        let mut all = Vec::new();
        for url in urls {
            let address = url.address().ok()?;
            let mut found: Vec<_> = (address.host.as_str(), address.port)
                .to_socket_addrs()
                .ok()?
                .collect();
            found.sort();
            all.push((url.scheme, found));
        }
        all.sort();
        Some(all)
    };
    one.len() == other.len() && resolved(one).is_some_and(|one| Some(one) == resolved(other))
}

fn shown(cluster: &Members) -> String {
    let mut all: Vec<String> = cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    all.sort();
    all.join(",")
}
