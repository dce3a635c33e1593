//! All flags of etcd 3.4 to 3.7, and how kvorum handles each.
//!
//! The table [`FLAGS`] defines the flags, the environment variables, the keys of the configuration file, and the help.
//! Most unsupported flags are accepted with a warning. Flags that find peers through DNS or a discovery service are
//! refused for a member without data: if they were ignored, it would start a separate cluster.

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

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Parsed as by Go's `strconv.ParseBool`. On the command line, a flag without a value is true.
    Bool,
    Text,
    /// Comma-separated strings.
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
    /// Supported. The table in `docs/reference/etcd.md` lists any differences from etcd.
    Effect,
    /// Deprecated in favor of the flag with this name.
    Renamed(&'static str),
    /// Deprecated in favor of the feature gate with this name.
    Gate(&'static str),
    /// Accepted, but without effect. The text is the reason.
    Ignored(&'static str),
    /// Any value but the default is an error. The text tells the user what to do instead. All such flags concern the
    /// first start, so a member with data only warns about them.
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
    flag("snapshot-count", Member, Uint, "10000", Ignored("kvorum limits the log by size (KVORUM_LOG_BYTES_MAX), not by number of entries"), "Number of committed entries after which a snapshot is taken."),
    flag("heartbeat-interval", Member, Uint, "100", Effect, "Time between heartbeats, in milliseconds."),
    flag("election-timeout", Member, Uint, "1000", Effect, "Time without a heartbeat after which an election starts, in milliseconds."),
    flag("initial-election-tick-advance", Member, Bool, "true", Ignored("a starting member waits for one election timeout before it votes, because an earlier leader may still have a lease"), "Shorten the first election timeout after a start."),
    flag("listen-peer-urls", Member, Urls, "http://localhost:2380", Effect, "List of URLs to listen on for peer traffic."),
    flag("listen-client-urls", Member, Urls, "http://localhost:2379", Effect, "URLs to listen on for clients. They serve gRPC, and also HTTP unless --listen-client-http-urls is set."),
    flag("listen-client-http-urls", Member, Urls, "", Effect, "URLs to listen on for HTTP clients. If set, --listen-client-urls serve only gRPC."),
    flag("max-snapshots", Member, Uint, "5", Ignored(FILES), "Maximum number of snapshot files to retain (0 is unlimited)."),
    flag("max-wals", Member, Uint, "5", Ignored(FILES), "Maximum number of wal files to retain (0 is unlimited)."),
    flag("memory-mlock", Member, Bool, "false", Ignored("kvorum reads its store through a cache (KVORUM_CACHE_BYTES), not through mapped memory"), "Lock the store's pages in RAM."),
    flag("quota-backend-bytes", Member, Int, "0", Effect, "Maximum size (in bytes) of the store. At this size an alarm is raised, and writes are refused until the alarm is disarmed. 0: 2 GiB; negative: no limit."),
    flag("backend-bbolt-freelist-type", Member, Text, "map", Ignored(BOLT), "The type of freelist that bbolt uses (array and map)."),
    flag("backend-batch-interval", Member, Duration, "0s", Ignored(BOLT), "Maximum time before the backend transaction is committed."),
    flag("backend-batch-limit", Member, Int, "0", Ignored(BOLT), "Maximum number of operations before the backend transaction is committed."),
    flag("max-txn-ops", Member, Uint, "128", Effect, "Maximum number of operations permitted in a transaction."),
    flag("max-request-bytes", Member, Uint, "1572864", Effect, "Maximum size of a client request, in bytes."),
    flag("max-concurrent-streams", Member, Uint, "4294967295", Effect, "Maximum concurrent streams that each client can open at a time."),
    flag("grpc-keepalive-min-time", Member, Duration, "5s", Ignored("clients are not disconnected for frequent pings"), "Minimum time between two pings of a client."),
    flag("grpc-keepalive-interval", Member, Duration, "2h0m0s", Effect, "Time between the server's pings of an idle client (0 to disable)."),
    flag("grpc-keepalive-timeout", Member, Duration, "20s", Effect, "Time to wait for the answer to a ping before the connection is closed (0 to disable)."),
    flag("socket-reuse-port", Member, Bool, "false", Ignored("kvorum does not share its ports with other processes"), "Set SO_REUSEPORT on listening sockets."),
    flag("socket-reuse-address", Member, Bool, "false", Ignored("kvorum always sets this option"), "Set SO_REUSEADDR on listening sockets."),
    flag("enable-grpc-gateway", Member, Bool, "true", Effect, "Enable GRPC gateway."),
    flag("raft-read-timeout", Member, Duration, "5s", Ignored("kvorum uses pings to detect broken connections to peers"), "Read timeout of peer connections."),
    flag("raft-write-timeout", Member, Duration, "5s", Ignored("kvorum uses pings to detect broken connections to peers"), "Write timeout of peer connections."),
    flag("feature-gates", Member, Text, "", Effect, "Comma-separated feature gates: Name=true."),
    flag("initial-advertise-peer-urls", Clustering, Urls, "http://localhost:2380", Effect, "List of this member's peer URLs to advertise to the rest of the cluster."),
    flag("initial-cluster", Clustering, Text, "default=http://localhost:2380", Effect, "Initial cluster configuration for bootstrapping."),
    flag("initial-cluster-state", Clustering, Text, "new", Effect, "Initial cluster state ('new' or 'existing'). Ignored on restarts."),
    flag("initial-cluster-token", Clustering, Text, "etcd-cluster", Effect, "Token that distinguishes a new cluster from others."),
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
    flag("discovery-cert", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: TLS certificate file of the client."),
    flag("discovery-key", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: TLS key file of the client."),
    flag("discovery-cacert", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: CA bundle that verifies the service's certificate."),
    flag("discovery-user", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: username[:password] for authentication."),
    flag("discovery-password", Clustering, Text, "", Ignored(WITH_DISCOVERY), "V3 discovery: password for authentication."),
    flag("discovery-fallback", Clustering, Text, "exit", Ignored(WITH_DISCOVERY), "What to do when discovery fails ('exit')."),
    flag("discovery-proxy", Clustering, Text, "", Ignored(WITH_DISCOVERY), "HTTP proxy to use for traffic to discovery service."),
    flag("discovery-srv", Clustering, Text, "", Refused(NO_DISCOVERY), "Domain whose DNS SRV records list the initial members."),
    flag("discovery-srv-name", Clustering, Text, "", Ignored(WITH_DISCOVERY), "Suffix of the name of the DNS SRV records."),
    flag("strict-reconfig-check", Clustering, Bool, "true", Effect, "Reject reconfiguration requests that would cause quorum loss."),
    flag("pre-vote", Clustering, Bool, "true", Effect, "Use Raft's pre-vote, so that a member does not disrupt the cluster when it returns from a partition."),
    flag("auto-compaction-retention", Clustering, Text, "0", Effect, "How much history automatic compaction keeps. 0 disables automatic compaction."),
    flag("auto-compaction-mode", Clustering, Text, "periodic", Effect, "Unit of --auto-compaction-retention: a duration (periodic) or a number of revisions (revision)."),
    flag("v2-deprecation", Clustering, Text, "write-only", Ignored("kvorum has no v2 store"), "Phase of v2store deprecation."),
    flag("enable-v2", Clustering, Bool, "false", Ignored("kvorum has no v2 API"), "Accept etcd V2 client requests (etcd 3.5)."),
    flag("proxy", Clustering, Text, "off", Ignored("kvorum has no proxy mode"), "Proxy mode (etcd 3.5)."),
    flag("proxy-failure-wait", Clustering, Uint, "5000", Ignored("kvorum has no proxy mode"), "How long the proxy avoids a failed endpoint, in milliseconds (etcd 3.5)."),
    flag("proxy-refresh-interval", Clustering, Uint, "30000", Ignored("kvorum has no proxy mode"), "Time between refreshes of the proxy's endpoints, in milliseconds (etcd 3.5)."),
    flag("proxy-dial-timeout", Clustering, Uint, "1000", Ignored("kvorum has no proxy mode"), "Connection timeout of the proxy, in milliseconds (etcd 3.5)."),
    flag("proxy-write-timeout", Clustering, Uint, "5000", Ignored("kvorum has no proxy mode"), "Write timeout of the proxy, in milliseconds (etcd 3.5)."),
    flag("proxy-read-timeout", Clustering, Uint, "0", Ignored("kvorum has no proxy mode"), "Read timeout of the proxy, in milliseconds (etcd 3.5)."),
    flag("cert-file", Security, Text, "", Effect, "TLS certificate file of the client port."),
    flag("key-file", Security, Text, "", Effect, "TLS key file of the client port."),
    flag("client-cert-auth", Security, Bool, "false", Effect, "Enable client cert authentication."),
    flag("client-cert-file", Security, Text, "", Ignored("the JSON gateway calls the gRPC services directly, not over a connection"), "TLS certificate file that the JSON gateway uses as a client."),
    flag("client-key-file", Security, Text, "", Ignored("the JSON gateway calls the gRPC services directly, not over a connection"), "TLS key file that the JSON gateway uses as a client."),
    flag("client-crl-file", Security, Text, "", Effect, "Path to the client certificate revocation list file."),
    flag("client-cert-allowed-hostname", Security, Texts, "", Effect, "Comma-separated list of SAN hostnames for client cert authentication."),
    flag("trusted-ca-file", Security, Text, "", Effect, "CA file that verifies the certificates of clients."),
    flag("auto-tls", Security, Bool, "false", Effect, "Generate a self-signed certificate for the client port."),
    flag("peer-cert-file", Security, Text, "", Effect, "TLS certificate file of the peer port."),
    flag("peer-key-file", Security, Text, "", Effect, "TLS key file of the peer port."),
    flag("peer-client-cert-auth", Security, Bool, "false", Effect, "Require a certificate from peers that connect."),
    flag("peer-client-cert-file", Security, Text, "", Effect, "TLS certificate file for outgoing connections to peers."),
    flag("peer-client-key-file", Security, Text, "", Effect, "TLS key file for outgoing connections to peers."),
    flag("peer-trusted-ca-file", Security, Text, "", Effect, "CA file that verifies the certificates of peers."),
    flag("peer-cert-allowed-cn", Security, Texts, "", Effect, "Comma-separated list of allowed CNs for inter-peer TLS authentication."),
    flag("peer-cert-allowed-hostname", Security, Texts, "", Effect, "Comma-separated list of allowed SAN hostnames for inter-peer TLS authentication."),
    flag("peer-auto-tls", Security, Bool, "false", Effect, "Generate a self-signed certificate for the peer port."),
    flag("self-signed-cert-validity", Security, Uint, "1", Effect, "The validity period of the client and peer certificates that are automatically generated, in years."),
    flag("peer-crl-file", Security, Text, "", Effect, "Path to the peer certificate revocation list file."),
    flag("peer-skip-client-san-verification", Security, Bool, "false", Effect, "Do not verify the SAN field in the certificate of a peer that connects."),
    flag("experimental-peer-skip-client-san-verification", Security, Bool, "false", Renamed("peer-skip-client-san-verification"), ""),
    flag("cipher-suites", Security, Texts, "", Effect, "Comma-separated TLS cipher suites to allow, for clients and peers."),
    flag("cors", Security, Texts, "*", Effect, "Comma-separated origins that may send cross-origin requests (empty or * allows all)."),
    flag("host-whitelist", Security, Texts, "*", Effect, "Allowed values of the Host header in plaintext HTTP requests (empty or * allows all)."),
    flag("tls-min-version", Security, Text, "TLS1.2", Effect, "Minimum TLS version supported by etcd."),
    flag("tls-max-version", Security, Text, "", Effect, "Maximum TLS version supported by etcd."),
    flag("auth-token", Auth, Text, "simple", Effect, "Specify a v3 authentication token type and its options ('simple' or 'jwt,pub-key=...,priv-key=...,sign-method=...,ttl=...')."),
    flag("bcrypt-cost", Auth, Uint, "10", Effect, "Cost of bcrypt for hashing passwords, from 4 to 31."),
    flag("auth-token-ttl", Auth, Uint, "300", Effect, "Lifetime of a simple token after its last use, in seconds."),
    flag("enable-pprof", Profiling, Bool, "false", Ignored("kvorum is not written in Go; use `perf` to profile it"), "Enable runtime profiling data via HTTP server."),
    flag("metrics", Profiling, Text, "basic", Effect, "Level of detail of the metrics. 'extensive' adds histograms of gRPC calls."),
    flag("listen-metrics-urls", Profiling, Urls, "", Effect, "List of URLs to listen on for the /metrics and /health endpoints."),
    flag("logger", Logging, Text, "zap", Ignored("use --log-format to select text or JSON"), "Logging library; only 'zap' is accepted."),
    flag("log-outputs", Logging, Texts, "default", Effect, "Comma-separated log outputs: 'stdout', 'stderr' (the default), or file paths."),
    flag("log-level", Logging, Text, "info", Effect, "Configures log level. Only supports debug, info, warn, error, panic, or fatal."),
    flag("log-format", Logging, Text, "json", Effect, "Configures log format. Only supports json, console."),
    flag("log-package-levels", Logging, Text, "", Ignored("--log-level applies to the whole process"), "Per-package log levels (etcd 3.4)."),
    flag("debug", Logging, Bool, "false", Ignored("write --log-level=debug"), "Enable debug-level logging (etcd 3.4)."),
    flag("enable-log-rotation", Logging, Bool, "false", Ignored("rotate the file with logrotate and its option copytruncate"), "Rotate the log file. --log-outputs must name exactly one file."),
    flag("log-rotation-config-json", Logging, Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", Ignored("used only with --enable-log-rotation"), "Settings of the log rotation, as JSON."),
    flag("warning-unary-request-duration", Logging, Duration, "300ms", Effect, "Log a warning if a unary request takes longer than this."),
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
    flag("corrupt-check-time", Experimental, Duration, "0s", Effect, "Time between corruption checks. Ignored: members always compare hashes of their applied entries."),
    flag("experimental-corrupt-check-time", Experimental, Duration, "0s", Renamed("corrupt-check-time"), ""),
    flag("compact-hash-check-time", Experimental, Duration, "1m0s", Effect, "Time between the leader's checks of followers' compaction hashes. Ignored: members always compare hashes of their applied entries."),
    flag("experimental-compact-hash-check-time", Experimental, Duration, "1m0s", Renamed("compact-hash-check-time"), ""),
    flag("compaction-batch-limit", Experimental, Int, "1000", Effect, "Maximum number of revisions that compaction deletes per --compaction-sleep-interval. It has no effect from feature level 8 on."),
    flag("experimental-compaction-batch-limit", Experimental, Int, "1000", Renamed("compaction-batch-limit"), ""),
    flag("compaction-sleep-interval", Experimental, Duration, "10ms", Effect, "Interval for pacing compaction: at most --compaction-batch-limit revisions are deleted per interval. It has no effect from feature level 8 on."),
    flag("experimental-compaction-sleep-interval", Experimental, Duration, "10ms", Renamed("compaction-sleep-interval"), ""),
    flag("watch-progress-notify-interval", Experimental, Duration, "10m0s", Effect, "Time between progress notifications of a watch."),
    flag("experimental-watch-progress-notify-interval", Experimental, Duration, "10m0s", Renamed("watch-progress-notify-interval"), ""),
    flag("warning-apply-duration", Experimental, Duration, "100ms", Ignored("use --warning-unary-request-duration, which reports slow requests"), "Log a warning if applying a request takes longer than this."),
    flag("experimental-warning-apply-duration", Experimental, Duration, "100ms", Renamed("warning-apply-duration"), ""),
    flag("bootstrap-defrag-threshold-megabytes", Experimental, Uint, "0", Ignored("kvorum's store frees disk space by itself"), "Defragment at start if that frees at least this many megabytes."),
    flag("experimental-bootstrap-defrag-threshold-megabytes", Experimental, Uint, "0", Renamed("bootstrap-defrag-threshold-megabytes"), ""),
    flag("max-learners", Experimental, Int, "1", Effect, "Maximum number of learners in the cluster."),
    flag("experimental-max-learners", Experimental, Int, "1", Renamed("max-learners"), ""),
    flag("downgrade-check-time", Experimental, Duration, "5s", Ignored("kvorum does not support downgrades"), "Duration of time between two downgrade status checks."),
    flag("experimental-downgrade-check-time", Experimental, Duration, "5s", Renamed("downgrade-check-time"), ""),
    flag("experimental-memory-mlock", Experimental, Bool, "false", Renamed("memory-mlock"), ""),
    flag("snapshot-catchup-entries", Experimental, Uint, "5000", Ignored("kvorum limits the log by size (KVORUM_LOG_BYTES_MAX), not by number of entries"), "Number of log entries to keep after a snapshot, for slow followers."),
    flag("experimental-snapshot-catchup-entries", Experimental, Uint, "5000", Renamed("snapshot-catchup-entries"), ""),
    flag("experimental-snapshot-catch-up-entries", Experimental, Uint, "5000", Renamed("snapshot-catchup-entries"), ""),
    flag("experimental-initial-corrupt-check", Experimental, Bool, "false", Gate("InitialCorruptCheck"), ""),
    flag("experimental-compact-hash-check-enabled", Experimental, Bool, "false", Gate("CompactHashCheck"), ""),
    flag("experimental-enable-lease-checkpoint", Experimental, Bool, "false", Gate("LeaseCheckpoint"), ""),
    flag("experimental-enable-lease-checkpoint-persist", Experimental, Bool, "false", Gate("LeaseCheckpointPersist"), ""),
    flag("experimental-txn-mode-write-with-shared-buffer", Experimental, Bool, "true", Gate("TxnModeWriteWithSharedBuffer"), ""),
    flag("experimental-stop-grpc-service-on-defrag", Experimental, Bool, "false", Gate("StopGRPCServiceOnDefrag"), ""),
    flag("force-new-cluster", Unsafe, Bool, "false", Effect, "Start a new one-member cluster from existing data."),
    flag("unsafe-no-fsync", Unsafe, Bool, "false", Ignored("kvorum always syncs writes to disk before it acknowledges them"), "Disable fsync. A crash can then lose data."),
    flag("config-file", Kvorum, Text, "", Effect, "Path to the server configuration file, in YAML. With this file, all other flags and the environment are ignored."),
    flag("version", Kvorum, Bool, "false", Effect, "Print the version and exit."),
    flag("compat-version", Kvorum, Text, "", Ours, "etcd version to report to clients: X.Y.Z."),
    flag("until-stdin-closes", Kvorum, Bool, "false", Ours, ""),
];

/// The feature gates of etcd 3.6 and 3.7: name, default, and how kvorum handles a value that differs from the default.
pub const GATES: [(&str, bool, Support); 11] = [
    (
        "StopGRPCServiceOnDefrag",
        false,
        Ignored("a member continues to serve during defragmentation"),
    ),
    // kvorum always checks for corruption, regardless of the next two gates: members compare a hash of all applied
    // entries.
    ("InitialCorruptCheck", false, Effect),
    ("CompactHashCheck", false, Effect),
    (
        "TxnModeWriteWithSharedBuffer",
        true,
        Ignored("transactions never block reads"),
    ),
    // kvorum always replicates the remaining TTL of leases, regardless of the next two gates.
    ("LeaseCheckpoint", false, Effect),
    ("LeaseCheckpointPersist", false, Effect),
    (
        "SetMemberLocalAddr",
        false,
        Ignored("the operating system chooses the local address of connections"),
    ),
    (
        "FastLeaseKeepAlive",
        true,
        Ignored("kvorum has one way to renew leases"),
    ),
    (
        "PriorityRequest",
        false,
        Ignored("an overloaded member treats LeaseRevoke like other writes of clients"),
    ),
    ("AllAlpha", false, Ignored("kvorum has no alpha features")),
    ("AllBeta", false, Effect),
];
