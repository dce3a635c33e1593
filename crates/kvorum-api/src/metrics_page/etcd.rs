//! Metrics with etcd's names and buckets, so that dashboards, alerts and scripts written for etcd keep working.

use crate::methods::rpc::{Rpc, RpcLabels};
use crate::metrics::Metrics;
use crate::names::alarm_name;
use crate::prometheus::{Bounds, Counter, Exposition, Histogram};
use crate::replica::handle::ReplicaHandle;
use crate::rpc;

impl Metrics {
    /// Adds the etcd-compatible metrics that `metrics_page.rs` does not cover.
    pub(super) fn render_etcd(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let own = handle.status().id;
        page.counter(
            "etcd_server_slow_read_indexes_total",
            "Linearizable reads that waited longer than 500 ms for the read index.",
        )
        .sample(&[], self.slow_read_indexes.get());
        page.counter(
            "etcd_server_slow_apply_total",
            "Batches of entries that took longer than 100 ms to apply.",
        )
        .sample(&[], self.slow_applies.get());
        page.histogram(
            "etcd_server_apply_duration_seconds",
            "Time to apply one batch of entries.",
        )
        .histogram(
            &[("op", "batch"), ("success", "true"), ("version", "v3")],
            Bounds::Requests,
            &self.applies,
        );
        page.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            "Time to apply one batch of entries, including waits for the store's disk.",
        )
        .histogram(&[], Bounds::Disk, &self.applies);
        page.counter("etcd_server_health_success", "Successful checks of /health.")
            .sample(&[], self.health_successes.get());
        page.counter("etcd_server_health_failures", "Failed checks of /health.")
            .sample(&[], self.health_failures.get());
        page.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that could not be sent.",
        )
        .sample(&[], self.heartbeat_failures.get());
        let limits = handle.space_limits(self.detail().quota_bytes);
        page.gauge(
            "kvorum_soft_quota_bytes",
            "Size of the store at which the prefix that fills it is refused; 0 if there is none.",
        )
        .sample(&[], limits.soft_quota_bytes);
        // etcd's alerts would take a quota of 0 for a full store.
        let quota_bytes = limits.quota_bytes;
        if quota_bytes > 0 {
            page.gauge(
                "etcd_server_quota_backend_bytes",
                "Size of the store at which writes are refused.",
            )
            .sample(&[], quota_bytes);
        }
        self.render_requests(page);
        self.render_upkeep(page);
        self.render_former_names(page, handle);
        self.store_work.render(page);
        self.health_checks.render(page);
        self.watch_sends.render(page);
        self.client_requests.render(page);
        self.peers.render(page, own);

        let auth = handle.state().auth();
        page.gauge(
            "etcd_debugging_auth_revision",
            "Revision of users, roles and permissions.",
        )
        .sample(&[], auth.revision());
        let id = format!("{own:x}");
        let mut family = page.gauge(
            "etcd_debugging_server_alarms",
            "Alarms of this member; 1 for each type that is active.",
        );
        for (alarm, member) in &handle.state().cluster().alarms {
            if *member == own {
                let labels = [("alarm_type", alarm_name(*alarm)), ("server_id", &id)];
                family.sample(&labels, 1);
            }
        }
    }

    /// Adds names of etcd 3.4 that public dashboards still read.
    fn render_former_names(&self, page: &mut Exposition, handle: &ReplicaHandle) {
        let help = "The former name of the metric without `debugging`.";
        page.gauge("etcd_debugging_mvcc_db_total_size_in_bytes", help)
            .sample(&[], handle.store_metrics().disk_bytes);
        for (name, counter) in [
            ("etcd_debugging_mvcc_put_total", &self.puts),
            ("etcd_debugging_mvcc_delete_total", &self.deletes),
            ("etcd_debugging_mvcc_range_total", &self.ranges),
            ("etcd_debugging_mvcc_txn_total", &self.txns),
        ] {
            page.counter(name, help).sample(&[], counter.get());
        }
    }

    /// Adds the durations of unary requests, by method and success.
    pub(super) fn render_requests(&self, page: &mut Exposition) {
        let mut family = page.histogram(
            "etcd_server_request_duration_seconds",
            "Duration of unary requests to etcd's services, by method and success.",
        );
        for (
            RpcLabels {
                service,
                method,
                kind,
            },
            metrics,
        ) in Rpc::all_labels().zip(&self.methods.0)
        {
            if kind != "unary" || !service.starts_with("etcdserverpb.") {
                continue;
            }
            for (success, duration) in ["false", "true"].into_iter().zip(&metrics.durations) {
                if duration.has_any() {
                    let labels = [("success", success), ("type", method)];
                    family.histogram(&labels, Bounds::Requests, duration);
                }
            }
        }
        let mut family = page.histogram(
            "etcd_server_range_duration_seconds",
            "Duration of range requests, by success or failure.",
        );
        let ranges = self.durations(rpc!("KV/Range"));
        for (success, duration) in ["false", "true"].into_iter().zip(ranges) {
            family.histogram(&[("success", success)], Bounds::Requests, duration);
        }
    }

    /// A method's call durations: `[failed, successful]`.
    fn durations(&self, method: Rpc) -> &[Histogram; 2] {
        &self.methods.0[method.index()].durations
    }

    /// Adds metrics of promotions, defragmentations and hashes.
    fn render_upkeep(&self, page: &mut Exposition) {
        let count = |method: Rpc| {
            let metrics = &self.methods.0[method.index()];
            let ok = metrics.handled[0].get();
            let all: u64 = metrics.handled.iter().map(Counter::get).sum();
            (metrics.started.get(), ok, all - ok)
        };
        let (_, promoted, not_promoted) = count(rpc!("Cluster/MemberPromote"));
        page.counter(
            "etcd_server_learner_promote_successes",
            "Successful learner promotion requests handled by this member.",
        )
        .sample(&[], promoted);
        page.counter(
            "etcd_server_learner_promote_failures",
            "Failed learner promotion requests handled by this member.",
        )
        .sample(&[], not_promoted);
        let (started, ok, failed) = count(rpc!("Maintenance/Defragment"));
        page.gauge("etcd_disk_defrag_inflight", "Defragmentations in progress.")
            .sample(&[], started.saturating_sub(ok + failed));
        for (name, help, bounds, method) in [
            (
                "etcd_disk_backend_defrag_duration_seconds",
                "Duration of defragmentations.",
                Bounds::Defragmentation,
                rpc!("Maintenance/Defragment"),
            ),
            (
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to send a snapshot to a client.",
                Bounds::Hashes,
                rpc!("Maintenance/Snapshot"),
            ),
            (
                "etcd_mvcc_hash_duration_seconds",
                "Time to hash the store.",
                Bounds::Hashes,
                rpc!("Maintenance/Hash"),
            ),
            (
                "etcd_mvcc_hash_rev_duration_seconds",
                "Time to hash the history up to a revision.",
                Bounds::Hashes,
                rpc!("Maintenance/HashKV"),
            ),
        ] {
            page.histogram(name, help)
                .histograms(&[], bounds, self.durations(method));
        }
    }
}
