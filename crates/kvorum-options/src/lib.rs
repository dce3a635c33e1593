//! The options of a member, as one tree of plain data. This crate does not read the command line, the environment or files.
//!
//! `kvorum-settings` merges defaults, a file, the environment and flags into one [`MemberOptions`], and reports the source of
//! an invalid value. Consistency checks are in [`MemberOptions::validate`], so a program that embeds kvorum gets the
//! same errors as the command line.
//!
//! A new option is a field of [`MemberOptions`], or of a group that is `#[non_exhaustive]`. Other programs construct the
//! remaining groups field by field.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

mod address;
mod audit;
mod auth_token;
pub mod backup;
pub mod etcd;
pub mod formation;
pub mod join_token;
mod memory;
pub mod pace;
mod plaintext;
pub mod standby;
pub mod wording;

use kvorum_model::limits::KEY_BYTES_CEILING;

pub use self::address::{Address, EVERY_INTERFACE};
pub use self::audit::{AuditOptions, OnAuditFailure};
pub use self::auth_token::{AuthToken, JwtOptions, SignMethod};
pub use self::memory::{MEMORY_BUDGET, MemoryParts};

pub use kvorum_model::SkipEntry;

use self::backup::BackupOptions;
use self::etcd::EtcdOptions;
use self::formation::FormationOptions;
use self::join_token::JoinToken;
use self::standby::StandbyOptions;

/// Bytes by which a gRPC message may exceed the largest request. Larger messages are refused before they are read
/// (etcd's `grpcOverheadBytes`).
pub const WIRE_OVERHEAD_BYTES: usize = 512 * 1024;
/// bcrypt's lowest cost. The cost is the binary logarithm of the number of rounds.
pub const BCRYPT_COST_MIN: u32 = 4;
/// bcrypt's highest cost.
pub const BCRYPT_COST_MAX: u32 = 31;
/// etcd's default cost of bcrypt.
pub const BCRYPT_COST: u32 = 10;
/// Maximum length of a member name and of a cluster token, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum number of initial members of a cluster.
pub const INITIAL_MEMBERS_MAX: usize = 31;
/// Base of the default request timeout. As in etcd, two election timeouts are added.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Lower limit of the option `election-timeout`. With a shorter timeout, scheduling delays alone would cause elections.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// Upper limit of the option `election-timeout`, as in etcd.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// The election timeout must be at least this many heartbeat intervals (rule TM1 in `docs/raft.md`).
pub const HEARTBEATS_PER_ELECTION_MIN: u32 = 5;
/// The entry of `cors` that stands for all origins on the browser's own machine, with any port.
pub const LOOPBACK_ORIGINS: &str = "loopback";

/// The error message for an invalid option. One line with the reason and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OptionsError(pub String);

/// The limit on the store's size (on `dbSize`, in etcd's terms).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Maximum size of the store, in bytes; 0: no limit.
    pub bytes: usize,
    /// If true, exceeding the limit raises an alarm, and all members refuse writes until the alarm is disarmed, as in
    /// etcd. If false, only this member refuses writes, and only while its store is too large.
    pub alarm_stays: bool,
}

/// An initial member: its name and its peer address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's name. The member's ID is computed from its name and the cluster token.
    pub name: String,
    /// The member's peer address.
    pub address: Address,
}

impl fmt::Display for InitialMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.address)
    }
}

impl FromStr for InitialMember {
    type Err = OptionsError;

    fn from_str(text: &str) -> Result<Self, OptionsError> {
        let (name, address) = text
            .split_once('=')
            .ok_or_else(|| OptionsError(format!("`{text}` is not a member; write name=host:port")))?;
        check_name("a member name", name.trim())?;
        Ok(InitialMember {
            name: name.trim().to_owned(),
            address: address.trim().parse()?,
        })
    }
}

/// Where log lines are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appends to this file.
    File(PathBuf),
}

impl fmt::Display for LogOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogOutput::Stderr => f.write_str("stderr"),
            LogOutput::Stdout => f.write_str("stdout"),
            LogOutput::File(path) => path.display().fmt(f),
        }
    }
}

impl FromStr for LogOutput {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(path.into()),
        })
    }
}

