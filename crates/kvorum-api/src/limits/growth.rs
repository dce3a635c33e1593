//! Finds the clients whose streams, watchers or tokens keep growing.
//!
//! Only the lowest count of each period is compared. A burst does not raise it, and a client that starts raises it only
//! once or twice.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::ledger::{ByClient, Resource};
use crate::time::SAMPLE_INTERVAL;

/// A period lasts two minutes.
const SAMPLES_PER_PERIOD: u64 = 12;
/// A leak has risen in this many periods, and by this much in all, without falling in between.
const RISES_MIN: u32 = 6;
const GROWTH_MIN: usize = 100;
/// A count that has not risen for an hour has settled.
const SETTLED_AFTER_SAMPLES: u64 = 360;
const REPORTED_MAX: usize = 3;

/// The course of one count since it last fell or settled. Times are numbers of samples.
struct Trend {
    began: u64,
    first: usize,
    last_rise: u64,
    last: usize,
    rises: u32,
}

impl Trend {
    fn new(count: usize, now: u64) -> Trend {
        Trend {
            began: now,
            first: count,
            last_rise: now,
            last: count,
            rises: 0,
        }
    }

    fn add(&mut self, count: usize, now: u64) {
        if count > self.last {
            self.last = count;
            self.last_rise = now;
            self.rises += 1;
        } else if count < self.last || now - self.last_rise >= SETTLED_AFTER_SAMPLES {
            *self = Trend::new(count, now);
        }
    }

    fn is_leak(&self) -> bool {
        self.rises >= RISES_MIN && self.last - self.first >= GROWTH_MIN
    }
}

/// The trends of the clients that hold something now.
#[derive(Default)]
pub(crate) struct Growth {
    samples: u64,
    /// The lowest counts of the present period.
    lows: ByClient,
    trends: BTreeMap<(Resource, Arc<str>), Trend>,
}

impl Growth {
    /// Call it once in each [`SAMPLE_INTERVAL`].
    pub fn add_sample(&mut self, counts: &ByClient) {
        self.trends.retain(|key, _| counts.contains_key(key));
        self.lows.retain(|key, _| counts.contains_key(key));
        for (key, count) in counts {
            let low = self.lows.entry(key.clone()).or_insert(*count);
            *low = (*low).min(*count);
        }

        self.samples += 1;
        let now = self.samples;
        if now.is_multiple_of(SAMPLES_PER_PERIOD) {
            for (key, low) in std::mem::take(&mut self.lows) {
                self.trends
                    .entry(key)
                    .or_insert(Trend::new(low, now))
                    .add(low, now);
            }
        }
    }

    /// One line for each of the largest leaks.
    pub fn leaks(&self) -> Vec<String> {
        let mut leaks: Vec<_> = self.trends.iter().filter(|(_, trend)| trend.is_leak()).collect();
        leaks.sort_by_key(|(_, trend)| Reverse(trend.last));
        let lines = leaks
            .into_iter()
            .take(REPORTED_MAX)
            .map(|((resource, client), trend)| {
                let minutes = (trend.last_rise - trend.began) * SAMPLE_INTERVAL.as_secs() / 60;
                format!(
                    "the {} of {client} grew from {} to {} in {minutes} minutes",
                    resource.name(),
                    trend.first,
                    trend.last
                )
            });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples: usize, count_at: fn(usize) -> usize) -> Growth {
        let mut growth = Growth::default();
        for sample in 1..=samples {
            let key = (Resource::Watchers, Arc::from("10.0.0.7"));
            growth.add_sample(&ByClient::from([(key, count_at(sample))]));
        }
        growth
    }

    #[test]
    fn a_client_is_named_while_its_count_keeps_growing() {
        let mut growth = after(84, |at| 10 * at);
        assert_eq!(
            growth.leaks(),
            ["the watchers of 10.0.0.7 grew from 10 to 730 in 12 minutes"]
        );
        growth.add_sample(&ByClient::new());
        assert!(growth.trends.is_empty() && growth.lows.is_empty());

        let slow_under_bursts = after(20_000, |at| 1 + at / 100 + at % 3 * 500);
        assert_eq!(slow_under_bursts.leaks().len(), 1);
    }

    #[test]
    fn a_start_bursts_and_a_settled_count_are_no_leaks() {
        assert!(after(200, |at| 1000 * at.min(30)).leaks().is_empty());
        assert!(after(200, |at| 1 + at % 5 * at).leaks().is_empty());
        assert!(after(600, |at| 10 * at.min(200)).leaks().is_empty());
    }
}
