//! The list of the resources that clients can use up. Their metrics and early warnings follow from it.

use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_model::limits::{API_TOKENS_MAX, SESSIONS_MAX};

use crate::activity::{SAMPLE_INTERVAL, trace};
use crate::auth::tokens::TOKENS_MAX;
use crate::condition::Condition;
use crate::limits::growth::Growth;
use crate::limits::ledger::{ByClient, Resource};
use crate::member::MemberApi;
use crate::prometheus::Exposition;
use crate::replica::watching::watchers_max;

/// The use that gets a warning. The share of a single connection ends above it, at 77 % in the case of streams.
const WARNING_PERCENT: u64 = 70;

/// The memory of one lease, in bytes.
const LEASE_BYTES: usize = 275;
/// Leases should stay within this part of the memory budget: one in so many bytes. No grant is refused, because that would stop
/// everybody's locks.
const LEASES_PART: usize = 4;

/// How much of one resource is in use.
struct Usage {
    /// The label `resource` of the metrics.
    name: &'static str,
    used: u64,
    max: u64,
    /// The client that holds the most, and how much.
    largest: Option<String>,
}

impl Usage {
    fn is_near_limit(&self) -> bool {
        self.used * 100 > self.max.saturating_mul(WARNING_PERCENT)
    }

    fn warning(&self) -> String {
        let Usage { name, used, max, .. } = self;
        match &self.largest {
            Some(largest) => format!("{name} at {used} of {max} ({largest})"),
            None => format!("{name} at {used} of {max}"),
        }
    }
}

impl MemberApi {
    fn usages(&self, holders: &ByClient) -> Vec<Usage> {
        let largest = |resource: Resource| {
            let of_resource = holders.iter().filter(|((held, _), _)| *held == resource);
            let ((_, client), count) = of_resource.max_by_key(|(_, count)| **count)?;
            Some(format!("{client} holds {count} {}", resource.name()))
        };
        let memory = self.reads.memory();
        let pending = self.handle.pending();
        let mut usages = vec![
            Usage {
                name: "pending-requests",
                used: pending.most_waits() as u64,
                max: pending.waits_max() as u64,
                largest: None,
            },
            Usage {
                name: "request-memory",
                used: memory.calls().used() as u64,
                max: memory.calls().max() as u64,
                largest: largest(Resource::Streams),
            },
            Usage {
                name: "upload-memory",
                used: self.writes.used_by_uploads() as u64,
                max: self.writes.max() as u64,
                largest: None,
            },
            Usage {
                name: "write-memory",
                used: self.writes.used() as u64,
                max: self.writes.max() as u64,
                largest: None,
            },
            Usage {
                name: "watchers",
                used: self.metrics.watchers.load(Ordering::Relaxed),
                max: watchers_max(memory.events()) as u64,
                largest: largest(Resource::Watchers),
            },
            Usage {
                name: "tokens",
                used: self.handle.tokens().count() as u64,
                max: TOKENS_MAX as u64,
                largest: largest(Resource::Tokens),
            },
            Usage {
                name: "api-tokens",
                used: self.handle.state().auth().api_tokens().len() as u64,
                max: API_TOKENS_MAX as u64,
                largest: None,
            },
            Usage {
                name: "sessions",
                used: self.handle.store_metrics().sessions,
                max: SESSIONS_MAX as u64,
                largest: None,
            },
            Usage {
                name: "idempotency-keys",
                used: self.handle.store_metrics().idempotency_keys,
                max: self.options.idempotency_keys_max().into(),
                largest: None,
            },
            Usage {
                name: "leases",
                used: self.handle.status().leases as u64,
                max: (self.options.memory_budget / LEASES_PART / LEASE_BYTES) as u64,
                largest: None,
            },
        ];
        usages.extend(self.metrics.activity().client_port.get().map(|port| {
            Usage {
                name: "connections",
                used: port.connections(),
                max: port.connections_max(),
                largest: port
                    .largest_host()
                    .map(|(host, count)| format!("{host} holds {count}")),
            }
        }));
        usages
    }

    /// Adds the metrics of the bounded resources.
    pub fn render_limits(&self, page: &mut Exposition) {
        let holders = self.metrics.activity().ledger.by_client();
        let usages = self.usages(&holders);
        let mut family = page.gauge("kvorum_resource_used", "Use of a resource that clients share.");
        for usage in &usages {
            family.sample(&[("resource", usage.name)], usage.used);
        }
        let mut family = page.gauge("kvorum_resource_limit", "Limit of a resource that clients share.");
        for usage in &usages {
            family.sample(&[("resource", usage.name)], usage.max);
        }

        let streams = holders.iter().filter(|((held, _), _)| *held == Resource::Streams);
        page.gauge("kvorum_client_streams", "Open streams of clients.")
            .sample(&[], streams.map(|(_, count)| *count as u64).sum());
        page.counter(
            "kvorum_watchers_refused_total",
            "Watchers refused because of a limit.",
        )
        .sample(&[], self.watch.refused());
        page.counter(
            "kvorum_tokens_evicted_total",
            "Valid tokens ended to make room for new ones.",
        )
        .sample(&[], self.handle.tokens().evicted());
    }

    /// Counts a new token for the client of the present request.
    pub fn note_login(&self, token: &str, user: &str) {
        if let Some(claim) = trace::claim_token(user) {
            self.handle.tokens().attribute(token, claim);
        }
    }

    /// Frees expired tokens, and keeps the conditions about limits and leaks up to date. It never returns.
    pub async fn monitor_limits(self) {
        let mut monitor = Monitor::default();
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now = Instant::now();
            while self.handle.tokens().expire_some(now) {
                tokio::task::yield_now().await;
            }

            let holders = self.metrics.activity().ledger.by_client();
            monitor.growth.add_sample(&holders);
            let noted = self.handle.noted();
            noted.set(Condition::ClientLeak, monitor.growth.leaks());
            noted.set(Condition::NearLimit, monitor.warnings(self.usages(&holders)));
        }
    }
}

/// What earlier samples have shown.
#[derive(Default)]
struct Monitor {
    growth: Growth,
    were_near_limit: Vec<&'static str>,
}

impl Monitor {
    /// A resource must be near its limit in two samples in a row, so that a burst causes no warning.
    fn warnings(&mut self, mut usages: Vec<Usage>) -> Vec<String> {
        usages.retain(Usage::is_near_limit);
        let names = usages.iter().map(|usage| usage.name).collect();
        let before = std::mem::replace(&mut self.were_near_limit, names);
        let lasting = usages.iter().filter(|usage| before.contains(&usage.name));
        lasting.map(Usage::warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_use_near_a_limit_gets_a_warning() {
        let mut monitor = Monitor::default();
        let warnings = [99, 70, 71, 72, 10].map(|used| {
            monitor.warnings(vec![Usage {
                name: "connections",
                used,
                max: 100,
                largest: Some("10.0.0.7 holds 60".to_owned()),
            }])
        });
        assert_eq!(
            warnings.concat(),
            ["connections at 72 of 100 (10.0.0.7 holds 60)"]
        );
    }
}