/// Options of the APIs of other key-value stores that kvorum replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompatOptions {
    /// Allowed CORS origins for `/kv`, `/raft/info`, `/status`, `/v1` and etcd's JSON gateway; `*` allows all, and
    /// [`LOOPBACK_ORIGINS`] the local ones. Web pages served by a member of this cluster are always allowed.
    pub cors: Vec<String>,
    /// Accept join requests without a token (`/register-follower`, `kvorum.v1.Kvorum/Join`).
    pub open_join: bool,
    /// Answer `/health` with 503 if there is no leader, an alarm is active, or a linearizable read fails, as etcd does.
    /// Without this option, the answer is 200 as long as a local read works.
    pub health_as_etcd: bool,
    /// Answer requests for unknown paths and methods in plain text, as "dist-kv-store" does. Without this option, the
    /// answer is JSON.
    pub errors_as_text: bool,
    /// Maximum length of a key in requests to `/key`, in bytes. Other routes and APIs do not have this limit.
    pub key_bytes_max: usize,
    /// Maximum length of a value in requests to `/key`, in bytes.
    pub value_bytes_max: usize,
    /// Number of stored keys at which the `/key` route refuses to create more. Keys created through any API count.
    pub keys_max: usize,
}

impl Default for CompatOptions {
    fn default() -> Self {
        CompatOptions {
            cors: Vec::new(),
            open_join: false,
            health_as_etcd: false,
            errors_as_text: false,
            key_bytes_max: 100,
            value_bytes_max: 200,
            keys_max: 1000,
        }
    }
}

/// Options for logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthOptions {
    /// A token of [`AuthToken::Simple`] expires this long after its last use.
    pub token_ttl: Duration,
    /// The cost of hashing a password, as the binary logarithm of bcrypt's number of rounds: [`BCRYPT_COST_MIN`] to
    /// [`BCRYPT_COST_MAX`].
    pub bcrypt_cost: u32,
}

impl Default for AuthOptions {
    fn default() -> Self {
        AuthOptions {
            token_ttl: Duration::from_secs(300),
            bcrypt_cost: BCRYPT_COST,
        }
    }
}

