//! All flags of etcd 3.6, and how kvorum handles each.
//!
//! The table [`FLAGS`] defines the flags, the variables, the keys of the configuration file, and the help. Most flags
//! that kvorum does not support are accepted with a warning. The flags for discovery are refused: without discovery,
//! the member would start a cluster of its own.

use Group::{Auth, Clustering, Experimental, Kvorum, Logging, Member, Profiling, Security, Tracing, Unsafe};
use Kind::{Bool, Duration, Int, Text, Texts, Uint, Urls};
use Support::{Effect, Gate, Ignored, Ours, Refused, Renamed};

/// A group of flags in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Profiling,
    Logging,
    Tracing,
    Experimental,
    Unsafe,
    Kvorum,
}

impl Group {
    /// The groups with their titles, in etcd's order.
    pub const ALL: [(Group, &'static str); 10] = [
        (Member, "Member"),
        (Clustering, "Clustering"),
        (Security, "Security"),
        (Auth, "Auth"),
        (Profiling, "Profiling and Monitoring"),
        (Logging, "Logging"),
        (Tracing, "Experimental distributed tracing"),
        (Experimental, "Experimental feature"),
        (Unsafe, "Unsafe feature"),
        (Kvorum, "kvorum"),
    ];
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Parsed as by Go's `strconv.ParseBool`. On the command line, a flag without a value is true.
    Bool,
    Text,
    /// Comma-separated.
    Texts,
    /// Comma-separated URLs. If the flag is repeated, the last list replaces earlier ones.
    Urls,
    Uint,
    Int,
    /// Parsed as by Go's `time.ParseDuration`. In the configuration file, a number without a unit means nanoseconds.
    Duration,
}

/// How kvorum handles a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag works as in etcd, or as the table in `docs/etcd.md` says.
    Effect,
    /// A deprecated flag. The text is the name of the flag that replaces it.
    Renamed(&'static str),
    /// A deprecated flag. The text is the name of the feature gate that replaces it.
    Gate(&'static str),
    /// Accepted, but without effect. The text is the reason.
    Ignored(&'static str),
    /// Any value but the default is an error. The text tells the user what to do instead.
    Refused(&'static str),
    /// A flag that only kvorum has.
    Ours,
}

/// One flag.
#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub group: Group,
    pub kind: Kind,
    /// etcd's default, as its help shows it.
    pub default: &'static str,
    pub support: Support,
    /// Help text, one line.
    pub help: &'static str,
}

const fn flag(
    name: &'static str,
    group: Group,
    kind: Kind,
    default: &'static str,
    support: Support,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        group,
        kind,
        default,
        support,
        help,
    }
}

/// The flag with this name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Flags of etcd 2 and older, which etcd 3 accepts and ignores.
pub const FORGOTTEN: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

const NO_DISCOVERY: &str = "list the members in --initial-cluster";
const WITH_DISCOVERY: &str = "used only with discovery, which is not supported yet";
const NO_TRACING: &str = "kvorum sends no traces; metrics and the log show slow requests";
const BOLT: &str = "kvorum's store is not bbolt";
const FILES: &str = "kvorum removes unneeded files by itself";

/// All flags of etcd, in the order of etcd's help, then the flags that only kvorum has.
#[rustfmt::skip]
pub static FLAGS: &[Flag] = &[
    flag("name", Member, Text, "default", Effect, "Human-readable name for this member."),
    flag("data-dir", Member, Text, "${name}.etcd", Effect, "Path to the data directory."),
    flag("wal-dir", Member, Text, "", Effect, "Path to the dedicated wal directory, for the Raft log."),
    flag("snapshot-count", Member, Uint, "10000", Ignored("kvorum limits the log by size (KVORUM_LOG_BYTES_MAX), not by number of entries"), "Number of committed transactions to trigger a snapshot."),
    flag("heartbeat-interval", Member, Uint, "100", Effect, "Time (in milliseconds) of a heartbeat interval."),
    flag("election-timeout", Member, Uint, "1000", Effect, "Time (in milliseconds) for an election to timeout."),
    flag("initial-election-tick-advance", Member, Bool, "true", Ignored("a starting member waits for one election timeout before it votes, because an earlier leader may still have a lease"), "Whether to fast-forward initial election ticks on boot for faster election."),
    flag("listen-peer-urls", Member, Urls, "http://localhost:2380", Effect, "List of URLs to listen on for peer traffic."),
    flag("listen-client-urls", Member, Urls, "http://localhost:2379", Effect, "List of URLs to listen on for client grpc traffic and http as long as --listen-client-http-urls is not specified."),
    flag("listen-client-http-urls", Member, Urls, "", Effect, "List of URLs to listen on for http only client traffic. Enabling this flag removes http services from --listen-client-urls."),
    flag("max-snapshots", Member, Uint, "5", Ignored(FILES), "Maximum number of snapshot files to retain (0 is unlimited)."),
    flag("max-wals", Member, Uint, "5", Ignored(FILES), "Maximum number of wal files to retain (0 is unlimited)."),
    flag("memory-mlock", Member, Bool, "false", Ignored("kvorum reads its store through a cache (KVORUM_CACHE_BYTES), not through mapped memory"), "Enable to enforce etcd pages (in particular bbolt) to stay in RAM."),
    flag("quota-backend-bytes", Member, Int, "0", Effect, "Maximum size (in bytes) of the store. At this size an alarm is raised, and writes are refused until the alarm is disarmed. 0: 2 GiB; negative: no limit."),
    flag("backend-bbolt-freelist-type", Member, Text, "map", Ignored(BOLT), "The type of freelist that bbolt uses (array and map)."),
    flag("backend-batch-interval", Member, Duration, "0s", Ignored(BOLT), "Maximum time before commit the backend transaction."),
    flag("backend-batch-limit", Member, Int, "0", Ignored(BOLT), "Maximum operations before commit the backend transaction."),
    flag("max-txn-ops", Member, Uint, "128", Effect, "Maximum number of operations permitted in a transaction."),
    flag("max-request-bytes", Member, Uint, "1572864", Effect, "Maximum client request size in bytes the server will accept."),
    flag("max-concurrent-streams", Member, Uint, "4294967295", Effect, "Maximum concurrent streams that each client can open at a time."),
    flag("grpc-keepalive-min-time", Member, Duration, "5s", Ignored("clients are not disconnected for frequent pings"), "Minimum duration interval that a client should wait before pinging server."),
    flag("grpc-keepalive-interval", Member, Duration, "2h0m0s", Effect, "Frequency duration of server-to-client ping to check if a connection is alive (0 to disable)."),
    flag("grpc-keepalive-timeout", Member, Duration, "20s", Effect, "Additional duration of wait before closing a non-responsive connection (0 to disable)."),
    flag("socket-reuse-port", Member, Bool, "false", Ignored("kvorum does not share its ports with other processes"), "Enable to set socket option SO_REUSEPORT on listeners."),
    flag("socket-reuse-address", Member, Bool, "false", Ignored("kvorum always sets this option"), "Enable to set socket option SO_REUSEADDR on listeners."),
    flag("enable-grpc-gateway", Member, Bool, "true", Effect, "Enable GRPC gateway."),
    flag("raft-read-timeout", Member, Duration, "5s", Ignored("kvorum uses pings to detect broken connections to peers"), "Read timeout set on each rafthttp connection."),
    flag("raft-write-timeout", Member, Duration, "5s", Ignored("kvorum uses pings to detect broken connections to peers"), "Write timeout set on each rafthttp connection."),
    flag("feature-gates", Member, Text, "", Effect, "Comma-separated feature gates: Name=true."),
    flag("initial-advertise-peer-urls", Clustering, Urls, "http://localhost:2380", Effect, "List of this member's peer URLs to advertise to the rest of the cluster."),
    flag("initial-cluster", Clustering, Text, "default=http://localhost:2380", Effect, "Initial cluster configuration for bootstrapping."),
    flag("initial-cluster-state", Clustering, Text, "new", Effect, "Initial cluster state ('new' or 'existing'). Ignored on restarts."),
    flag("initial-cluster-token", Clustering, Text, "etcd-cluster", Effect, "Initial cluster token for the etcd cluster during bootstrap."),
    flag("advertise-client-urls", Clustering, Urls, "http://localhost:2379", Effect, "List of this member's client URLs to advertise to the public."),
    flag("discovery", Clustering, Text, "", Refused(NO_DISCOVERY), "Discovery URL used to bootstrap the cluster."),
    flag("discovery-token", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: discovery token for the etcd cluster to be bootstrapped."),
    flag("discovery-endpoints", Clustering, Texts, "", Refused(NO_DISCOVERY), "V3 discovery: List of gRPC endpoints of the discovery service."),
    flag("discovery-dial-timeout", Clustering, Duration, "2s", Ignored(WITH_DISCOVERY), "V3 discovery: dial timeout for client connections."),
    flag("discovery-request-timeout", Clustering, Duration, "5s", Ignored(WITH_DISCOVERY), "V3 discovery: timeout for discovery requests (excluding dial timeout)."),
    flag("discovery-keepalive-time", Clustering, Duration, "2s", Ignored(WITH_DISCOVERY), "V3 discovery: keepalive time for client connections."),
    flag("discovery-keepalive-timeout", Clustering, Duration, "6s", Ignored(WITH_DISCOVERY), "V3 discovery: keepalive timeout for client connections."),
    flag("discovery-insecure-transport", Clustering, Bool, "true", Ignored(WITH_DISCOVERY), "V3 discovery: disable transport security for client connections."),
    flag("discovery-insecure-skip-tls-verify", Clustering, Bool, "false", Ignored(WITH_DISCOVERY), "V3 discovery: skip server certificate verification."),
    flag("discovery-cert", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: identify secure client using this TLS certificate file."),
    flag("discovery-key", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: identify secure client using this TLS key file."),
    flag("discovery-cacert", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: verify certificates of TLS-enabled secure servers using this CA bundle."),
    flag("discovery-user", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: username[:password] for authentication."),
    flag("discovery-password", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: password for authentication."),
    flag("discovery-fallback", Clustering, Text, "exit", Ignored(WITH_DISCOVERY), "Expected behavior ('exit') when discovery services fails."),
    flag("discovery-proxy", Clustering, Text, "", Ignored(WITH_DISCOVERY), "HTTP proxy to use for traffic to discovery service."),
    flag("discovery-srv", Clustering, Text, "", Refused(NO_DISCOVERY), "DNS srv domain used to bootstrap the cluster."),
    flag("discovery-srv-name", Clustering, Text, "", Ignored(WITH_DISCOVERY), "Suffix to the dns srv name queried when bootstrapping."),
    flag("strict-reconfig-check", Clustering, Bool, "true", Effect, "Reject reconfiguration requests that would cause quorum loss."),
    flag("pre-vote", Clustering, Bool, "true", Effect, "Enable the raft Pre-Vote algorithm to prevent disruption when a node that has been partitioned away rejoins the cluster."),
    flag("auto-compaction-retention", Clustering, Text, "0", Effect, "Auto compaction retention length. 0 means disable auto compaction."),
    flag("auto-compaction-mode", Clustering, Text, "periodic", Effect, "Interpret 'auto-compaction-retention' one of: periodic|revision."),
    flag("v2-deprecation", Clustering, Text, "write-only", Ignored("kvorum has no v2 store"), "Phase of v2store deprecation."),
    flag("enable-v2", Clustering, Bool, "false", Ignored("kvorum has no v2 API"), "Accept etcd V2 client requests (etcd 3.5)."),
    flag("proxy", Clustering, Text, "off", Ignored("kvorum has no proxy mode"), "Proxy mode (etcd 3.5)."),
    flag("proxy-failure-wait", Clustering, Uint, "5000", Ignored("kvorum has no proxy mode"), "Time (in milliseconds) an endpoint is held in a failed state (etcd 3.5)."),
    flag("proxy-refresh-interval", Clustering, Uint, "30000", Ignored("kvorum has no proxy mode"), "Time (in milliseconds) of the endpoints refresh interval (etcd 3.5)."),
    flag("proxy-dial-timeout", Clustering, Uint, "1000", Ignored("kvorum has no proxy mode"), "Time (in milliseconds) for a dial to timeout (etcd 3.5)."),
    flag("proxy-write-timeout", Clustering, Uint, "5000", Ignored("kvorum has no proxy mode"), "Time (in milliseconds) for a write to timeout (etcd 3.5)."),
    flag("proxy-read-timeout", Clustering, Uint, "0", Ignored("kvorum has no proxy mode"), "Time (in milliseconds) for a read to timeout (etcd 3.5)."),
    flag("cert-file", Security, Text, "", Effect, "Path to the client server TLS cert file."),
    flag("key-file", Security, Text, "", Effect, "Path to the client server TLS key file."),
    flag("client-cert-auth", Security, Bool, "false", Effect, "Enable client cert authentication."),
    flag("client-cert-file", Security, Text, "", Ignored("the JSON gateway calls the gRPC services directly, not over a connection"), "Path to an explicit peer client TLS cert file."),
    flag("client-key-file", Security, Text, "", Ignored("the JSON gateway calls the gRPC services directly, not over a connection"), "Path to an explicit peer client TLS key file."),
    flag("client-crl-file", Security, Text, "", Effect, "Path to the client certificate revocation list file."),
    flag("client-cert-allowed-hostname", Security, Texts, "", Effect, "Comma-separated list of SAN hostnames for client cert authentication."),
    flag("trusted-ca-file", Security, Text, "", Effect, "Path to the client server TLS trusted CA cert file."),
    flag("auto-tls", Security, Bool, "false", Effect, "Client TLS using generated certificates."),
    flag("peer-cert-file", Security, Text, "", Effect, "Path to the peer server TLS cert file."),
    flag("peer-key-file", Security, Text, "", Effect, "Path to the peer server TLS key file."),
    flag("peer-client-cert-auth", Security, Bool, "false", Effect, "Enable peer client cert authentication."),
    flag("peer-client-cert-file", Security, Text, "", Effect, "Path to an explicit peer client TLS cert file."),
    flag("peer-client-key-file", Security, Text, "", Effect, "Path to an explicit peer client TLS key file."),
    flag("peer-trusted-ca-file", Security, Text, "", Effect, "Path to the peer server TLS trusted CA file."),
    flag("peer-cert-allowed-cn", Security, Texts, "", Effect, "Comma-separated list of allowed CNs for inter-peer TLS authentication."),
    flag("peer-cert-allowed-hostname", Security, Texts, "", Effect, "Comma-separated list of allowed SAN hostnames for inter-peer TLS authentication."),
    flag("peer-auto-tls", Security, Bool, "false", Effect, "Peer TLS using self-generated certificates."),
    flag("self-signed-cert-validity", Security, Uint, "1", Effect, "The validity period of the client and peer certificates that are automatically generated, in years."),
    flag("peer-crl-file", Security, Text, "", Effect, "Path to the peer certificate revocation list file."),
    flag("peer-skip-client-san-verification", Security, Bool, "false", Effect, "Skip verification of SAN field in client certificate for peer connections."),
    flag("experimental-peer-skip-client-san-verification", Security, Bool, "false", Renamed("peer-skip-client-san-verification"), ""),
    flag("cipher-suites", Security, Texts, "", Effect, "Comma-separated list of supported TLS cipher suites between client/server and peers."),
    flag("cors", Security, Texts, "*", Effect, "Comma-separated whitelist of origins for CORS, or cross-origin resource sharing, (empty or * means allow all)."),
    flag("host-whitelist", Security, Texts, "*", Effect, "Acceptable hostnames from HTTP client requests, if server is not secure (empty or * means allow all)."),
    flag("tls-min-version", Security, Text, "TLS1.2", Effect, "Minimum TLS version supported by etcd."),
    flag("tls-max-version", Security, Text, "", Effect, "Maximum TLS version supported by etcd."),
    flag("auth-token", Auth, Text, "simple", Effect, "Specify a v3 authentication token type and its options ('simple' or 'jwt,pub-key=...,priv-key=...,sign-method=...,ttl=...')."),
    flag("bcrypt-cost", Auth, Uint, "10", Effect, "Specify the cost / strength of the bcrypt algorithm for hashing auth passwords. Valid values are between 4 and 31."),
    flag("auth-token-ttl", Auth, Uint, "300", Effect, "Time (in seconds) of the auth-token-ttl."),
    flag("enable-pprof", Profiling, Bool, "false", Ignored("kvorum is not written in Go; use `perf` to profile it"), "Enable runtime profiling data via HTTP server."),
    flag("metrics", Profiling, Text, "basic", Effect, "Set level of detail for exported metrics, specify 'extensive' to include server side grpc histogram metrics."),
    flag("listen-metrics-urls", Profiling, Urls, "", Effect, "List of URLs to listen on for the /metrics and /health endpoints."),
    flag("logger", Logging, Text, "zap", Ignored("use --log-format to select text or JSON"), "Currently only supports 'zap' for structured logging."),
    flag("log-outputs", Logging, Texts, "default", Effect, "Comma-separated log outputs: 'stdout', 'stderr' (the default), or file paths."),
    flag("log-level", Logging, Text, "info", Effect, "Configures log level. Only supports debug, info, warn, error, panic, or fatal."),
    flag("log-format", Logging, Text, "json", Effect, "Configures log format. Only supports json, console."),
    flag("log-package-levels", Logging, Text, "", Ignored("--log-level applies to the whole program"), "Log levels of single packages (etcd 3.4)."),
    flag("debug", Logging, Bool, "false", Ignored("write --log-level=debug"), "Enable debug-level logging (etcd 3.4)."),
    flag("enable-log-rotation", Logging, Bool, "false", Ignored("rotate the file with logrotate and its option copytruncate"), "Enable log rotation of a single log-outputs file target."),
    flag("log-rotation-config-json", Logging, Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Ignored("used only with --enable-log-rotation"), "Configures log rotation if enabled with a JSON logger config."),
    flag("warning-unary-request-duration", Logging, Duration, "300ms", Effect, "Set time duration after which a warning is logged if a unary request takes more than this duration."),
    flag("experimental-warning-unary-request-duration", Logging, Duration, "300ms", Renamed("warning-unary-request-duration"), ""),
    flag("enable-distributed-tracing", Tracing, Bool, "false", Ignored(NO_TRACING), "Enable distributed tracing."),
    flag("distributed-tracing-address", Tracing, Text, "localhost:4317", Ignored(NO_TRACING), "Distributed tracing collector address."),
    flag("distributed-tracing-service-name", Tracing, Text, "etcd", Ignored(NO_TRACING), "Distributed tracing service name, must be same across all etcd instances."),
    flag("distributed-tracing-instance-id", Tracing, Text, "", Ignored(NO_TRACING), "Distributed tracing instance ID, must be unique per each etcd instance."),
    flag("distributed-tracing-sampling-rate", Tracing, Int, "0", Ignored(NO_TRACING), "Number of samples to collect per million spans for distributed tracing."),
    flag("experimental-enable-distributed-tracing", Tracing, Bool, "false", Renamed("enable-distributed-tracing"), ""),
    flag("experimental-distributed-tracing-address", Tracing, Text, "localhost:4317", Renamed("distributed-tracing-address"), ""),
    flag("experimental-distributed-tracing-service-name", Tracing, Text, "etcd", Renamed("distributed-tracing-service-name"), ""),
    flag("experimental-distributed-tracing-instance-id", Tracing, Text, "", Renamed("distributed-tracing-instance-id"), ""),
    flag("experimental-distributed-tracing-sampling-rate", Tracing, Int, "0", Renamed("distributed-tracing-sampling-rate"), ""),
    flag("corrupt-check-time", Experimental, Duration, "0s", Effect, "Duration of time between cluster corruption check passes; ignored, because members always compare digests."),
    flag("experimental-corrupt-check-time", Experimental, Duration, "0s", Renamed("corrupt-check-time"), ""),
    flag("compact-hash-check-time", Experimental, Duration, "1m0s", Effect, "Interval at which the leader checks the compaction hashes of followers; ignored, because members always compare digests."),
    flag("experimental-compact-hash-check-time", Experimental, Duration, "1m0s", Renamed("compact-hash-check-time"), ""),
    flag("compaction-batch-limit", Experimental, Int, "1000", Effect, "Maximum number of revisions deleted in each --compaction-sleep-interval after a compaction."),
    flag("experimental-compaction-batch-limit", Experimental, Int, "1000", Renamed("compaction-batch-limit"), ""),
    flag("compaction-sleep-interval", Experimental, Duration, "10ms", Effect, "The interval in which --compaction-batch-limit revisions may be deleted after a compaction."),
    flag("experimental-compaction-sleep-interval", Experimental, Duration, "10ms", Renamed("compaction-sleep-interval"), ""),
    flag("watch-progress-notify-interval", Experimental, Duration, "10m0s", Effect, "Duration of periodical watch progress notification."),
    flag("experimental-watch-progress-notify-interval", Experimental, Duration, "10m0s", Renamed("watch-progress-notify-interval"), ""),
    flag("warning-apply-duration", Experimental, Duration, "100ms", Ignored("use --warning-unary-request-duration, which reports slow requests"), "Warning is generated if requests take more than this duration."),
    flag("experimental-warning-apply-duration", Experimental, Duration, "100ms", Renamed("warning-apply-duration"), ""),
    flag("bootstrap-defrag-threshold-megabytes", Experimental, Uint, "0", Ignored("kvorum's store frees disk space by itself"), "Enable the defrag during etcd server bootstrap on condition that it will free at least the provided threshold of disk space."),
    flag("experimental-bootstrap-defrag-threshold-megabytes", Experimental, Uint, "0", Renamed("bootstrap-defrag-threshold-megabytes"), ""),
    flag("max-learners", Experimental, Int, "1", Effect, "Set the max number of learner members allowed in the cluster membership."),
    flag("experimental-max-learners", Experimental, Int, "1", Renamed("max-learners"), ""),
    flag("downgrade-check-time", Experimental, Duration, "5s", Ignored("kvorum does not support downgrades"), "Duration of time between two downgrade status checks."),
    flag("experimental-downgrade-check-time", Experimental, Duration, "5s", Renamed("downgrade-check-time"), ""),
    flag("experimental-memory-mlock", Experimental, Bool, "false", Renamed("memory-mlock"), ""),
    flag("snapshot-catchup-entries", Experimental, Uint, "5000", Ignored("kvorum limits the log by size (KVORUM_LOG_BYTES_MAX), not by number of entries"), "Number of entries for a slow follower to catch up after compacting the raft storage entries."),
    flag("experimental-snapshot-catchup-entries", Experimental, Uint, "5000", Renamed("snapshot-catchup-entries"), ""),
    flag("experimental-snapshot-catch-up-entries", Experimental, Uint, "5000", Renamed("snapshot-catchup-entries"), ""),
    flag("experimental-initial-corrupt-check", Experimental, Bool, "false", Gate("InitialCorruptCheck"), ""),
    flag("experimental-compact-hash-check-enabled", Experimental, Bool, "false", Gate("CompactHashCheck"), ""),
    flag("experimental-enable-lease-checkpoint", Experimental, Bool, "false", Gate("LeaseCheckpoint"), ""),
    flag("experimental-enable-lease-checkpoint-persist", Experimental, Bool, "false", Gate("LeaseCheckpointPersist"), ""),
    flag("experimental-txn-mode-write-with-shared-buffer", Experimental, Bool, "true", Gate("TxnModeWriteWithSharedBuffer"), ""),
    flag("experimental-stop-grpc-service-on-defrag", Experimental, Bool, "false", Gate("StopGRPCServiceOnDefrag"), ""),
    flag("force-new-cluster", Unsafe, Bool, "false", Ignored("if the other members are lost, `kvorum restore DATA_DIR` starts a new cluster from the data of this member"), "Force to create a new one-member cluster."),
    flag("unsafe-no-fsync", Unsafe, Bool, "false", Ignored("kvorum always syncs writes to disk before it acknowledges them"), "Disables fsync, unsafe, will cause data loss."),
    flag("config-file", Kvorum, Text, "", Effect, "Path to the server configuration file, in YAML. With this file, all other flags and the environment are ignored."),
    flag("version", Kvorum, Bool, "false", Effect, "Print the version and exit."),
    flag("compat-version", Kvorum, Text, "", Ours, "etcd version to report to clients: X.Y.Z."),
    flag("until-stdin-closes", Kvorum, Bool, "false", Ours, ""),
];

/// The feature gates of etcd 3.6: name, default, and how kvorum handles a value that differs from the default.
pub const GATES: [(&str, bool, Support); 9] = [
    (
        "StopGRPCServiceOnDefrag",
        false,
        Ignored("a member continues to serve during defragmentation"),
    ),
    // The next two checks are always enabled: members compare a digest of all applied entries.
    ("InitialCorruptCheck", false, Effect),
    ("CompactHashCheck", false, Effect),
    (
        "TxnModeWriteWithSharedBuffer",
        true,
        Ignored("transactions never block reads"),
    ),
    // The next two are always enabled: kvorum replicates the remaining TTL of leases.
    ("LeaseCheckpoint", false, Effect),
    ("LeaseCheckpointPersist", false, Effect),
    (
        "SetMemberLocalAddr",
        false,
        Ignored("the operating system chooses the local address of connections"),
    ),
    ("AllAlpha", false, Ignored("kvorum has no alpha features")),
    ("AllBeta", false, Effect),
];
