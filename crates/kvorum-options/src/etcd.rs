//! Options for running as a drop-in replacement for etcd. Other members can leave them at their defaults.

use std::path::PathBuf;
use std::time::Duration;

use super::{Address, Key, MemberOptions, NAME_BYTES_MAX, OptionsError, check_name, require};

/// The default limit for keys with etcd's flags, in bytes. etcd limits only the request.
pub const KEY_BYTES_MAX: usize = kvorum_model::limits::KEY_BYTES_CEILING;

/// The etcd version whose API kvorum implements.
pub const ETCD_VERSION: &str = "3.6.12";

/// Minimum interval of progress notifications (etcd's limit). A shorter interval is raised to this one.
pub const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);

/// Options for running as a drop-in replacement for etcd. A member that does not replace etcd rarely sets them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdOptions {
    /// Input for computing member and cluster IDs as etcd does; `None`: use kvorum's own IDs.
    pub identity: Option<EtcdIdentity>,
    /// The etcd version that this member reports: `X.Y.Z`.
    pub version: String,
    /// Additional sockets for clients, each with the APIs that it serves. A plaintext listener with the address and the
    /// APIs of a TLS listener makes that port accept both.
    pub listeners: Vec<Listener>,
    /// Additional addresses to listen on for peers.
    pub listen_peer_also: Vec<Address>,
    /// Accepted host names in HTTP requests; empty or `*` accepts all.
    pub hosts: Vec<String>,
    /// Whether keys are served over HTTP: by etcd's JSON gateway (`/v3/...`), `/v1` and the routes of the replaced systems.
    pub gateway: bool,
    /// Pages of any origin may call the routes that etcd has, too. This is etcd's default.
    pub allows_any_origin: bool,
    /// Interval of progress notifications to watchers with `progress_notify`.
    pub watch_progress: Duration,
    /// Run a pre-vote before each election.
    pub pre_vote: bool,
    /// Maximum number of comparisons in a transaction, and of operations in each of its branches.
    pub txn_ops_max: usize,
    /// Maximum number of concurrent requests on one HTTP/2 connection. A client queues further ones without an error. So by
    /// default, only the memory for requests limits them, which refuses the excess.
    pub streams_max: u32,
    /// Interval of pings on an idle client connection; zero disables pings.
    pub ping_interval: Duration,
    /// A client connection is closed if the answer to a ping takes longer than this.
    pub ping_timeout: Duration,
    /// Requests that take longer than this are logged; zero disables the logging.
    pub slow_request: Duration,
    /// Include the durations of RPCs, by method, in the metrics.
    pub rpc_durations: bool,
    /// etcd's `--max-learners`: the maximum number of learners. Automatically promoted learners do not count.
    pub learners_max: usize,
    /// Refuse membership changes that would leave too few running members for a quorum.
    pub strict_reconfiguration: bool,
    /// Automatic compaction, set by etcd's `--auto-compaction-*` flags; `None`: use the cluster's replicated setting.
    pub compaction: Option<Compaction>,
    /// Rate limit for deleting compacted history, in records per second.
    pub removals_per_second: u64,
    /// etcd's `--force-new-cluster`: go on as a cluster of one.
    pub force_new_cluster: bool,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        EtcdOptions {
            identity: None,
            version: ETCD_VERSION.to_owned(),
            listeners: Vec::new(),
            listen_peer_also: Vec::new(),
            hosts: Vec::new(),
            gateway: true,
            allows_any_origin: false,
            watch_progress: Duration::from_secs(600),
            pre_vote: true,
            txn_ops_max: kvorum_model::limits::TXN_OPS_MAX,
            streams_max: u32::MAX,
            ping_interval: Duration::from_secs(20),
            ping_timeout: Duration::from_secs(20),
            slow_request: Duration::from_millis(300),
            rpc_durations: true,
            learners_max: 1,
            strict_reconfiguration: true,
            compaction: None,
            removals_per_second: kvorum_model::limits::REMOVALS_PER_SECOND,
            force_new_cluster: false,
        }
    }
}

/// The peer URLs from etcd's flags. As in etcd, the cluster ID and each initial member's ID are computed from these
/// URLs and the cluster token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdIdentity {
    /// `(name, peer URLs)` of each initial member. Each has at least one URL: `http://host:port` or
    /// `https://host:port`.
    pub founders: Vec<(String, Vec<String>)>,
    /// This member's configured peer addresses. If the replicated member list has addresses for this member, those are
    /// used instead.
    pub advertise_peer: Vec<Address>,
}

impl EtcdIdentity {
    /// The peer URLs of the initial member `name`; empty if no initial member has that name.
    pub fn urls(&self, name: &str) -> &[String] {
        let found = self
            .founders
            .iter()
            .find(|(initial_member, _)| initial_member == name);
        found.map_or(&[], |(_, urls)| urls)
    }
}

/// A socket for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The address.
    pub at: Endpoint,
    /// The APIs served on this socket.
    pub serves: Serves,
}

/// The address of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// A TCP port for plaintext.
    Tcp(Address),
    /// A TCP port for TLS with the options in [`MemberOptions::tls`].
    Tls(Address),
    /// A Unix socket. A file that exists at this path is replaced, as in etcd.
    Unix(PathBuf),
}

