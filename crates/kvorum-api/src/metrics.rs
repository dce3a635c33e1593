//! The counters and histograms that the parts of a member raise. `metrics_page.rs` renders them, together with the
//! status of the replica and the store.
//!
//! No registry library is used. Counters are plain atomics in one struct, so counting on the hot path is one relaxed
//! addition, without a look-up or a label set. Other parts of the process register their metrics with
//! [`Metrics::source`].

mod clients;
mod health_checks;
mod peers;
pub(crate) mod store_work;
mod watch_sends;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_model::Reply;
use kvorum_mvcc::Applied;
use tonic::{Code, Status};

pub use self::clients::ClientRequests;
pub use self::peers::{PeerMetrics, Peers, Transfers};
pub use self::watch_sends::{WatchSend, WatchSends};
use crate::activity::Activity;
use crate::methods::rpc::Rpc;
pub use crate::port::Traffic;
pub use crate::prometheus::{Counter, Exposition, Family, Histogram};

/// A histogram of lease TTLs. As in etcd, the upper bounds of the buckets are powers of two, from 1 s to 2²³ s (97
/// days).
#[derive(Debug, Default)]
pub struct LeaseTtls {
    buckets: [Counter; LeaseTtls::BOUNDS + 1],
    pub(crate) sum_s: Counter,
}

impl LeaseTtls {
    pub(crate) const BOUNDS: usize = 24;

    fn observe(&self, ttl_s: i64) {
        let ttl_s = u64::try_from(ttl_s).unwrap_or(0);
        let bucket = (u64::BITS - ttl_s.saturating_sub(1).leading_zeros()) as usize;
        self.buckets[bucket.min(Self::BOUNDS)].add_one();
        self.sum_s.add(ttl_s);
    }

    pub(crate) fn counts(&self) -> [u64; LeaseTtls::BOUNDS + 1] {
        self.buckets.each_ref().map(Counter::get)
    }
}

/// The names of gRPC's status codes, in the order of their numbers.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Values of the `method` label of REST metrics.
pub(crate) const REST_METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "other"];

#[derive(Debug, Default)]
pub(crate) struct MethodMetrics {
    pub started: Counter,
    /// Messages received on request streams. Excludes methods that take a single request.
    pub received: Counter,
    /// Messages sent on response streams. Excludes unary responses.
    pub sent: Counter,
    pub handled: [Counter; CODES.len()],
    /// Call durations: `[failed, successful]`.
    pub durations: [Histogram; 2],
}

/// The metrics of each method, by [`Rpc::index`].
#[derive(Debug)]
pub(crate) struct PerMethod(pub [MethodMetrics; Rpc::COUNT]);

impl Default for PerMethod {
    fn default() -> Self {
        PerMethod(std::array::from_fn(|_| MethodMetrics::default()))
    }
}

/// Threshold above which applying a batch of entries counts as slow (etcd's `--warning-apply-duration`).
pub const SLOW_APPLY: Duration = Duration::from_millis(100);
/// Threshold above which a read barrier counts as slow (etcd's `readIndexRetryTime`).
pub const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// Measures an RPC in progress. If this guard is dropped before [`Call::end`], the RPC counts as canceled. That
/// happens, for example, when the client disconnects.
pub struct Call<'a> {
    metrics: &'a Metrics,
    method: Rpc,
    started: Instant,
    is_over: bool,
}

impl Call<'_> {
    /// Records the call's status code and duration. Returns `result` unchanged.
    pub fn end<T>(self, result: Result<T, Status>) -> Result<T, Status> {
        self.end_with(result.as_ref().err().map_or(Code::Ok, Status::code));
        result
    }

    /// Like [`Call::end`], for a call that has failed.
    pub fn fail(self, status: Status) -> Status {
        self.end_with(status.code());
        status
    }

    pub(crate) fn method(&self) -> Rpc {
        self.method
    }

    fn end_with(mut self, code: Code) {
        self.is_over = true;
        self.metrics.finish(self.method, self.started, code);
    }

    /// Consumes this guard without counting the RPC as finished, because its response stream is still open. Returns the
    /// start time, which the caller passes to [`Metrics::finish`] when the stream ends.
    pub(crate) fn goes_on(mut self) -> Instant {
        self.is_over = true;
        self.started
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.metrics.finish(self.method, self.started, Code::Cancelled);
        }
    }
}

/// A callback that adds another component's metrics to the `/metrics` page.
pub(crate) type Source = Box<dyn Fn(&mut Exposition) + Send + Sync>;

/// Options of the metrics.
#[derive(Clone, Copy, Debug)]
pub struct Detail {
    /// Report the durations of RPCs by method (etcd's `--metrics=extensive`).
    pub rpc_durations: bool,
    /// Requests that take longer than this are logged; zero disables the logging.
    pub slow_request: Duration,
    /// The store's size at which writes are refused, in bytes; 0 for no limit.
    pub quota_bytes: u64,
}

impl Default for Detail {
    fn default() -> Self {
        Detail {
            rpc_durations: true,
            slow_request: Duration::ZERO,
            quota_bytes: 0,
        }
    }
}

