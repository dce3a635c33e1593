//! Every limit of the data model, with its default.

/// Largest key by default, in bytes (a cluster setting up to [`KEY_BYTES_CEILING`]).
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// No cluster setting allows longer keys: the tree below takes 65,535 bytes after escaping.
pub const KEY_BYTES_CEILING: usize = 32_000;
/// No member accepts a write of this size, whatever its limit on requests, because the log takes no such entry.
pub const WRITE_BYTES_CEILING: usize = 16 << 20;
/// Largest request as encoded for the log, in bytes (etcd's `--max-request-bytes`).
pub const REQUEST_BYTES_MAX: usize = 1_572_864;
/// Most operations in one list of a transaction (etcd's `--max-txn-ops`).
pub const TXN_OPS_MAX: usize = 128;
/// Deepest nesting of transactions; the budget of operations ends it long before.
pub const TXN_DEPTH_MAX: usize = 32;
/// Replies kept of one session.
pub const SESSION_WINDOW: u64 = 64;
/// Largest reply that a session keeps, encoded, in bytes: a longer one is kept as header and counts.
pub const SESSION_REPLY_BYTES_MAX: usize = 1024;
/// Most sessions at one time.
pub const SESSIONS_MAX: usize = 65_536;
/// Most bytes of kept replies in all sessions together.
pub const SESSIONS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A session unused for so long, in entry time (ms), is removed.
pub const SESSION_IDLE_MS: u64 = 10 * 60 * 1000;
/// A session unused for so long, in entry time (ms), is not expected to be asked for an outcome again, and goes first
/// where kept replies take too much memory. Clients give up earlier: kvorum's own after 10 s by default.
pub const SESSION_RETRY_MS: u64 = 60 * 1000;
/// An idempotency key is kept for at least so long after its write, in entry time (ms).
pub const IDEMPOTENCY_KEY_MS: u64 = 10 * 60 * 1000;
/// Longest life of a lease, in seconds (etcd's `MaxLeaseTTL`).
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;
/// Longest name of a user or a role, in bytes.
pub const NAME_BYTES_MAX: usize = 1024;
/// Longest hash of a password, in bytes; bcrypt's has 60.
pub const PASSWORD_HASH_BYTES_MAX: usize = 1024;
/// Length of the hash of a join token's secret, in bytes: SHA-256.
pub const JOIN_TOKEN_HASH_BYTES: usize = 32;
/// Most join tokens that are valid and not used, at one time.
pub const JOIN_TOKENS_MAX: usize = 256;
/// Longest time for which a join token is valid, in ms: 30 days.
pub const JOIN_TOKEN_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// Most API tokens at one time, including the expired ones.
pub const API_TOKENS_MAX: usize = 4096;
/// The largest size of a cluster that looks after itself.
pub const CLUSTER_SIZE_MAX: usize = 9;
/// Most records of compacted history that a member removes in a second, by default.
pub const REMOVALS_PER_SECOND: u64 = 100_000;

/// The shortest life of a lease, in seconds: one and a half times the minimal election timeout, rounded up, as etcd has
/// it. A shorter one would often end while the cluster elects a leader.
pub fn lease_ttl_s_min(election_timeout_ms: u64) -> i64 {
    let ms = election_timeout_ms.saturating_mul(3).div_ceil(2);
    i64::try_from(ms.div_ceil(1000))
        .unwrap_or(LEASE_TTL_S_MAX)
        .clamp(1, LEASE_TTL_S_MAX)
}