/// All options of a member. [`MemberOptions::default`] is a one-member cluster on loopback.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberOptions {
    /// This member's name. The ID of an initial member is computed from its name and the cluster token.
    pub name: String,
    /// The data directory; created with mode 0700 if it is missing.
    pub data_dir: PathBuf,
    /// The directory of the Raft log; `None`: `<data_dir>/log`. The Raft vote is stored both here and in `data_dir`.
    pub log_dir: Option<PathBuf>,
    /// The directory of the store; `None`: `<data_dir>/store`.
    pub store_dir: Option<PathBuf>,
    /// Distinguishes two clusters that use the same member names.
    pub cluster_token: String,
    /// The members to create the cluster with, including this member; empty for a one-member cluster. After a restart,
    /// this list only supplies peer addresses until the replicated member list is available.
    pub initial_cluster: Vec<InitialMember>,
    /// Addresses of initial members that were configured without a name. Each is asked for its name before the cluster
    /// is created.
    pub unnamed_founders: Vec<Address>,
    /// Whether this member may create a cluster if its data directory is empty.
    pub bootstrap: bool,
    /// Client addresses of an existing cluster. With an empty data directory, this member joins that cluster instead of
    /// creating one.
    pub join_through: Vec<Address>,
    /// The join token for `join_through`.
    pub join_token: Option<JoinToken>,
    /// A file with the join token, instead of `join_token`.
    pub join_token_file: Option<PathBuf>,
    /// Time limit for joining a cluster.
    pub join_timeout: Duration,
    /// Serve clients only once this member is a voter.
    pub serve_when_voter: bool,
    /// Minimum delay before this member starts. The actual delay is random, up to twice this value.
    pub start_delay: Duration,
    /// Whether this member was added with `kvorum member add` or `kvorum member replace`. With an empty data directory,
    /// such a member gets its ID from the peers in `initial_cluster` instead of creating a cluster.
    pub join: bool,
    /// etcd's `--force-new-cluster`; `None` for a member without etcd's flags.
    pub force_new_cluster: Option<bool>,
    /// Addresses to listen on for clients. Each serves all services.
    pub listen_client: Vec<Address>,
    /// Additional addresses to listen on for clients. If an address is already in use, this member logs a message and
    /// starts without that address.
    pub listen_client_optional: Vec<Address>,
    /// The address to listen on for peers. If it is also in `listen_client`, that port serves both.
    pub listen_peer: Address,
    /// DNS search domain for initial members whose host name has no dot; empty for none.
    pub peer_domain: String,
    /// URLs to advertise to clients; empty: made from `listen_client`, see [`MemberOptions::client_urls`].
    pub advertise_client: Vec<String>,
    /// The address to advertise to peers; `None`: see [`MemberOptions::peer_address`].
    pub advertise_peer: Option<Address>,
    /// TLS for clients: the server's certificate, and the requirements for client certificates. Without a server
    /// certificate, clients use plaintext.
    pub tls: kvorum_tls::ServerOptions,
    /// TLS between members. Without a certificate, members use plaintext.
    pub peer_tls: kvorum_tls::PeerOptions,
    /// A member without certificates may listen on addresses that other machines can reach.
    pub allow_plaintext: bool,
    /// Client ports without a certificate may be reached from other machines.
    pub allow_plaintext_clients: bool,
    /// A peer port without a certificate may be reached from other machines.
    pub allow_plaintext_peers: bool,
    /// Ports with a certificate also accept plaintext, and connections to other members fall back to it.
    pub migrate_to_tls: bool,
    /// Further host names that plaintext HTTP requests may have; `*` for all. With a list, all client ports check the name.
    pub host_whitelist: Vec<String>,
    /// Minimum election timeout T. The actual timeouts are random, from [T, 2T).
    pub election_timeout: Duration,
    /// Heartbeat interval of a leader, at most a fifth of the election timeout.
    pub heartbeat_interval: Duration,
    /// How long a leader waits for answers from a majority before it steps down; zero: two election timeouts. A nonzero
    /// value is a minimum: at startup, the member picks a random time of up to twice this value.
    pub check_quorum: Duration,
    /// Timeout of each attempt to open the peer connection for votes and heartbeats. Zero: four seconds.
    pub vote_timeout: Duration,
    /// If a peer does not respond for this long, the connection for log entries is reopened. Zero: no timeout.
    pub append_timeout: Duration,
    /// Maximum number of log entries in one message to a peer.
    pub append_entries_max: usize,
    /// Serve linearizable reads from a leader lease: the leader does not ask a majority for confirmation first (rule
    /// RD6 in `docs/raft.md`).
    pub lease_reads: bool,
    /// After two election timeouts without a leader, refuse calls so that gRPC clients repeat them on another member.
    pub step_aside: bool,
    /// Refuse those calls without letting them wait for a leader first. If no member has a leader, they then fail at once.
    pub step_aside_at_once: bool,
    /// The limit on the store's size.
    pub quota: Quota,
    /// How long automatic compaction keeps old revisions; zero: forever. Used only when a cluster is created.
    pub history: Duration,
    /// Time limit of a request, unless the caller sets a shorter one. Zero: etcd's default, see
    /// [`MemberOptions::request_limit`].
    pub request_timeout: Duration,
    /// How long this member waits before creating a cluster in an empty data directory. If a peer from an existing
    /// cluster connects during the wait, this member joins that cluster instead. Zero: no wait.
    pub listen_before_founding: Duration,
    /// How long a stopping member still accepts requests while `/readyz` answers 503.
    pub stop_delay: Duration,
    /// Time limit of a graceful stop, which transfers leadership and drains connections.
    pub drain_timeout: Duration,
    /// Maximum size of an encoded request, in bytes.
    pub request_bytes_max: usize,
    /// Maximum length of a key, in bytes. Used only when a cluster is created.
    pub key_bytes_max: usize,
    /// Maximum number of requests that wait for the replica. Applies separately to writes, linearizable reads, lease
    /// renewals and admin requests.
    pub requests_max: usize,
    /// Limit on the writes that are not in the log yet, in bytes; see [`MemberOptions::write_limit`].
    pub write_bytes_max: usize,
    /// Maximum number of open client connections.
    pub connections_max: usize,
    /// Limit on the total memory of all large responses to non-streaming reads, in bytes.
    pub range_bytes_max: usize,
    /// Limit on the recent events that are kept in memory for watchers, in bytes.
    pub watch_ring_bytes: usize,
    /// Limit on the unsent events of one watch stream, in bytes. Further events are not buffered: the stream's watchers
    /// read them from the store later.
    pub watch_stream_bytes_max: usize,
    /// Total memory for caches and buffers, in bytes. Determines the sizes in [`MemberOptions::memory_parts`], and the
    /// defaults that `kvorum-settings` computes for options such as `cache_bytes`.
    pub memory_budget: usize,
    /// Size of the store's memtable, in bytes. A full memtable is flushed.
    pub memtable_bytes: usize,
    /// Size of the store's block cache, in bytes.
    pub cache_bytes: usize,
    /// Limit on the log entries that the store has not flushed yet, in bytes. A restart replays at most this much.
    pub log_bytes_max: usize,
    /// Log entries to skip instead of applying, to recover from an entry that crashes the member. Every member must
    /// skip the same entries.
    pub skip_entries: Vec<SkipEntry>,
    /// Options of the APIs of other key-value stores that kvorum replaces.
    pub surfaces: CompatOptions,
    /// Options of a member that replaces an etcd server.
    pub etcd: EtcdOptions,
    /// Options for logins.
    pub auth: AuthOptions,
    /// The kind of token issued at login.
    pub auth_token: AuthToken,
    /// The audit log.
    pub audit: AuditOptions,
    /// How the cluster forms, and who leads it.
    pub formation: FormationOptions,
    /// The continuous backup, and the scrub.
    pub backup: BackupOptions,
    /// The running etcd or the other site that the cluster copies, if it is a standby.
    pub standby: StandbyOptions,
}

