//! The metrics of the store's merges, and etcd's metrics of compactions, expired leases and the size of puts.

use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use kvorum_mvcc::WorkTally;
use kvorum_mvcc::lsm::Upkeep;

use super::{Counter, Exposition, Histogram, Metrics};
use crate::prometheus::Bounds;

#[derive(Debug, Default)]
pub(crate) struct StoreWork {
    put_bytes: Counter,
    leases_expired: Counter,
    versions_removed: Counter,
    compactions: Mutex<Compactions>,
}

#[derive(Debug, Default)]
struct Compactions {
    running_since: Option<Instant>,
    last_unix_seconds: u64,
    pauses: Histogram,
    totals: Histogram,
}

impl Metrics {
    /// Records the state machine's work, after a step of maintenance that began at `started`.
    pub fn note_store_work(&self, tally: WorkTally, started: Instant) {
        let work = &self.store_work;
        work.put_bytes.add(tally.put_bytes);
        work.leases_expired.add(tally.leases_expired);
        work.versions_removed.add(tally.versions_removed);
        if tally.removal_steps == 0 {
            return;
        }
        let mut compactions = work.compactions.lock().expect("no holder of the lock panics");
        compactions.pauses.observe(started.elapsed());
        let since = *compactions.running_since.get_or_insert(started);
        if tally.has_removed_all {
            compactions.running_since = None;
            compactions.totals.observe(since.elapsed());
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            compactions.last_unix_seconds = now.map_or(0, |now| now.as_secs());
        }
    }
}

impl StoreWork {
    pub(crate) fn render(&self, page: &mut Exposition) {
        page.gauge(
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "Size of the keys and values put since the start.",
        )
        .sample(&[], self.put_bytes.get());
        page.counter(
            "etcd_debugging_server_lease_expired_total",
            "Expirations of leases that this member has applied.",
        )
        .sample(&[], self.leases_expired.get());
        let compactions = self.compactions.lock().expect("no holder of the lock panics");
        page.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "Unix time at which the last compaction ended; 0 after a start.",
        )
        .sample(&[], compactions.last_unix_seconds);
        page.counter(
            "etcd_debugging_mvcc_db_compaction_keys_total",
            "Versions that compactions have removed.",
        )
        .sample(&[], self.versions_removed.get());
        for (name, help, bounds, histogram) in [
            (
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "Time for which one step of a compaction delays writes.",
                Bounds::Disk,
                &compactions.pauses,
            ),
            (
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "Time from the first step of a compaction to its last.",
                Bounds::Defragmentation,
                &compactions.totals,
            ),
        ] {
            let millis: Vec<f64> = bounds
                .micros()
                .iter()
                .map(|micros| *micros as f64 / 1e3)
                .collect();
            page.histogram(name, help).buckets(
                &[],
                &millis,
                &histogram.counts(bounds),
                histogram.sum_seconds() * 1e3,
            );
        }
    }
}

pub(crate) fn render_upkeep(page: &mut Exposition, upkeep: Upkeep) {
    page.gauge(
        "kvorum_store_garbage_bytes",
        "Deleted and compacted data that the store has found and not yet freed.",
    )
    .sample(&[], upkeep.garbage_bytes);
    page.gauge(
        "kvorum_store_merge_debt_bytes",
        "Size of the tables whose merge is due.",
    )
    .sample(&[], upkeep.merge_debt_bytes);
    page.gauge(
        "kvorum_store_runs",
        "Sorted runs that a read of the newest revision may have to search.",
    )
    .sample(&[], upkeep.runs as u64);
    page.counter(
        "kvorum_store_merges_failed_total",
        "Merges that found no space on the disk.",
    )
    .sample(&[], upkeep.failed_merges);
    page.counter(
        "kvorum_store_backpressure_seconds_total",
        "Time for which writes have waited for flushes and merges.",
    )
    .sample_float(&[], upkeep.backpressure.as_secs_f64());
}
