//! Automatic compaction, as with etcd's `--auto-compaction-mode`. The leader compacts revisions that are older than a
//! given time, or all but a given number of revisions.
//!
//! [`Schedule`] decides when to compact and takes the time as an argument. [`run`] carries its decisions out.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_api::errors::RequestError;
use kvorum_api::member::MemberApi;
use kvorum_model::{Command, Error, Revision};
use kvorum_options::etcd::Compaction;

/// Upper limit of the pause between two periodic compactions. The limit does not apply to the first compaction, which
/// waits for the whole configured period.
const HOUR: Duration = Duration::from_secs(3600);
/// Number of compaction checks per period, or per hour if the period is longer than an hour.
const LOOKS_PER_PERIOD: u32 = 10;
/// How often to check whether a compaction is due, in revision mode.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time between two checks for a due compaction.
const LOOK_MIN: Duration = Duration::from_millis(10);

/// Decides when to compact, and to which revision.
#[derive(Debug)]
enum Schedule {
    Periodic {
        period: Duration,
        /// Samples of the store's revision over the last `period`, oldest first. Each call of `look` adds one.
        revisions: VecDeque<Revision>,
        /// The revision and time of the last compaction. Initially 0 and the time when the schedule was created.
        last: (Revision, Instant),
        /// Minimum wait before the next compaction: `period` for the first one, then `min(period, HOUR)`.
        pause: Duration,
    },
    Revisions {
        keep: i64,
        last: Revision,
    },
}

impl Schedule {
    /// Returns `None` if automatic compaction is off.
    fn new(policy: Compaction, now: Instant, revision: Revision) -> Option<Schedule> {
        match policy {
            Compaction::Off => None,
            Compaction::Periodic(period) => Some(Schedule::Periodic {
                period,
                revisions: VecDeque::from([revision]),
                last: (0, now),
                pause: period,
            }),
            Compaction::Revisions(keep) => Some(Schedule::Revisions {
                keep: i64::try_from(keep).unwrap_or(i64::MAX),
                last: 0,
            }),
        }
    }

    /// How often to check whether a compaction is due.
    fn interval(&self) -> Duration {
        match self {
            Schedule::Periodic { period, .. } => ((*period).min(HOUR) / LOOKS_PER_PERIOD).max(LOOK_MIN),
            Schedule::Revisions { .. } => REVISIONS_INTERVAL,
        }
    }

    /// Runs one check. Returns the revision to compact to, if a compaction is due and this member is the leader.
    fn look(&mut self, now: Instant, revision: Revision, leads: bool) -> Option<Revision> {
        let looks = self.interval();
        match self {
            Schedule::Periodic {
                period,
                revisions,
                last,
                pause,
            } => {
                let oldest = *revisions.front().expect("there is always one");
                revisions.push_back(revision);
                let kept = period.div_duration_f64(looks) as usize + 1;
                if revisions.len() > kept {
                    revisions.pop_front();
                }
                if !leads || now.saturating_duration_since(last.1) < *pause || oldest == last.0 {
                    return None;
                }
                *pause = (*period).min(HOUR);
                Some(oldest)
            }
            Schedule::Revisions { keep, last } => {
                let target = revision.saturating_sub(*keep);
                (leads && target > 0 && target != *last).then_some(target)
            }
        }
    }

    /// Records a completed compaction.
    fn done(&mut self, now: Instant, revision: Revision) {
        match self {
            Schedule::Periodic { last, .. } => *last = (revision, now),
            Schedule::Revisions { last, .. } => *last = revision,
        }
    }
}

