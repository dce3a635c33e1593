//! Metrics in the Prometheus text format. Metrics taken over from etcd, or from another system that kvorum replaces,
//! keep their original names.
//!
//! No registry library is used. Counters are plain atomics in one struct, so counting on the hot path is one relaxed
//! addition, without a look-up or a label set. Metrics of the replica and the store are read from their published
//! status when the page is requested. Other parts of the process register their metrics with [`Metrics::source`].

mod clients;
mod etcd;
mod health_checks;
mod peers;
mod process;
mod store_work;
mod watch_sends;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_metrics::Bounds;
pub use kvorum_metrics::{Counter, Exposition, Family, Histogram};
use kvorum_model::Reply;
use kvorum_mvcc::Applied;
pub use kvorum_port::Traffic;
use kvorum_raft::Role;
use tonic::{Code, Status};

pub use self::clients::ClientRequests;
pub use self::peers::{PeerMetrics, Peers, Transfers};
pub use self::watch_sends::{WatchSend, WatchSends};
use crate::activity::Activity;
use crate::methods::rpc::{Rpc, RpcLabels};
#[allow(deprecated)]
pub use crate::released::{PeerFigures, method::Method};
use crate::replica::handle::ReplicaHandle;

/// A histogram of lease TTLs. As in etcd, the upper bounds of the buckets are powers of two, from 1 s to 2²³ s (97
/// days).
#[derive(Debug, Default)]
pub struct LeaseTtls {
    buckets: [Counter; LeaseTtls::BOUNDS + 1],
    sum_s: Counter,
}

impl LeaseTtls {
    const BOUNDS: usize = 24;

    fn observe(&self, ttl_s: i64) {
        let ttl_s = u64::try_from(ttl_s).unwrap_or(0);
        let bucket = (u64::BITS - ttl_s.saturating_sub(1).leading_zeros()) as usize;
        self.buckets[bucket.min(Self::BOUNDS)].add_one();
        self.sum_s.add(ttl_s);
    }

    fn counts(&self) -> [u64; LeaseTtls::BOUNDS + 1] {
        self.buckets.each_ref().map(Counter::get)
    }
}

