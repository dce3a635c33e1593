//! Shows the replica's [`Health`] to operators: as metrics, in the log, and as conditions.
//!
//! Metrics show every value at once. The log and `status` show a problem only after it has lasted for a while, because
//! short delays are normal.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::condition::Condition;
use kvorum_api::metrics::Metrics;
use kvorum_api::names::member_label;
use kvorum_api::prometheus::Exposition;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::space::mebibytes;
use kvorum_raft::Micros;
use kvorum_replica::{Health, ReplicaStatus, Setback};
use tokio::sync::watch;

/// A smaller lag is no problem.
const LAG_NORMAL: Micros = 200_000;
/// A problem is reported after it was present for this much longer than it was absent, and ends the other way round.
const PERSISTENCE: Micros = 2_000_000;
/// The least time between two warnings about one problem. A problem that lasts is repeated at this interval.
const WARNING_INTERVAL: Micros = 60_000_000;

/// The conditions that this module detects, each with the log message for its end.
const ENDINGS: [(Condition, &str); 6] = [
    (Condition::MergeDebt, "the store has caught up with its merges"),
    (Condition::Behind, "this member has caught up"),
    (Condition::Shedding, "this member accepts requests again"),
    (
        Condition::SlowCommits,
        "writes no longer wait for the disks of a majority",
    ),
    (
        Condition::Paced,
        "writes are no longer delayed for the appliers of a majority",
    ),
    (
        Condition::Setback,
        "no member lacks the log after its snapshot any more",
    ),
];

/// The problems that the replica and the store show, each with its description.
fn problems(
    health: &Health,
    is_store_behind: bool,
    label: impl Fn(u64) -> String,
) -> BTreeMap<Condition, String> {
    let time = |micros: Micros| Duration::from_millis(micros / 1000);
    let mut problems = BTreeMap::new();

    // A store that delays the applier is the known cause of its lag.
    let mut cause = "check its disk, processor and network";
    if is_store_behind {
        cause = "its store is behind with its merges";
        let text = "writes wait for the store's flushes and merges for more than a third of the time";
        problems.insert(Condition::MergeDebt, text.to_owned());
    }
    if health.is_shedding {
        let text = format!(
            "this member is {:?} behind the cluster and refuses writes and linearizable reads until it has caught up: \
             {cause}",
            time(health.apply_lag)
        );
        problems.insert(Condition::Shedding, text);
    } else if health.apply_lag >= LAG_NORMAL && health.rebuild.is_none() {
        let text = format!(
            "requests to this member wait {:?} until it has applied the entries: {cause}",
            time(health.apply_lag)
        );
        problems.insert(Condition::Behind, text);
    }

    if health.commit_lag >= LAG_NORMAL {
        let text = format!(
            "writes wait {:?} until a majority has them on disk: check the members' disks and the network",
            time(health.commit_lag)
        );
        problems.insert(Condition::SlowCommits, text);
    }
    if health.write_delay > 0 {
        let lagging: Vec<String> = health.lagging.iter().map(|id| label(*id)).collect();
        let text = format!(
            "heavy write loads are delayed by {:?} because no majority applies them faster: `kvorum doctor` shows what \
             slows {}",
            time(health.write_delay),
            lagging.join(", ")
        );
        problems.insert(Condition::Paced, text);
    }

    let setbacks = health.setbacks.iter().map(|(id, setback)| {
        let why = match setback {
            Setback::LogBound(bytes) => format!(
                "the log that it needs after the snapshot exceeded {}: write less, speed up its network and disk, free \
                 space on this member's disk, or raise KVORUM_LOG_BYTES_MAX",
                mebibytes(*bytes)
            ),
            _ => "it has made no progress for a minute: check that member and its network".to_owned(),
        };
        format!("member {} cannot catch up from its snapshot, because {why}", label(*id))
    });
    if !health.setbacks.is_empty() {
        problems.insert(Condition::Setback, setbacks.collect::<Vec<_>>().join("; "));
    }
    problems
}