/// All metrics of one member.
#[derive(Default)]
pub struct Metrics {
    detail: Detail,
    pub(crate) methods: PerMethod,
    /// Each connection of a client shares this, and records its requests in it.
    pub(crate) activity: Arc<Activity>,
    /// Put requests that this member has applied. Puts in transactions are not counted.
    pub puts: Counter,
    /// Range requests that this member has answered.
    pub ranges: Counter,
    /// Delete requests that this member has applied.
    pub deletes: Counter,
    /// Transactions that this member has applied, and read-only ones that it has answered.
    pub txns: Counter,
    /// Grants of leases that this member has applied, by TTL.
    pub leases_granted: LeaseTtls,
    /// Revocations and expirations of leases that this member has applied.
    pub leases_revoked: Counter,
    /// Failed writes.
    pub proposals_failed: Counter,
    /// Calls whose streams were refused for lack of a leader.
    pub(crate) stepped_aside: Counter,
    /// Linearizable reads that failed while waiting for the read index.
    pub read_indexes_failed: Counter,
    /// Linearizable reads that waited longer than [`SLOW_READ_INDEX`] for the read index.
    pub slow_read_indexes: Counter,
    /// Time to apply each batch of entries.
    pub applies: Histogram,
    /// Batches of entries that took longer than [`SLOW_APPLY`] to apply.
    pub slow_applies: Counter,
    /// Successful checks of `/health`.
    pub health_successes: Counter,
    /// Failed checks of `/health`.
    pub health_failures: Counter,
    /// Heartbeats that this member failed to send.
    pub heartbeat_failures: Counter,
    /// Requests to etcd's services, by client version.
    pub client_requests: ClientRequests,
    /// Metrics of each peer.
    pub peers: Peers,
    /// Current number of watchers that lag behind and read from the store's history.
    pub slow_watchers: AtomicU64,
    /// Current number of watch events waiting to be sent.
    pub pending_events: AtomicU64,
    /// Current number of watch streams.
    pub watch_streams: AtomicU64,
    /// Current number of watchers.
    pub watchers: AtomicU64,
    /// Events sent to watchers.
    pub events: Counter,
    /// Append messages sent to and received from peers.
    pub append_entries: Counter,
    /// Vote and pre-vote messages sent to and received from peers.
    pub request_votes: Counter,
    /// Unix time of the last heartbeat that this member sent or received, in seconds; 0 for none.
    pub last_heartbeat: AtomicU64,
    /// The commit index at startup. `raft_committed_entries_total` counts the entries committed after this index.
    ///
    /// The commit index itself is unsuitable as a counter, because it can decrease slightly after a crash. Prometheus
    /// would assume a reset to zero and count all entries again.
    pub committed_before: AtomicU64,
    pub(crate) watch_sends: WatchSends,
    pub(crate) store_work: store_work::StoreWork,
    pub(crate) health_checks: health_checks::HealthChecks,
    /// Durations of REST requests, by method.
    pub(crate) rest: [Histogram; REST_METHODS.len()],
    pub(crate) sources: Mutex<Vec<Source>>,
}

impl Metrics {
    /// Creates metrics that start at zero.
    pub fn new(detail: Detail) -> Self {
        Metrics {
            detail,
            ..Metrics::default()
        }
    }

    /// What the member has been doing lately.
    pub fn activity(&self) -> &Activity {
        &self.activity
    }

    pub(crate) fn detail(&self) -> &Detail {
        &self.detail
    }

    /// Counts a call that starts now.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub fn begin_call(&self, method: Rpc) -> Call<'_> {
        self.methods.0[method.index()].started.add_one();
        Call {
            metrics: self,
            method,
            started: Instant::now(),
            is_over: false,
        }
    }

    /// Counts a call that ends now with this code.
    pub(crate) fn finish(&self, method: Rpc, started: Instant, code: Code) {
        let metrics = &self.methods.0[method.index()];
        metrics.handled[code as usize].add_one();
        let took = started.elapsed();
        metrics.durations[usize::from(code == Code::Ok)].observe(took);
    }

    /// Executes a REST request and records its duration. Without a `method`, it counts as `other`.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub async fn rest<T>(&self, method: Option<&http::Method>, answering: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let answer = answering.await;
        let others = REST_METHODS.len() - 1;
        let index = REST_METHODS[..others]
            .iter()
            .position(|name| method.is_some_and(|method| method == name));
        self.rest[index.unwrap_or(others)].observe(started.elapsed());
        answer
    }

    /// Counts a message received on a stream.
    pub fn note_received(&self, method: Rpc) {
        self.methods.0[method.index()].received.add_one();
    }

    /// Counts a message sent on a stream.
    pub fn note_sent(&self, method: Rpc) {
        self.methods.0[method.index()].sent.add_one();
    }

    /// The histograms of watch responses. `None` unless durations of RPCs are reported ([`Detail::rpc_durations`]).
    pub fn watch_sends(&self) -> Option<&WatchSends> {
        self.detail.rpc_durations.then_some(&self.watch_sends)
    }

    /// Records the time taken to apply one batch of entries.
    pub fn note_apply(&self, took: Duration) {
        self.applies.observe(took);
        self.activity.note_apply(took);
        if took > SLOW_APPLY {
            self.slow_applies.add_one();
        }
    }

    /// Counts applied commands, regardless of which member received them.
    pub fn note_applied(&self, applied: &[Applied]) {
        let count = |is: fn(&Reply) -> bool| {
            applied
                .iter()
                .filter(|applied| applied.result.as_ref().is_ok_and(is))
                .count() as u64
        };
        self.puts.add(count(|reply| matches!(reply, Reply::Put(_))));
        self.deletes
            .add(count(|reply| matches!(reply, Reply::DeleteRange(_))));
        self.txns.add(count(|reply| matches!(reply, Reply::Txn(_))));
        self.leases_revoked
            .add(count(|reply| matches!(reply, Reply::LeaseRevoked)));
        for applied in applied {
            if let Ok(Reply::LeaseGranted { ttl_s, .. }) = applied.result {
                self.leases_granted.observe(ttl_s);
            }
        }
    }

    /// Registers a function that adds the metrics of another part of the process.
    pub fn source(&self, source: impl Fn(&mut Exposition) + Send + Sync + 'static) {
        self.sources
            .lock()
            .expect("no holder of the lock panics")
            .push(Box::new(source));
    }
}