impl Default for MemberOptions {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        MemberOptions {
            name: "node-1".to_owned(),
            data_dir: PathBuf::from("data"),
            log_dir: None,
            store_dir: None,
            cluster_token: "kvorum".to_owned(),
            initial_cluster: Vec::new(),
            unnamed_founders: Vec::new(),
            bootstrap: true,
            join_through: Vec::new(),
            join_token: None,
            join_token_file: None,
            join_timeout: Duration::from_secs(20),
            serve_when_voter: false,
            start_delay: Duration::ZERO,
            join: false,
            force_new_cluster: None,
            listen_client: vec![Address::new("127.0.0.1", 2379)],
            listen_client_optional: Vec::new(),
            listen_peer: Address::new("127.0.0.1", 2380),
            peer_domain: String::new(),
            advertise_client: Vec::new(),
            advertise_peer: None,
            tls: kvorum_tls::ServerOptions::default(),
            peer_tls: kvorum_tls::PeerOptions::default(),
            allow_plaintext: false,
            allow_plaintext_clients: false,
            allow_plaintext_peers: false,
            migrate_to_tls: false,
            host_whitelist: Vec::new(),
            election_timeout: Duration::from_millis(750),
            heartbeat_interval: Duration::from_millis(100),
            check_quorum: Duration::ZERO,
            vote_timeout: Duration::ZERO,
            append_timeout: Duration::ZERO,
            append_entries_max: 10_000,
            lease_reads: false,
            step_aside: true,
            step_aside_at_once: false,
            quota: Quota::default(),
            history: Duration::from_secs(3600),
            request_timeout: Duration::ZERO,
            listen_before_founding: Duration::ZERO,
            stop_delay: Duration::ZERO,
            drain_timeout: Duration::from_secs(10),
            request_bytes_max: kvorum_model::limits::REQUEST_BYTES_MAX,
            key_bytes_max: kvorum_model::limits::KEY_BYTES_MAX,
            requests_max: 65_536,
            write_bytes_max: 256 * MIB,
            connections_max: 16_384,
            range_bytes_max: 512 * MIB,
            watch_ring_bytes: 4 * MIB,
            watch_stream_bytes_max: MIB,
            memory_budget: MEMORY_BUDGET,
            memtable_bytes: 16 * MIB,
            cache_bytes: 32 * MIB,
            log_bytes_max: 256 * MIB,
            skip_entries: Vec::new(),
            surfaces: CompatOptions::default(),
            etcd: EtcdOptions::default(),
            auth: AuthOptions::default(),
            auth_token: AuthToken::default(),
            audit: AuditOptions::default(),
            formation: FormationOptions::default(),
            backup: BackupOptions::default(),
            standby: StandbyOptions::default(),
        }
    }
}

impl MemberOptions {
    /// The initial members, including this one: `initial_cluster`, or this member alone.
    pub fn initial_members(&self) -> Vec<InitialMember> {
        match self.initial_cluster.is_empty() {
            true => vec![InitialMember {
                name: self.name.clone(),
                address: self.peer_address(),
            }],
            false => self.initial_cluster.clone(),
        }
    }