/// Compacts automatically until the future is dropped.
pub async fn run(api: MemberApi, policy: Compaction) {
    let revision = || api.handle.state().facts().revision;
    let Some(mut schedule) = Schedule::new(policy, Instant::now(), revision()) else {
        return;
    };
    loop {
        tokio::time::sleep(schedule.interval()).await;
        let leads = api.handle.leader() == api.handle.identity().member_id;
        let Some(target) = schedule.look(Instant::now(), revision(), leads) else {
            continue;
        };
        tracing::info!(revision = target, "starting auto compaction");
        // This is an internal request, so it has no user.
        let (compact, deadline) = (Command::Compact(target), api.handle.deadline(None));
        let result = api.handle.write(compact, None, None, deadline).await;
        let result = result.and_then(|applied| applied.result.map(drop).map_err(RequestError::refused));
        match result {
            // `Compacted` counts as success: a client has already compacted up to this revision.
            Err(error) if error.refusal() != Some(&Error::Compacted) => {
                tracing::warn!(revision = target, %error, "failed auto compaction");
            }
            _ => {
                tracing::info!(revision = target, "completed auto compaction");
                schedule.done(Instant::now(), target);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Runs `looks` checks, one per interval. The store's revision grows by ten in each interval. Returns the time in
    /// seconds and the revision of each compaction.
    fn compacted(policy: Compaction, looks: u32, leads: impl Fn(u32) -> bool) -> Vec<(u64, Revision)> {
        let start = Instant::now();
        let mut schedule = Schedule::new(policy, start, 1).unwrap();
        let mut found = Vec::new();
        for look in 1..=looks {
            let now = start + schedule.interval() * look;
            if let Some(target) = schedule.look(now, 1 + 10 * Revision::from(look), leads(look)) {
                schedule.done(now, target);
                found.push((now.duration_since(start).as_secs(), target));
            }
        }
        found
    }

    #[test]
    fn by_age_the_revision_of_a_period_ago() {
        let ten_minutes = Compaction::Periodic(Duration::from_secs(600));
        // Checks run once a minute. The tenth check compacts to the initial revision. Later compactions use the
        // revision from eleven minutes earlier, as in etcd.
        assert_eq!(
            compacted(ten_minutes, 30, |_| true),
            [(600, 1), (1200, 91), (1800, 191)]
        );
        // With a period of five hours, there is a check every six minutes. The first compaction runs after five hours,
        // each later one after one hour.
        let five_hours = Compaction::Periodic(5 * HOUR);
        assert_eq!(
            compacted(five_hours, 70, |_| true),
            [(18_000, 1), (21_600, 91), (25_200, 191)]
        );
        // A follower runs the checks, too, so a new leader can compact at its first check.
        assert_eq!(compacted(ten_minutes, 25, |look| look > 23), [(1440, 131)]);
        assert!(Schedule::new(Compaction::Off, Instant::now(), 1).is_none());
    }

    #[test]
    fn by_number_all_but_so_many() {
        let keep = Compaction::Revisions(25);
        assert_eq!(compacted(keep, 4, |_| true), [(900, 6), (1200, 16)]);
        assert_eq!(compacted(Compaction::Revisions(u64::MAX), 9, |_| true), []);
        let mut schedule = Schedule::new(keep, Instant::now(), 1).unwrap();
        assert_eq!(schedule.look(Instant::now(), 100, true), Some(75));
        // Without a call of `done`, the first attempt counts as failed and is repeated. After `done`, there is nothing
        // new to compact.
        assert_eq!(schedule.look(Instant::now(), 100, true), Some(75));
        schedule.done(Instant::now(), 75);
        assert_eq!(schedule.look(Instant::now(), 100, true), None);
        assert_eq!(schedule.look(Instant::now(), 110, false), None);
    }

    #[test]
    fn a_failed_compaction_is_tried_at_the_next_look() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Compaction::Periodic(Duration::from_secs(10)), start, 5).unwrap();
        let at = |seconds| start + Duration::from_secs(seconds);
        for second in 1..10 {
            assert_eq!(schedule.look(at(second), 5, true), None);
        }
        assert_eq!(schedule.look(at(10), 5, true), Some(5));
        assert_eq!(schedule.look(at(11), 6, true), Some(5));
        schedule.done(at(11), 5);
        assert_eq!(schedule.look(at(12), 6, true), None);
    }
}