/// The recent past of one problem.
#[derive(Debug, Default)]
struct Tracked {
    /// Between 0 and [`PERSISTENCE`].
    weight: Micros,
    text: String,
    is_reported: bool,
    /// Whether the log has a warning without an end.
    is_logged: bool,
    warn_from: Micros,
}

impl Tracked {
    /// `text` describes the problem if it is present. `elapsed` is the time since the last call.
    fn update(&mut self, elapsed: Micros, text: Option<String>) {
        match text {
            Some(text) => (self.weight, self.text) = (PERSISTENCE.min(self.weight + elapsed), text),
            None => self.weight = self.weight.saturating_sub(elapsed),
        }
        self.is_reported = self.weight == PERSISTENCE || (self.is_reported && self.weight > 0);
    }
}

/// Tells whether the applier has lately waited for the store for more than a third of its time.
#[derive(Debug, Default)]
struct Backpressure {
    total: Duration,
    /// For how much longer the recent waits count.
    lasts: Micros,
}

impl Backpressure {
    /// `total` is the sum of all waits, and `elapsed` the time since the last call.
    fn is_high(&mut self, elapsed: Micros, total: Duration) -> bool {
        let waited = total.saturating_sub(std::mem::replace(&mut self.total, total));
        // A single wait never counts for long enough to be reported.
        self.lasts = (self.lasts + 3 * waited.as_micros() as Micros)
            .saturating_sub(elapsed)
            .min(PERSISTENCE * 3 / 4);
        self.lasts > 0
    }
}

/// Used only by the replica thread.
pub(crate) struct Delays {
    handle: ReplicaHandle,
    /// Configured names of the initial members, by ID.
    initial_members: BTreeMap<u64, String>,
    /// The replica's last published health.
    pub(crate) health: watch::Sender<Health>,
    tracked: BTreeMap<Condition, Tracked>,
    backpressure: Backpressure,
    noted_at: Micros,
}

impl Delays {
    pub(crate) fn new(
        handle: ReplicaHandle,
        metrics: &Metrics,
        initial_members: BTreeMap<u64, String>,
    ) -> Self {
        let health = watch::Sender::new(Health::default());
        metrics.source({
            let health = health.subscribe();
            move |page| render(&health.borrow(), page)
        });
        Delays {
            handle,
            initial_members,
            health,
            tracked: BTreeMap::new(),
            backpressure: Backpressure::default(),
            noted_at: 0,
        }
    }

    pub(crate) fn note(&mut self, now: Micros, status: &ReplicaStatus, health: Health) {
        // One sample after a pause of the process says little about that pause.
        let elapsed = (now - std::mem::replace(&mut self.noted_at, now)).min(PERSISTENCE / 4);
        let waited = self.handle.store().1.store.backpressure;
        let is_store_behind = self.backpressure.is_high(elapsed, waited);
        let mut present = problems(&health, is_store_behind, |id| {
            member_label(status, &self.initial_members, id)
        });

        for (condition, ending) in ENDINGS {
            let tracked = self.tracked.entry(condition).or_default();
            let was_reported = tracked.is_reported;
            tracked.update(elapsed, present.remove(&condition));
            if was_reported || tracked.is_reported {
                self.handle
                    .noted()
                    .set(condition, tracked.is_reported.then(|| tracked.text.clone()));
            }
            if tracked.is_reported && now >= tracked.warn_from {
                (tracked.is_logged, tracked.warn_from) = (true, now + WARNING_INTERVAL);
                tracing::warn!("{}", condition.with(&tracked.text));
            } else if !tracked.is_reported && std::mem::take(&mut tracked.is_logged) {
                tracing::info!("{ending}");
            }
        }

        let hands_over = health.slow_handovers > self.health.borrow().slow_handovers;
        self.health
            .send_if_modified(|known| std::mem::replace(known, health) != *known);
        if hands_over {
            tracing::warn!(
                "transferring leadership because a majority without this member is faster: check its disk and processor"
            );
        }
    }
}

