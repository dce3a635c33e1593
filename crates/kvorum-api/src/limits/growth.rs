//! Finds the clients whose streams, watchers or tokens keep growing.
//!
//! Only the lowest count of each period is compared. A burst does not raise it, and a client that starts raises it only
//! once or twice. Many clients can have one name, for example behind a proxy. Each of them brings its own connection, so only
//! growth without additional connections is a leak.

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

/// The course of one count since it last fell or settled, or its client gained connections. Times are numbers of samples.
struct Trend {
    began: u64,
    /// The connections that the client had at the beginning.
    connections: usize,
    first: usize,
    last_rise: u64,
    last: usize,
    rises: u32,
}

impl Trend {
    fn new(count: usize, connections: usize, now: u64) -> Trend {
        Trend {
            began: now,
            connections,
            first: count,
            last_rise: now,
            last: count,
            rises: 0,
        }
    }

    fn add(&mut self, count: usize, connections: usize, now: u64) {
        let has_settled = count == self.last && now - self.last_rise >= SETTLED_AFTER_SAMPLES;
        if count < self.last || has_settled || connections > self.connections {
            *self = Trend::new(count, connections, now);
        } else if count > self.last {
            self.last = count;
            self.last_rise = now;
            self.rises += 1;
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
            let lows = std::mem::take(&mut self.lows);
            for ((resource, client), &low) in &lows {
                let connections = lows.get(&(Resource::Connections, client.clone()));
                let connections = connections.copied().unwrap_or(0);
                self.trends
                    .entry((*resource, client.clone()))
                    .or_insert(Trend::new(low, connections, now))
                    .add(low, connections, now);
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
        with_connections(samples, count_at, |_| 1)
    }

    fn with_connections(
        samples: usize,
        count_at: fn(usize) -> usize,
        connections_at: fn(usize) -> usize,
    ) -> Growth {
        let mut growth = Growth::default();
        let client = Arc::<str>::from("10.0.0.7");
        for sample in 1..=samples {
            growth.add_sample(&ByClient::from([
                ((Resource::Watchers, client.clone()), count_at(sample)),
                ((Resource::Connections, client.clone()), connections_at(sample)),
            ]));
        }
        growth
    }

    #[test]
    fn many_clients_that_start_behind_one_address_are_no_leak_and_hide_none() {
        assert!(with_connections(200, |at| 10 * at, |at| at).leaks().is_empty());

        let coming_and_going = |at| 100 + at / 30 % 2;
        assert_eq!(
            with_connections(200, |at| 10 * at, coming_and_going)
                .leaks()
                .len(),
            1
        );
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
