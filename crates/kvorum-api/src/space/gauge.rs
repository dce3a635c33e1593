//! What the applier, the writes and the monitor of one member share about its space.
//!
//! An admitted write counts from its admission until the first measurement after its end.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum_model::{Quotas, Revision};
use tokio::sync::Notify;

use super::advice::Refusal;
use super::culprits::Culprits;
use crate::mutex::lock;

/// A refusal is reported for so long, so that regular compactions do not reset its alert.
const REFUSAL_REPORTED: Duration = Duration::from_secs(15 * 60);

/// The applier's measurement for the soft quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// The cluster's settings.
    pub quotas: Quotas,
    /// The size without known garbage, and with a soft quota without the records of deletions. Unlike the charge for the quota, it also grows during a survey.
    pub used_bytes: u64,
    /// The part of that size which is in memtables.
    pub unflushed_bytes: u64,
    /// The last compaction whose garbage is not in that size.
    pub settled_compaction: Revision,
    /// Whether the size deserves a warning.
    pub is_low: bool,
    /// The number of members that may admit writes.
    pub members: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Gauge {
    /// The sum of all claims since the start.
    claimed_bytes: AtomicU64,
    /// The sum of the claims whose writes have ended.
    ended_bytes: AtomicU64,
    /// Wakes the monitor.
    pub measured: Notify,
    culprits: Mutex<Option<Arc<Culprits>>>,
    refusal: Mutex<Option<(Instant, Refusal)>>,
}

impl Gauge {
    /// The claims that a measurement includes, if it is taken now.
    pub fn ended_bytes(&self) -> u64 {
        self.ended_bytes.load(Ordering::Relaxed)
    }

    /// Claims space for a write. `measured_bytes` is [`Gauge::ended_bytes`] at the last measurement.
    #[inline]
    pub fn claim(&self, bytes: u64, measured_bytes: u64) -> Claim<'_> {
        let before = self.claimed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Claim {
            gauge: self,
            bytes,
            ahead_bytes: before.saturating_sub(measured_bytes),
        }
    }

    /// Ends the writes that have claimed so many bytes.
    #[inline]
    pub fn end(&self, bytes: u64) {
        self.ended_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The result of the last search, while space is low.
    pub fn culprits(&self) -> Option<Arc<Culprits>> {
        lock(&self.culprits).clone()
    }

    pub fn set_culprits(&self, culprits: Option<Culprits>) {
        *lock(&self.culprits) = culprits.map(Arc::new);
    }

    pub fn note_refusal(&self, refusal: Refusal) {
        *lock(&self.refusal) = Some((Instant::now(), refusal));
    }

    /// The age of the last refusal and its reason, if it is still reported.
    pub fn recent_refusal(&self) -> Option<(Duration, Refusal)> {
        let (at, refusal) = lock(&self.refusal).clone()?;
        let age = at.elapsed();
        (age < REFUSAL_REPORTED).then_some((age, refusal))
    }
}

/// The space of one write. Dropping it ends the write.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    gauge: &'a Gauge,
    bytes: u64,
    /// The earlier claims that the measurement may lack.
    pub ahead_bytes: u64,
}

impl Claim<'_> {
    /// Keeps the space claimed, and returns its size for [`Gauge::end`].
    pub fn keep(mut self) -> u64 {
        std::mem::take(&mut self.bytes)
    }

    /// Gives the space back at once, because the write was not proposed.
    pub fn withdraw(mut self) {
        self.gauge
            .claimed_bytes
            .fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Claim<'_> {
    #[inline]
    fn drop(&mut self) {
        self.gauge.end(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_counts_until_the_first_measurement_after_its_end() {
        let gauge = Gauge::default();
        let write = gauge.claim(100, 0);
        gauge.claim(7, 0).withdraw();
        let during = gauge.ended_bytes();
        drop(write);
        assert_eq!(gauge.claim(0, during).ahead_bytes, 100);
        assert_eq!(gauge.claim(0, gauge.ended_bytes()).ahead_bytes, 0);
    }
}