fn render(health: &Health, page: &mut Exposition) {
    for (name, help, micros) in [
        (
            "kvorum_apply_lag_seconds",
            "How far this member's state is behind the cluster's, in steps of 50 ms.",
            health.apply_lag,
        ),
        (
            "kvorum_commit_lag_seconds",
            "On the leader: how long entries wait for the disks of a majority, in steps of 50 ms.",
            health.commit_lag,
        ),
        (
            "kvorum_write_delay_seconds",
            "How long this member delays a heavy write load because no majority applies it faster.",
            health.write_delay,
        ),
    ] {
        page.gauge(name, help).sample_float(&[], micros as f64 / 1e6);
    }
    for (name, help, count) in [
        (
            "kvorum_writes_delayed_total",
            "Writes that were delayed because no majority applied them faster.",
            health.writes_delayed,
        ),
        (
            "kvorum_requests_shed_total",
            "Writes and linearizable reads that were refused because this member was far behind.",
            health.requests_shed,
        ),
        (
            "kvorum_slow_leader_transfers_total",
            "Leadership transfers that this member began because a majority without it was faster.",
            health.slow_handovers,
        ),
        (
            "kvorum_catch_up_failures_total",
            "Times that the leader could not keep the log for a member that catches up from a snapshot.",
            health.setbacks_total,
        ),
        (
            "kvorum_store_rebuilds_total",
            "Damaged stores that were replaced by a peer's snapshot.",
            health.rebuilds,
        ),
    ] {
        page.counter(name, help).sample(&[], count);
    }
    for (name, help, value) in [
        (
            "kvorum_catch_up_log_bytes",
            "On the leader: bytes of the log that are kept for members that catch up from a snapshot.",
            health.pinned_log_bytes,
        ),
        (
            "kvorum_catch_up_log_bytes_max",
            "The bound of kvorum_catch_up_log_bytes.",
            health.pinned_log_bytes_max,
        ),
        (
            "kvorum_store_damaged",
            "1 while this member's store is damaged; it serves no requests then.",
            u64::from(health.rebuild.is_some()),
        ),
    ] {
        page.gauge(name, help).sample(&[], value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_reported_only_while_it_persists() {
        let mut tracked = Tracked::default();
        let present = [1, 0, 1, 1, 1, 1, 0, 1, 0, 0, 0, 0];
        let reported = present.map(|present| {
            tracked.update(PERSISTENCE / 4, (present == 1).then(String::new));
            u8::from(tracked.is_reported)
        });
        assert_eq!(reported, [0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn only_lasting_backpressure_is_reported() {
        let is_reported = |total_ms: fn(u64) -> u64| {
            let (mut backpressure, mut tracked) = (Backpressure::default(), Tracked::default());
            (1..100).any(|step| {
                let is_high = backpressure.is_high(100_000, Duration::from_millis(total_ms(step)));
                tracked.update(100_000, is_high.then(String::new));
                tracked.is_reported
            })
        };
        assert!(is_reported(|step| step * 40) && is_reported(|step| step / 10 * 600));
        assert!(!is_reported(|step| step * 30) && !is_reported(|_| 5000));
    }

    #[test]
    fn each_cause_of_a_delay_is_described() {
        let mut health = Health::default();
        assert!(problems(&health, false, |id| id.to_string()).is_empty());
        (health.apply_lag, health.commit_lag, health.write_delay) = (300_000, 450_000, 70_000);
        health.lagging = vec![2, 3];
        let found = problems(&health, false, |id| format!("m{id}"));
        assert!(found[&Condition::Behind].contains("wait 300ms"));
        assert!(found[&Condition::SlowCommits].contains("wait 450ms"));
        assert!(found[&Condition::Paced].contains("70ms") && found[&Condition::Paced].ends_with("m2, m3"));

        let found = problems(&health, true, |id| id.to_string());
        assert!(found.contains_key(&Condition::MergeDebt));
        assert!(!found[&Condition::Behind].contains("network"));
    }
}
