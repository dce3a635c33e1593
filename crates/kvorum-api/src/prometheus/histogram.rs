//! Histograms of durations.
//!
//! Each duration is counted once, in a bucket that is fine enough for all [`Bounds`]. So one histogram can be exported
//! under several names, with the bucket bounds that etcd uses for each. Dashboards and scripts refer to these bounds.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets that a histogram is exported with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bounds {
    /// From 10 µs to 5 s: kvorum's own metrics.
    Own,
    /// From 100 µs to 52 s: requests.
    Requests,
    /// From 100 µs to 3 s: round trips between members.
    RoundTrips,
    /// From 1 ms to 8 s: disk operations.
    Disk,
    /// From 10 ms to 164 s: hashes over the whole history.
    Hashes,
    /// From 100 ms to 410 s: defragmentation.
    Defragmentation,
    /// From 100 ms to 51 s: transfers of snapshots to other members.
    Snapshots,
    /// From 5 ms to 10 s: the default of Prometheus' libraries, for gRPC calls.
    Calls,
}

impl Bounds {
    const ALL: [Bounds; 8] = [
        Bounds::Own,
        Bounds::Requests,
        Bounds::RoundTrips,
        Bounds::Disk,
        Bounds::Hashes,
        Bounds::Defragmentation,
        Bounds::Snapshots,
        Bounds::Calls,
    ];

    /// The bounds in microseconds, ascending.
    pub fn micros(self) -> Vec<u64> {
        let doubled = |first: u64, count: u32| (0..count).map(|n| first << n).collect();
        match self {
            Bounds::Own => doubled(10, 20),
            Bounds::Requests => doubled(100, 20),
            Bounds::RoundTrips => doubled(100, 16),
            Bounds::Disk => doubled(1_000, 14),
            Bounds::Hashes => doubled(10_000, 15),
            Bounds::Defragmentation => doubled(100_000, 13),
            Bounds::Snapshots => doubled(100_000, 10),
            Bounds::Calls => [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000]
                .map(|millis| millis * 1_000)
                .to_vec(),
        }
    }
}

/// The union of all bounds in microseconds, ascending.
static FINE: LazyLock<Vec<u64>> = LazyLock::new(|| {
    let mut all: Vec<u64> = Bounds::ALL.into_iter().flat_map(Bounds::micros).collect();
    all.sort_unstable();
    all.dedup();
    all
});

/// A histogram of durations.
#[derive(Debug)]
pub struct Histogram {
    /// One bucket per bound in [`FINE`], and one for values above the last.
    buckets: Box<[AtomicU64]>,
    sum_micros: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Histogram {
            buckets: (0..=FINE.len()).map(|_| AtomicU64::new(0)).collect(),
            sum_micros: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    /// Counts one duration.
    pub fn observe(&self, duration: Duration) {
        let micros = duration.as_micros() as u64;
        let bucket = FINE.partition_point(|bound| *bound < micros);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Whether the histogram contains any duration.
    pub fn has_any(&self) -> bool {
        self.buckets.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// The number of durations in each bucket of `bounds`, followed by the number above the last bound.
    pub fn counts(&self, bounds: Bounds) -> Vec<u64> {
        let mut counts = Vec::new();
        let mut from = 0;
        let sum = |range: std::ops::Range<usize>| {
            let buckets = self.buckets[range].iter();
            buckets.map(|count| count.load(Ordering::Relaxed)).sum()
        };
        for bound in bounds.micros() {
            let to = FINE.partition_point(|fine| *fine <= bound);
            counts.push(sum(from..to));
            from = to;
        }
        counts.push(sum(from..self.buckets.len()));
        counts
    }

    /// The sum of all durations, in seconds.
    pub fn sum_seconds(&self) -> f64 {
        self.sum_micros.load(Ordering::Relaxed) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(bounds: Bounds, micros: u64, bucket: usize) {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_micros(micros));
        let hit = histogram.counts(bounds).iter().position(|count| *count == 1);
        assert_eq!(hit, Some(bucket), "{micros} µs in {bounds:?}");
    }

    #[test]
    fn a_bound_belongs_to_its_bucket() {
        check(Bounds::Own, 0, 0);
        check(Bounds::Own, 10, 0);
        check(Bounds::Own, 11, 1);
        check(Bounds::Own, 10 << 19, 19);
        check(Bounds::Own, (10 << 19) + 1, 20);
        check(Bounds::Own, u64::MAX / 2, 20);
        for bounds in Bounds::ALL {
            for (bucket, bound) in bounds.micros().into_iter().enumerate() {
                check(bounds, bound, bucket);
                check(bounds, bound + 1, bucket + 1);
            }
        }
    }
}
