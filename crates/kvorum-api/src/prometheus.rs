//! Counters and histograms for hot paths, and their output in Prometheus' text format.

mod exposition;
mod histogram;

use std::sync::atomic::{AtomicU64, Ordering};

pub use self::exposition::{Exposition, Family};
pub use self::histogram::{Bounds, Histogram};

/// A counter: a number that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn add_one(&self) {
        self.add(1);
    }

    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
