//! Cluster time: the last entry's time in the log plus the leader's own monotonic time since.
//!
//! A wrong wall clock moves nothing, and time in the log never goes back.

use kvorum_model::LogEntry;
use kvorum_raft::{Entry, EntryKind, Micros, Term};

use crate::replica::Replica;

/// Follows the log's time; stamps new commands at the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterClock {
    base_ms: u64,
    base_at: Micros,
}

impl ClusterClock {
    pub(crate) fn new(time_ms: u64, now: Micros) -> Self {
        ClusterClock {
            base_ms: time_ms,
            base_at: now,
        }
    }

    /// Entries went into the log: their last stamp is the new base, unless it is older.
    pub(crate) fn observe(&mut self, entries: &[Entry], now: Micros) {
        let last = entries
            .iter()
            .rev()
            .find(|entry| entry.kind == EntryKind::Command);
        if let Some(time_ms) = last.and_then(|entry| LogEntry::peek_time(&entry.data).ok())
            && time_ms > self.base_ms
        {
            *self = ClusterClock {
                base_ms: time_ms,
                base_at: now,
            };
        }
    }

    /// Cluster time in ms.
    pub(crate) fn time_ms(&self, now: Micros) -> u64 {
        self.base_ms + now.saturating_sub(self.base_at) / 1000
    }
}

/// The wall clock may drift this far from what the log has before the leader writes it again, in ms.
const DRIFT_MAX_MS: u64 = 20;

/// The wall clock, from which revisions get their times. It decides nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WallClock {
    /// The last reading in Unix ms, and when it was taken.
    reading: Option<(u64, Micros)>,
    /// The term in which this member last proposed it, and how far it was ahead of cluster time.
    proposed: Option<(Term, i64)>,
}

impl WallClock {
    /// The time to propose before entries of this term and cluster time; `None` if the log has it already.
    pub(crate) fn due(&mut self, term: Term, time_ms: u64, now: Micros) -> Option<u64> {
        let (read_ms, read_at) = self.reading?;
        let wall_ms = read_ms + now.saturating_sub(read_at) / 1000;
        let ahead_ms = wall_ms.wrapping_sub(time_ms) as i64;
        let is_known =
            |(known, known_ms): (Term, i64)| known == term && known_ms.abs_diff(ahead_ms) <= DRIFT_MAX_MS;
        if self.proposed.is_some_and(is_known) {
            return None;
        }
        self.proposed = Some((term, ahead_ms));
        Some(wall_ms)
    }

    /// A batch was refused, perhaps with the wall clock in it.
    pub(crate) fn refused(&mut self) {
        self.proposed = None;
    }
}

impl Replica {
    /// Tells the replica the wall clock at `now`, in Unix ms. Without it, revisions get no times.
    pub fn note_wall_clock(&mut self, now: Micros, wall_ms: u64) {
        self.wall_clock.reading = Some((wall_ms, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_is_proposed_once_per_term_and_after_a_jump() {
        let mut wall = WallClock::default();
        assert_eq!(wall.due(1, 0, 0), None);
        wall.reading = Some((9_000, 0));
        assert_eq!(wall.due(1, 0, 0), Some(9_000));
        assert_eq!(wall.due(1, 500, 500_000), None);
        assert_eq!(wall.due(2, 500, 500_000), Some(9_500));
        wall.reading = Some((8_000, 500_000));
        assert_eq!(wall.due(2, 500, 500_000), Some(8_000));
        wall.refused();
        assert_eq!(wall.due(2, 500, 500_000), Some(8_000));
    }

    #[test]
    fn time_runs_on_from_the_last_stamp_and_never_back() {
        let clock = ClusterClock::new(1_000, 5_000_000);
        assert_eq!(clock.time_ms(5_000_000), 1_000);
        assert_eq!(clock.time_ms(5_250_000), 1_250);
        assert_eq!(clock.time_ms(4_000_000), 1_000);
    }
}