    /// The addresses of an initial member, in the order in which to try them.
    pub fn initial_member_addresses(&self, initial_member: &InitialMember) -> Vec<String> {
        let Address { host, port } = &initial_member.address;
        let mut addresses = vec![initial_member.address.to_string()];
        if let Some(identity) = &self.etcd.identity {
            let urls = identity.urls(&initial_member.name).iter();
            let others = urls.filter_map(|url| {
                let bare = url.strip_prefix("http://");
                bare.or_else(|| url.strip_prefix("https://"))
            });
            addresses.extend(
                others
                    .filter(|other| *other != addresses[0])
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            );
        }
        let is_bare = !host.contains(['.', ':']) && !host.eq_ignore_ascii_case("localhost");
        if is_bare && !self.peer_domain.is_empty() {
            addresses.push(Address::new(format!("{host}.{}", self.peer_domain), *port).to_string());
        }
        addresses
    }

    /// Time limit of a request: `request_timeout`, or else five seconds plus two election timeouts.
    pub fn request_limit(&self) -> Duration {
        match self.request_timeout {
            Duration::ZERO => REQUEST_TIMEOUT + 2 * self.election_timeout,
            configured => configured,
        }
    }

    /// Limit on the writes that are not in the log yet, in bytes: `write_bytes_max`, raised if necessary to fit two
    /// writes of the maximum size.
    pub fn write_limit(&self) -> usize {
        let largest = self.request_bytes_max.saturating_add(WIRE_OVERHEAD_BYTES);
        self.write_bytes_max.max(largest.saturating_mul(2))
    }

    /// Whether peers and clients are served on one port.
    pub fn shares_peer_port(&self) -> bool {
        self.listen_client.contains(&self.listen_peer)
    }

    /// The address where peers reach this member: `advertise_peer`, or else this member's address in `initial_cluster`,
    /// or else `listen_peer`.
    ///
    /// An `initial_cluster` address that differs from `listen_peer` only in the port is ignored as a typo, because this
    /// member does not listen there.
    pub fn peer_address(&self) -> Address {
        let is_mistyped = |listed: &Address| {
            let listen = &self.listen_peer;
            listen.port != 0 && listed.host == listen.host && listed.port != listen.port
        };
        let listed = || {
            let own = self.initial_cluster.iter().find(|f| f.name == self.name);
            own.map(|f| f.address.clone())
                .filter(|listed| !is_mistyped(listed))
        };
        self.advertise_peer
            .clone()
            .or_else(listed)
            .unwrap_or_else(|| self.listen_peer.clone())
    }

    /// The URLs for clients: `advertise_client`, or else the addresses in `listen_client` with `http://` or `https://`.
    /// A host that stands for all interfaces, like `0.0.0.0`, is replaced by the host of the peer address.
    pub fn client_urls(&self) -> Vec<String> {
        if !self.advertise_client.is_empty() {
            return self.advertise_client.clone();
        }
        let reachable = |a: &Address| match a.is_unspecified() {
            true => Address::new(self.peer_address().host, a.port),
            false => a.clone(),
        };
        let scheme = if self.tls.is_on() { "https" } else { "http" };
        self.listen_client
            .iter()
            .map(|a| format!("{scheme}://{}", reachable(a)))
            .collect()
    }

    /// Checks that the options are valid and consistent.
    ///
    /// # Errors
    /// Fails if an option is invalid or conflicts with another. The error describes the first such option and how to
    /// fix it, in one line.
    pub fn validate(&self) -> Result<(), OptionsError> {
        self.validate_member()?;
        self.backup.validate()?;
        self.roster()?;
        self.standby.validate(&self.client_urls())
    }

