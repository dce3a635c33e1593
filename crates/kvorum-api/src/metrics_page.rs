//! The page `/metrics`, in the Prometheus text format. It joins the counters of [`crate::metrics`] with the status that
//! the replica and the store have published. Metrics taken over from etcd, or from another system that kvorum replaces,
//! keep their original names.

mod etcd;
mod process;

use std::sync::atomic::Ordering;

use kvorum_raft::Role;

use crate::methods::rpc::{Rpc, RpcLabels};
use crate::metrics::{CODES, LeaseTtls, Metrics, REST_METHODS, store_work};
use crate::prometheus::{Bounds, Exposition};
use crate::replica::handle::ReplicaHandle;

/// Whether a healthy member may keep such a call waiting: for a lock, for a search, or for another site. etcd's alert on slow requests
/// must not see these calls.
fn may_take_long(rpc: &RpcLabels) -> bool {
    rpc.service.starts_with("kvorum.") || matches!(rpc.method, "Lock" | "Campaign")
}

impl Metrics {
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
        if self.detail().rpc_durations {
            for (metric, help, is_for_long_calls) in [
                (
                    "grpc_server_handling_seconds",
                    "Duration of RPCs on the server.",
                    false,
                ),
                (
                    "kvorum_grpc_handling_seconds",
                    "Duration of Lock, Campaign and the RPCs of kvorum.v1.",
                    true,
                ),
            ] {
                let mut family = page.histogram(metric, help);
                for (name, metrics) in rows().filter(|(_, metrics)| metrics.started.get() > 0) {
                    if may_take_long(&name) == is_for_long_calls {
                        family.histograms(&labels(&name), Bounds::Calls, &metrics.durations);
                    }
                }
            }
        }
        let mut family = page.histogram(
            "kvorum_rest_handling_seconds",
            "Duration of REST requests. Requests for a lock count as the method other.",
        );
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
