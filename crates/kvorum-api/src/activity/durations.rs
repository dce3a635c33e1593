//! Durations of a short span of time, counted finely enough for quantiles.

use std::time::Duration;

/// Buckets for each doubling, so a quantile is at most a quarter too high.
const PARTS: u64 = 4;
/// The last bucket has everything above two minutes.
const BUCKETS: usize = 26 * PARTS as usize;

#[derive(Clone, Debug)]
pub(super) struct Durations([u64; BUCKETS]);

impl Default for Durations {
    fn default() -> Self {
        Durations([0; BUCKETS])
    }
}

impl Durations {
    pub fn add(&mut self, took: Duration, count: u64) {
        let micros = (took.as_micros() as u64).max(PARTS);
        let shift = micros.ilog2() - PARTS.ilog2();
        let bucket = u64::from(shift) * PARTS + (micros >> shift) - PARTS;
        self.0[(bucket as usize).min(BUCKETS - 1)] += count;
    }

    pub fn merge(mut self, other: &Durations) -> Durations {
        self.0
            .iter_mut()
            .zip(other.0)
            .for_each(|(own, count)| *own += count);
        self
    }

    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The end of the bucket with this quantile, in µs; 0 without durations.
    pub fn quantile_us(&self, quantile: f64) -> u64 {
        let (wanted, mut seen) = ((self.count() as f64 * quantile).ceil().max(1.0) as u64, 0);
        let bucket = self.0.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        bucket.map_or(0, |bucket| {
            (PARTS + bucket as u64 % PARTS + 1) << (bucket as u64 / PARTS)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_at_most_a_quarter_too_high() {
        assert_eq!(Durations::default().quantile_us(0.5), 0);
        for micros in [4, 5, 100, 1023, 1024, 700_000, 60_000_000] {
            let mut durations = Durations::default();
            durations.add(Duration::ZERO, 98);
            durations.add(Duration::from_micros(micros), 2);
            assert!((micros..=micros + micros / 4).contains(&durations.quantile_us(0.99)));
            assert_eq!(durations.quantile_us(0.5), 5);
        }
    }
}