const CODES: [&str; 17] = [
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
const REST_METHODS: [&str; 4] = ["GET", "POST", "DELETE", "other"];

#[derive(Debug, Default)]
struct MethodMetrics {
    started: Counter,
    /// Messages received on request streams. Excludes methods that take a single request.
    received: Counter,
    /// Messages sent on response streams. Excludes unary responses.
    sent: Counter,
    handled: [Counter; CODES.len()],
    /// Call durations: `[failed, successful]`.
    durations: [Histogram; 2],
}

/// The metrics of each method, by [`Rpc::index`].
#[derive(Debug)]
struct PerMethod([MethodMetrics; Rpc::COUNT]);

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
type Source = Box<dyn Fn(&mut Exposition) + Send + Sync>;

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
    methods: PerMethod,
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
    watch_sends: WatchSends,
    store_work: store_work::StoreWork,
    health_checks: health_checks::HealthChecks,
    /// Durations of REST requests, by method.
    rest: [Histogram; REST_METHODS.len()],
    sources: Mutex<Vec<Source>>,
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

    /// Executes a REST request and records its duration.
    #[allow(clippy::disallowed_methods)] // metrics may read the clock: no replicated state depends on them
    pub async fn rest<T>(&self, method: &http::Method, answering: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let answer = answering.await;
        let others = REST_METHODS.len() - 1;
        let index = REST_METHODS[..others].iter().position(|name| method == name);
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

    /// Renders all metrics in the Prometheus text format.
    pub fn render(&self, handle: &ReplicaHandle, version: &str) -> String {
        let mut page = Exposition::with_capacity(16 * 1024);
        self.render_calls(&mut page);
        self.render_replica(&mut page, handle);
        self.render_store(&mut page, handle);
        self.render_leases(&mut page, handle);
        self.render_replaced(&mut page, handle);
        let labels = [("server_version", version)];
        page.gauge(
            "etcd_server_version",
            "Version of this server as a label; always 1.",
        )
        .sample(&labels, 1);
        let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
        page.gauge(
            "etcd_cluster_version",
            "Version of the cluster as a label; always 1.",
        )
        .sample(&[("cluster_version", minor)], 1);
        process::render(&mut page);
        for source in self.sources.lock().expect("no holder of the lock panics").iter() {
            source(&mut page);
        }
        page.into_text()
    }

    fn render_calls(&self, page: &mut Exposition) {
        let rows = || Rpc::all_labels().zip(&self.methods.0);
        let labels = |&RpcLabels {
                          service,
                          method,
                          kind,
                      }: &RpcLabels| {
            [
                ("grpc_method", method),
                ("grpc_service", service),
                ("grpc_type", kind),
            ]
        };
        let mut family = page.counter("grpc_server_started_total", "RPCs started on the server.");
        for (name, metrics) in rows() {
            family.sample(&labels(&name), metrics.started.get());
        }
        let mut family = page.counter(
            "grpc_server_handled_total",
            "RPCs completed on the server, by code.",
        );
        for (name, metrics) in rows() {
            for (code, count) in CODES
                .iter()
                .zip(&metrics.handled)
                .filter(|(_, count)| count.get() > 0)
            {
                let [method, service, kind] = labels(&name);
                family.sample(&[("grpc_code", code), method, service, kind], count.get());
            }
        }
        let mut family = page.counter(
            "grpc_server_msg_received_total",
            "RPC messages received on the server.",
        );
        for (name, metrics) in rows() {
            // `received` counts only streamed requests. If a method takes a single request, count one per call.
            let calls = if name.kind == "bidi_stream" {
                0
            } else {
                metrics.started.get()
            };
            family.sample(&labels(&name), calls + metrics.received.get());
        }
        let mut family = page.counter("grpc_server_msg_sent_total", "RPC messages sent by the server.");
        for (name, metrics) in rows() {
            let answers = if name.kind == "unary" {
                metrics.handled[0].get()
            } else {
                0
            };
            family.sample(&labels(&name), answers + metrics.sent.get());
        }
        if self.detail.rpc_durations {
            let mut family =
                page.histogram("grpc_server_handling_seconds", "Duration of RPCs on the server.");
            for (name, metrics) in rows().filter(|(_, metrics)| metrics.started.get() > 0) {
                family.histograms(&labels(&name), Bounds::Calls, &metrics.durations);
            }
        }
        let mut family = page.histogram("kvorum_rest_handling_seconds", "Duration of REST requests.");
        for (method, metrics) in REST_METHODS.iter().zip(&self.rest) {
            family.histogram(&[("method", method)], Bounds::Own, metrics);
        }
    }

    fn render_replica(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let status = handle.status();
        let is = |yes: bool| u64::from(yes);
        page.gauge("etcd_server_has_leader", "Whether this member has a leader.")
            .sample(&[], is(status.leader != 0));
        page.gauge("etcd_server_is_leader", "Whether this member is the leader.")
            .sample(&[], is(status.role == Role::Leader));
        page.gauge("etcd_server_is_learner", "Whether this member is a learner.")
            .sample(&[], is(status.is_learner()));
        page.counter("etcd_server_leader_changes_seen_total", "Leader changes.")
            .sample(&[], status.leader_changes);
        page.gauge("etcd_server_proposals_committed_total", "Commit index.")
            .sample(&[], status.commit);
        page.gauge("etcd_server_proposals_applied_total", "Applied index.")
            .sample(&[], status.applied);
        page.gauge(
            "etcd_server_proposals_pending",
            "Writes in progress from clients of this member.",
        )
        .sample(&[], status.writes_waiting as u64);
        page.counter("etcd_server_proposals_failed_total", "Failed writes.")
            .sample(&[], self.proposals_failed.get());
        page.counter(
            "kvorum_stepped_aside_total",
            "Calls refused for lack of a leader, so that their clients try another member.",
        )
        .sample(&[], self.stepped_aside.get());
        page.counter(
            "etcd_server_read_indexes_failed_total",
            "Linearizable reads that failed while waiting for the read index.",
        )
        .sample(&[], self.read_indexes_failed.get());
        self.render_etcd(page, handle);
        let id = format!("{:x}", status.id);
        page.gauge("etcd_server_id", "This member's ID as a label; always 1.")
            .sample(&[("server_id", &id)], 1);
        page.gauge(
            "kvorum_pending_requests",
            "Requests waiting for the consensus core.",
        )
        .sample(&[], handle.pending().len() as u64);
        page.gauge("kvorum_log_last_index", "Index of the last log entry.")
            .sample(&[], status.last.index);
        page.gauge(
            "kvorum_log_persisted_index",
            "Index of the last log entry on disk.",
        )
        .sample(&[], status.persisted);
        page.gauge(
            "kvorum_store_flushed_index",
            "Index of the last entry flushed by the store.",
        )
        .sample(&[], status.flushed);
        page.gauge("kvorum_space_exhausted", "Whether the disk is full.")
            .sample(&[], is(status.space_exhausted));
        if status.role == Role::Leader {
            let mut family = page.gauge(
                "kvorum_peer_match_index",
                "Index of the last log entry known to be on a peer.",
            );
            for peer in &status.peers {
                family.sample(&[("To", &format!("{:x}", peer.id))], peer.matched);
            }
            let mut family = page.gauge(
                "kvorum_peer_active",
                "Whether a peer answered within the last election timeout.",
            );
            for peer in &status.peers {
                family.sample(&[("To", &format!("{:x}", peer.id))], is(peer.active));
            }
        }
    }

    fn render_store(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let (facts, store_metrics) = (handle.state().facts(), handle.store_metrics());
        page.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the store on disk, in bytes.",
        )
        .sample(&[], store_metrics.disk_bytes);
        page.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Size of the store without its garbage, in bytes. The quota limits this size.",
        )
        .sample(&[], handle.store_bytes_in_use());
        store_work::render_upkeep(page, handle.store().1.store);
        page.gauge("etcd_debugging_mvcc_keys_total", "Live keys.")
            .sample(&[], facts.keys);
        page.gauge("etcd_debugging_mvcc_current_revision", "Current revision.")
            .sample(&[], facts.revision as u64);
        page.gauge("etcd_debugging_mvcc_compact_revision", "Compacted revision.")
            .sample(&[], facts.compacted as u64);
        page.counter("etcd_mvcc_put_total", "Puts applied.")
            .sample(&[], self.puts.get());
        page.counter("etcd_mvcc_range_total", "Ranges read.")
            .sample(&[], self.ranges.get());
        page.counter("etcd_mvcc_delete_total", "Deletions applied.")
            .sample(&[], self.deletes.get());
        page.counter(
            "etcd_mvcc_txn_total",
            "Transactions applied, and read-only transactions answered.",
        )
        .sample(&[], self.txns.get());
        page.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.")
            .sample(&[], self.watch_streams.load(Ordering::Relaxed));
        page.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.")
            .sample(&[], self.watchers.load(Ordering::Relaxed));
        page.gauge(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Watchers that lag behind and read from the store's history.",
        )
        .sample(&[], self.slow_watchers.load(Ordering::Relaxed));
        page.gauge(
            "etcd_debugging_mvcc_pending_events_total",
            "Events not yet sent to watchers.",
        )
        .sample(&[], self.pending_events.load(Ordering::Relaxed));
        page.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.")
            .sample(&[], self.events.get());
        page.gauge("kvorum_voters", "Voters in this member's configuration.")
            .sample(&[], handle.status().configuration.voters.len() as u64);
        page.gauge("kvorum_sessions", "Open sessions.")
            .sample(&[], store_metrics.sessions);
    }

    fn render_leases(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let (status, granted) = (handle.status(), self.leases_granted.counts());
        page.counter("etcd_debugging_lease_granted_total", "Leases granted.")
            .sample(&[], granted.iter().sum());
        page.counter("etcd_debugging_lease_revoked_total", "Leases revoked or expired.")
            .sample(&[], self.leases_revoked.get());
        page.counter(
            "etcd_debugging_lease_renewed_total",
            "Lease renewals that this member answered as the leader.",
        )
        .sample(&[], status.leases_renewed);
        let bounds: Vec<f64> = (0..LeaseTtls::BOUNDS).map(|n| (1u64 << n) as f64).collect();
        page.histogram(
            "etcd_debugging_lease_ttl_total",
            "TTLs of leases granted, in seconds.",
        )
        .buckets(&[], &bounds, &granted, self.leases_granted.sum_s.get() as f64);
        page.gauge("kvorum_leases", "Current leases.")
            .sample(&[], status.leases as u64);
    }

    fn render_replaced(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let status = handle.status();
        page.counter("raft_leader_elections_total", "Leader changes.")
            .sample(&[], status.leader_changes);
        page.counter("raft_append_entries_total", "Append messages sent and received.")
            .sample(&[], self.append_entries.get());
        page.counter("raft_request_vote_total", "Vote messages sent and received.")
            .sample(&[], self.request_votes.get());
        page.counter(
            "raft_committed_entries_total",
            "Log entries committed since the process started.",
        )
        .sample(
            &[],
            status
                .commit
                .saturating_sub(self.committed_before.load(Ordering::Relaxed)),
        );
        // A leader reports the current time as its last heartbeat. Otherwise the metric would go stale in a one-member
        // cluster, where no heartbeats are sent.
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let heartbeat = match (status.role, now) {
            (Role::Leader, Ok(now)) => now.as_secs(),
            _ => self.last_heartbeat.load(Ordering::Relaxed),
        };
        page.gauge("raft_last_heartbeat", "Unix time of the last heartbeat.")
            .sample(&[], heartbeat);
        page.gauge("raft_current_term", "Current term.")
            .sample(&[], status.term);
        let state = match status.role {
            Role::Follower => 0,
            Role::PreCandidate | Role::Candidate => 1,
            Role::Leader => 2,
        };
        page.gauge("raft_node_state", "Role: 0 follower, 1 candidate, 2 leader.")
            .sample(&[], state);
        page.gauge("raft_is_leader", "Whether this member is the leader.")
            .sample(&[], u64::from(status.role == Role::Leader));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