/// The APIs that a socket serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    /// All APIs.
    All,
    /// Only gRPC.
    Grpc,
    /// All APIs except gRPC.
    Http,
    /// Only `/metrics` and the health checks.
    Metrics,
}

impl Serves {
    /// All variants, in the order of their declaration.
    pub const ALL: [Serves; 4] = [Serves::All, Serves::Grpc, Serves::Http, Serves::Metrics];
}

/// Automatic compaction by the leader, as in etcd's `--auto-compaction-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compaction {
    /// No automatic compaction.
    Off,
    /// Compacts revisions that are older than this.
    Periodic(Duration),
    /// Keeps this many of the newest revisions, and compacts the rest.
    Revisions(u64),
}

/// Checks the format of the etcd version that this member reports. The format matters because clients parse it.
///
/// # Errors
/// `text` is not `X.Y.Z`, where each part has 1 to 4 digits and no leading zero.
pub fn check_version(text: &str) -> Result<(), OptionsError> {
    let parts: Vec<&str> = text.split('.').collect();
    let is_number = |part: &&str| {
        (1..=4).contains(&part.len())
            && part.bytes().all(|byte| byte.is_ascii_digit())
            && (part.len() == 1 || !part.starts_with('0'))
    };
    match parts.len() == 3 && parts.iter().all(is_number) {
        true => Ok(()),
        false => Err(OptionsError(format!(
            "compat-version: `{text}` is not an etcd version; write X.Y.Z, for example {}",
            ETCD_VERSION
        ))),
    }
}

impl EtcdOptions {
    /// The additional TCP listen addresses, each with its setting. Callers use them to find unencrypted
    /// ports, so client addresses with TLS are left out.
    pub fn addresses(&self) -> impl Iterator<Item = (Key, &Address)> {
        let clients = self.listeners.iter().filter_map(|listener| match &listener.at {
            Endpoint::Tcp(address) if listener.serves == Serves::Metrics => {
                Some((Key::ListenMetrics, address))
            }
            Endpoint::Tcp(address) => Some((Key::ListenClient, address)),
            Endpoint::Tls(_) | Endpoint::Unix(_) => None,
        });
        let peers = self
            .listen_peer_also
            .iter()
            .map(|address| (Key::ListenPeer, address));
        clients.chain(peers)
    }

    /// Checks each option, independently of the others.
    ///
    /// # Errors
    /// `version` is not `X.Y.Z`, or `txn_ops_max` or `streams_max` is 0.
    pub(crate) fn validate(&self) -> Result<(), OptionsError> {
        check_version(&self.version)?;
        let positive = [
            ("max-txn-ops", self.txn_ops_max > 0),
            ("max-concurrent-streams", self.streams_max > 0),
        ];
        match positive.iter().find(|(_, holds)| !holds) {
            Some((option, _)) => Err(OptionsError(format!("{option} must be greater than 0"))),
            None => Ok(()),
        }
    }
}

impl MemberOptions {
    /// The TCP addresses at which this member answers health checks.
    pub fn probe_addresses(&self) -> impl Iterator<Item = Address> + use<> {
        let more = self
            .etcd
            .listeners
            .iter()
            .filter_map(|listener| match &listener.at {
                Endpoint::Tcp(address) | Endpoint::Tls(address) if listener.serves != Serves::Grpc => {
                    Some(address)
                }
                _ => None,
            });
        let all: Vec<Address> = self.network.listen_client.iter().chain(more).cloned().collect();
        all.into_iter()
    }

    /// The directory of the self-signed certificate with etcd's flags. `port` is `client` or `peer`.
    pub fn auto_tls_dir(&self, port: &str) -> PathBuf {
        self.data_dir.join("fixtures").join(port)
    }

    /// Whether the peer ports are plaintext, while this member has a certificate to connect to peers that use TLS. With
    /// etcd's flags, `peer_tls` then has `client_cert_file`, but no certificate for a port.
    pub fn has_peer_tls_only_for_calls(&self) -> bool {
        self.etcd.identity.is_some() && !self.peer_tls.is_on() && self.peer_tls.client_cert_file.is_some()
    }

    /// All addresses where peers reach this member.
    pub fn peer_addresses(&self) -> Vec<Address> {
        match &self.etcd.identity {
            Some(identity) if !identity.advertise_peer.is_empty() => identity.advertise_peer.clone(),
            _ => vec![self.peer_address()],
        }
    }

    /// Checks the cluster token. With etcd's flags, any text of up to [`NAME_BYTES_MAX`] bytes without control
    /// characters is valid. Otherwise, the stricter rules of [`check_name`] apply.
    pub(crate) fn validate_token(&self) -> Result<(), OptionsError> {
        let token = &self.cluster_token;
        if self.etcd.identity.is_none() {
            return check_name("cluster-token", token);
        }
        let is_legal = token.len() <= NAME_BYTES_MAX && !token.chars().any(char::is_control);
        require(is_legal, || {
            format!("initial-cluster-token must be at most {NAME_BYTES_MAX} bytes without control characters")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_plain_numbers() {
        for good in ["3.6.12", "3.5.0", "0.0.1", "10.20.300"] {
            assert!(check_version(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "3.6",
            "v3.6.1",
            "3.6.1-rc.0",
            "3.6.x",
            "3..1",
            "3.06.1",
            "3.6.1.2",
            "3.6.99999",
        ] {
            assert!(check_version(bad).is_err(), "{bad}");
        }
    }
}
