//! Metrics of the log writer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvorum_api::metrics::{Exposition, Histogram, Metrics};
use kvorum_api::prometheus::Bounds;
use kvorum_raft::Persist;
use kvorum_wal::Stats;

/// Metrics of the log writer.
#[derive(Default)]
pub(crate) struct LogMetrics {
    /// Weak, because the member's metrics own this.
    member: Weak<Metrics>,
    /// How long it took to make each batch durable.
    batches: Histogram,
    bytes: AtomicU64,
    syncs: AtomicU64,
}

impl LogMetrics {
    /// These writes form the next batch.
    pub(crate) fn note_writes<'a>(&self, persists: impl Iterator<Item = &'a Persist>) {
        if let Some(member) = self.member.upgrade() {
            persists.for_each(|persist| member.activity().note_persist(persist));
        }
    }

    /// A batch has become durable.
    pub(crate) fn note_batch(&self, took: Duration) {
        self.batches.observe(took);
        if let Some(member) = self.member.upgrade() {
            member.activity().note_fsync(took);
        }
    }

    pub(crate) fn note_stats(&self, stats: &Stats) {
        self.bytes.store(stats.bytes_written, Ordering::Relaxed);
        self.syncs
            .store(stats.batch_syncs + stats.other_syncs, Ordering::Relaxed);
    }

    fn show(&self, page: &mut Exposition) {
        page.histogram(
            "etcd_disk_wal_fsync_duration_seconds",
            "Time to write and fsync one batch of the log.",
        )
        .histogram(&[], Bounds::Disk, &self.batches);
        page.counter("kvorum_log_fsyncs_total", "fsync calls of the log.")
            .sample(&[], self.syncs.load(Ordering::Relaxed));
        page.counter("etcd_disk_wal_write_bytes_total", "Bytes written to the log.")
            .sample(&[], self.bytes.load(Ordering::Relaxed));
    }

    /// Creates the log writer's metrics and adds them to the member's metrics page.
    pub(crate) fn on(metrics: &Arc<Metrics>) -> Arc<LogMetrics> {
        let log_metrics = Arc::new(LogMetrics {
            member: Arc::downgrade(metrics),
            ..LogMetrics::default()
        });
        let shown = log_metrics.clone();
        metrics.source(move |page| shown.show(page));
        log_metrics
    }
}
