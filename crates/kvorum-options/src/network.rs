//! Where a member listens, and where others reach it.

use crate::{Address, Key, MemberOptions, OptionsError, require};

/// More threads than this would have no connections.
const PEER_THREADS_MAX: usize = 64;

/// The addresses of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkOptions {
    /// Addresses to listen on for clients. Each serves all services.
    pub listen_client: Vec<Address>,
    /// Additional addresses to listen on for clients. If an address is already in use, this member logs a message and
    /// starts without that address.
    pub listen_client_optional: Vec<Address>,
    /// The address to listen on for peers. If it is also in `listen_client`, that port serves both.
    pub listen_peer: Address,
    /// DNS search domain for initial members whose host name has no dot; empty for none.
    pub peer_domain: String,
    /// Number of threads for the connections to peers. With 0, they share the replica's thread. `None`: chosen by the number of cores.
    pub peer_threads: Option<usize>,
    /// URLs to advertise to clients; empty: made from `listen_client`, see [`MemberOptions::client_urls`].
    pub advertise_client: Vec<String>,
    /// The address to advertise to peers; `None`: see [`MemberOptions::peer_address`].
    pub advertise_peer: Option<Address>,
    /// Further host names that plaintext HTTP requests may have; `*` for all. With a list, all client ports check the name.
    pub host_whitelist: Vec<String>,
}

impl Default for NetworkOptions {
    fn default() -> Self {
        NetworkOptions {
            listen_client: vec![Address::new("127.0.0.1", 2379)],
            listen_client_optional: Vec::new(),
            listen_peer: Address::new("127.0.0.1", 2380),
            peer_domain: String::new(),
            peer_threads: None,
            advertise_client: Vec::new(),
            advertise_peer: None,
            host_whitelist: Vec::new(),
        }
    }
}

impl MemberOptions {
    /// Whether peers and clients are served on one port.
    pub fn shares_peer_port(&self) -> bool {
        self.network.listen_client.contains(&self.network.listen_peer)
    }

    /// The address where peers reach this member: `advertise_peer`, or else this member's address in `initial_cluster`,
    /// or else `listen_peer`.
    ///
    /// An `initial_cluster` address that differs from `listen_peer` only in the port is ignored as a typo, because this
    /// member does not listen there.
    pub fn peer_address(&self) -> Address {
        let is_mistyped = |listed: &Address| {
            let listen = &self.network.listen_peer;
            listen.port != 0 && listed.host == listen.host && listed.port != listen.port
        };
        let listed = || {
            let own = self.start.initial_cluster.iter().find(|f| f.name == self.name);
            own.map(|f| f.address.clone())
                .filter(|listed| !is_mistyped(listed))
        };
        self.network
            .advertise_peer
            .clone()
            .or_else(listed)
            .unwrap_or_else(|| self.network.listen_peer.clone())
    }

    /// The URLs for clients: `advertise_client`, or else the addresses in `listen_client` with `http://` or `https://`.
    /// A host that stands for all interfaces, like `0.0.0.0`, is replaced by the host of the peer address.
    pub fn client_urls(&self) -> Vec<String> {
        if !self.network.advertise_client.is_empty() {
            return self.network.advertise_client.clone();
        }
        let reachable = |a: &Address| match a.is_unspecified() {
            true => Address::new(self.peer_address().host, a.port),
            false => a.clone(),
        };
        let scheme = if self.tls.is_on() { "https" } else { "http" };
        self.network
            .listen_client
            .iter()
            .map(|a| format!("{scheme}://{}", reachable(a)))
            .collect()
    }

    pub(crate) fn validate_listeners(&self) -> Result<(), OptionsError> {
        let [listen_client, listen_peer, advertise_peer] =
            [Key::ListenClient, Key::ListenPeer, Key::AdvertisePeer].map(|key| self.spelling.name(key));
        let is_nowhere = self.network.listen_client.is_empty() && self.etcd.listeners.is_empty();
        require(!is_nowhere, || {
            format!("{listen_client} is empty; write host:port")
        })?;
        self.validate_plaintext()?;
        require(self.network.peer_threads <= Some(PEER_THREADS_MAX), || {
            format!("peer-threads must be at most {PEER_THREADS_MAX}")
        })?;
        for (i, address) in self.network.listen_client.iter().enumerate() {
            for earlier in &self.network.listen_client[..i] {
                require(!address.collides(earlier), || {
                    format!(
                        "{listen_client} names {earlier} and {address}, which use the same port; remove one"
                    )
                })?;
            }
            let peer = &self.network.listen_peer;
            require(address == peer || !address.collides(peer), || {
                format!(
                    "{} {address} and {listen_peer} {peer} use the same port; write the same address in both \
                     options, or choose different ports",
                    self.spelling.about(address).name(Key::ListenClient)
                )
            })?;
        }
        let is_any_secured = self.tls.is_on() || self.peer_tls.is_on();
        require(!(is_any_secured && self.shares_peer_port()), || {
            format!(
                "with TLS, {listen_peer} needs a port of its own: client and peer ports use different certificates"
            )
        })?;
        let is_proved = !self.peer_tls.is_on() || self.peer_tls.auto || self.etcd.identity.is_some();
        require(is_proved || !self.peer_tls.is_open_to_all(), || {
            "peer-cert-file needs peer-trusted-ca-file, the CA that signs the members' certificates: without \
             it, any client that reaches the peer port could act as a member"
                .into()
        })?;
        let is_self_signed = self.peer_tls.auto && self.peer_tls.cert_file.is_none();
        let has_peers = !self.is_alone() || self.start.mode.joins_through();
        require(
            !(is_self_signed && has_peers) || self.peer_tls.is_open_to_all(),
            || {
                "peer-trusted-ca-file cannot verify the self-signed certificates of peer-auto-tls, so the members would \
             refuse each other; remove it, or set peer-cert-file and peer-key-file"
                .into()
            },
        )?;
        require(!(self.start.serve_when_voter && self.shares_peer_port()), || {
            format!(
                "with serve-when-voter, {listen_peer} needs a port of its own: other members must reach this member before \
                 it serves clients"
            )
        })?;
        let peer = self.peer_address();
        require(
            !self.start.mode.joins_through() || !(peer.is_unspecified() || peer.port == 0),
            || {
                format!(
                    "the cluster cannot reach {peer}; set {advertise_peer} to an address that it can reach"
                )
            },
        )?;
        require(
            self.is_alone() || !(peer.is_unspecified() || peer.port == 0),
            || format!("peers cannot reach {peer}; set {advertise_peer} to an address that they can reach"),
        )?;
        for url in &self.network.advertise_client {
            let address = url
                .strip_prefix("http://")
                .or_else(|| url.strip_prefix("https://"))
                .and_then(|rest| rest.parse::<Address>().ok());
            let is_socket = url.strip_prefix("unix://").is_some_and(|path| !path.is_empty());
            let is_legal = |address: Address| address.port != 0 || self.etcd.identity.is_some();
            require(is_socket || address.is_some_and(is_legal), || {
                format!("advertise-client: `{url}` is not a URL like http://host:2379")
            })?;
        }
        Ok(())
    }
}