    fn validate_member(&self) -> Result<(), OptionsError> {
        check_name("name", &self.name)?;
        self.validate_token()?;
        self.etcd.validate()?;
        self.validate_cluster()?;
        self.tls.validate().map_err(OptionsError)?;
        if !self.has_peer_tls_only_for_calls() {
            self.peer_tls.validate().map_err(OptionsError)?;
        }
        self.validate_listeners()?;
        self.validate_timing()?;
        require(!self.auth.token_ttl.is_zero(), || {
            "auth-token-ttl must be greater than 0, for example 5m".to_owned()
        })?;
        if let AuthToken::Jwt(jwt) = &self.auth_token {
            jwt.validate()?;
        }
        let costs = BCRYPT_COST_MIN..=BCRYPT_COST_MAX;
        require(costs.contains(&self.auth.bcrypt_cost), || {
            format!("bcrypt-cost must be a number from {BCRYPT_COST_MIN} to {BCRYPT_COST_MAX}")
        })?;
        for origin in &self.surfaces.cors {
            let is_url = origin.contains("://") && origin.bytes().all(|b| b.is_ascii_graphic());
            let legal = is_url || origin == "*" || origin == LOOPBACK_ORIGINS;
            require(legal, || {
                format!("cors: `{origin}` is not an origin; write http://host:port, or * for all")
            })?;
        }
        let positive = [
            ("request-bytes-max", self.request_bytes_max),
            ("key-bytes-max", self.key_bytes_max),
            ("requests-max", self.requests_max),
            ("write-bytes-max", self.write_bytes_max),
            ("append-entries-max", self.append_entries_max),
            ("connections-max", self.connections_max),
            ("range-bytes-max", self.range_bytes_max),
            ("watch-ring-bytes", self.watch_ring_bytes),
            ("watch-stream-bytes-max", self.watch_stream_bytes_max),
            ("audit-files-max", self.audit.files_max),
        ];
        for (option, value) in positive {
            require(value > 0, || format!("{option} must be greater than 0"))?;
        }
        require(self.key_bytes_max <= KEY_BYTES_CEILING, || {
            format!("key-bytes-max must be at most {KEY_BYTES_CEILING}")
        })?;
        require(self.memtable_bytes >= 16 * 1024, || {
            "memtable-bytes must be at least 16KiB".into()
        })?;
        require(self.log_bytes_max >= 2 * self.memtable_bytes, || {
            "log-bytes-max must be at least twice memtable-bytes: raise it, or lower memtable-bytes".into()
        })
    }

    fn validate_cluster(&self) -> Result<(), OptionsError> {
        let cluster = &self.initial_cluster;
        require(cluster.len() <= INITIAL_MEMBERS_MAX, || {
            format!(
                "initial-cluster names {} members; the limit is {INITIAL_MEMBERS_MAX}",
                cluster.len()
            )
        })?;
        for (i, initial_member) in cluster.iter().enumerate() {
            for other in &cluster[..i] {
                require(other.name != initial_member.name, || {
                    format!(
                        "initial-cluster names `{}` twice; give each member its own name",
                        initial_member.name
                    )
                })?;
                require(other.address != initial_member.address, || {
                    format!(
                        "initial-cluster has the address {} for two members; give each member its own address",
                        initial_member.address
                    )
                })?;
            }
            require(
                self.is_alone()
                    || initial_member.address.port != 0 && !initial_member.address.is_unspecified(),
                || {
                    format!(
                        "initial-cluster: peers cannot reach {}; write an address that they can reach",
                        initial_member.address
                    )
                },
            )?;
        }
        require(
            cluster.is_empty() || cluster.iter().any(|f| f.name == self.name),
            || {
                let names: Vec<&str> = cluster.iter().map(|f| f.name.as_str()).collect();
                format!(
                    "name `{}` is not in initial-cluster ({}); set name to one of these",
                    self.name,
                    names.join(", ")
                )
            },
        )?;
        let tokens = [self.join_token.is_some(), self.join_token_file.is_some()];
        require(tokens != [true; 2], || {
            "join-token and join-token-file exclude each other: set only one".into()
        })?;
        require(tokens == [false; 2] || !self.join_through.is_empty(), || {
            "join-token needs join-through, the client address of a member".into()
        })?;
        require(!self.join || cluster.len() > 1, || {
            "join needs initial-cluster to list this member and at least one other".into()
        })
    }

    /// Whether this member starts as a one-member cluster. Such a member may advertise a peer address like `0.0.0.0`,
    /// because members that join later get the real address from their own `--initial-cluster`.
    fn is_alone(&self) -> bool {
        self.initial_cluster.len() <= 1 && !self.join
    }

    fn validate_listeners(&self) -> Result<(), OptionsError> {
        let is_nowhere = self.listen_client.is_empty() && self.etcd.listeners.is_empty();
        require(!is_nowhere, || "listen-client is empty; write host:port".into())?;
        self.validate_plaintext()?;
        for (i, address) in self.listen_client.iter().enumerate() {
            for earlier in &self.listen_client[..i] {
                require(!address.collides(earlier), || {
                    format!(
                        "listen-client names {earlier} and {address}, which use the same port; remove one"
                    )
                })?;
            }
            let peer = &self.listen_peer;
            require(address == peer || !address.collides(peer), || {
                format!(
                    "listen-client {address} and listen-peer {peer} use the same port; write the same address in both \
                     options, or choose different ports"
                )
            })?;
        }
        let is_any_secured = self.tls.is_on() || self.peer_tls.is_on();
        require(!(is_any_secured && self.shares_peer_port()), || {
            "with TLS, listen-peer needs a port of its own: client and peer ports use different certificates"
                .into()
        })?;
        let is_proved = !self.peer_tls.is_on() || self.peer_tls.auto || self.etcd.identity.is_some();
        require(is_proved || !self.peer_tls.is_open_to_all(), || {
            "peer-cert-file needs peer-trusted-ca-file, the CA that signs the members' certificates: without \
             it, any client that reaches the peer port could act as a member"
                .into()
        })?;
        let is_self_signed = self.peer_tls.auto && self.peer_tls.cert_file.is_none();
        let has_peers = !self.is_alone() || !self.join_through.is_empty();
        require(
            !(is_self_signed && has_peers) || self.peer_tls.is_open_to_all(),
            || {
                "peer-trusted-ca-file cannot verify the self-signed certificates of peer-auto-tls, so the members would \
             refuse each other; remove it, or set peer-cert-file and peer-key-file"
                .into()
            },
        )?;
        require(!(self.serve_when_voter && self.shares_peer_port()), || {
            "with serve-when-voter, listen-peer needs a port of its own: other members must reach this member before \
             it serves clients"
                .into()
        })?;
        let peer = self.peer_address();
        require(
            self.join_through.is_empty() || !(peer.is_unspecified() || peer.port == 0),
            || format!("the cluster cannot reach {peer}; set advertise-peer to an address that it can reach"),
        )?;
        require(
            self.is_alone() || !(peer.is_unspecified() || peer.port == 0),
            || format!("peers cannot reach {peer}; set advertise-peer to an address that they can reach"),
        )?;
        for url in &self.advertise_client {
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

    fn validate_timing(&self) -> Result<(), OptionsError> {
        let election = self.election_timeout;
        require(
            (ELECTION_TIMEOUT_MIN..=ELECTION_TIMEOUT_MAX).contains(&election),
            || {
                format!(
                    "election-timeout must lie between {ELECTION_TIMEOUT_MIN:?} and {ELECTION_TIMEOUT_MAX:?}; \
                 it is {election:?}"
                )
            },
        )?;
        let heartbeat = self.heartbeat_interval;
        require(
            !heartbeat.is_zero() && heartbeat * HEARTBEATS_PER_ELECTION_MIN <= election,
            || {
                format!(
                    "heartbeat-interval must be greater than 0 and at most a fifth of election-timeout \
                 (so at most {:?}); it is {heartbeat:?}",
                    election / HEARTBEATS_PER_ELECTION_MIN
                )
            },
        )?;
        let check_quorum = self.check_quorum;
        require(check_quorum.is_zero() || check_quorum >= 2 * heartbeat, || {
            format!(
                "check-quorum must be at least two heartbeat-intervals ({:?}); it is {check_quorum:?}",
                2 * heartbeat
            )
        })
    }
}

/// Checks that a member name is usable in a `name=host:port,...` list and on one line of the `identity` file.
pub fn check_name(option: &str, name: &str) -> Result<(), OptionsError> {
    let is_legal = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.trim() == name
        && !name.contains(|c: char| c.is_control() || matches!(c, ',' | '='));
    require(is_legal, || {
        format!(
            "{option} `{}` must have 1 to {NAME_BYTES_MAX} bytes, and must not contain commas, `=`, control \
             characters, or leading or trailing spaces",
            name.escape_debug()
        )
    })
}

pub(crate) fn require(holds: bool, message: impl FnOnce() -> String) -> Result<(), OptionsError> {
    if holds {
        Ok(())
    } else {
        Err(OptionsError(message()))
    }
}

/// Fails with the name of the first option that is given.
fn refuse_first(given: &[(&str, bool)], why: &str) -> Result<(), OptionsError> {
    let mut given = given.iter();
    given.try_for_each(|(option, is_given)| require(!is_given, || format!("{option} {why}")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
