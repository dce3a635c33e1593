//! What a member does when it is slower than the majority, so that only its own clients notice.
//!
//! - A follower that is far behind *sheds* its clients: it refuses their writes and linearizable reads at once. They
//!   would time out here with an unknown outcome, and another member can serve them.
//! - A leader hands over if a majority without it is faster, because all writes pass through its log. It needs proof of
//!   that, so a cluster that is slow as a whole keeps its leader.
//!
//! All lags are measured at the sweep, so a write pays nothing for them.

use kvorum_raft::{Index, MemberId, Micros};

use crate::replica::{Context, Replica, SWEEP_INTERVAL};

/// A member that is this far behind sheds its clients, or hands over. About half of the default request timeout.
const BEHIND_MAX: Micros = 3_000_000;
/// A leader's disk is slow while it is at least this far behind the disks of a majority.
const DISK_LAG_MAX: Micros = 100_000;
/// A leader hands over after its disk has been slow for this long.
const SLOW_DISK_PATIENCE: Micros = 3_000_000;
/// The time between two attempts of a slow member to hand over.
const HANDOVER_PAUSE: Micros = 15_000_000;

/// Measures how long one index takes to reach the value that another one had.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    /// The value to reach, and when it was taken.
    goal: Option<(Index, Micros)>,
    /// How long the current goal has been missed.
    current: Micros,
    /// How long the goal before it was missed.
    previous: Micros,
}

impl Lag {
    fn measure(&mut self, now: Micros, reached: Index, newest: Index) {
        match self.goal {
            _ if reached >= newest => *self = Lag::default(),
            Some((goal, since)) if reached < goal => self.current = now - since,
            _ => {
                self.previous = std::mem::take(&mut self.current);
                self.goal = Some((newest, now));
            }
        }
    }

    pub(crate) fn get(&self) -> Micros {
        self.current.max(self.previous)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Slowness {
    /// The highest index that the current leader has named. A follower's commit index ends with its own log, so it does
    /// not show how far behind that log is.
    leader_index: Index,
    /// From the leader's log to this member's state.
    pub(crate) apply: Lag,
    /// On the leader: from its log to the disks of a majority.
    pub(crate) commit: Lag,
    /// On the leader: from the disks of a majority to its own.
    disk: Lag,
    /// Grows while the leader's disk is slow, and shrinks at a quarter of that rate while it is not.
    slow_disk_for: Micros,
    hand_over_from: Micros,
    /// Requests that were shed since the start.
    pub(crate) shed_total: u64,
    /// How often this member began to hand over because it was slow.
    pub(crate) handovers: u64,
}

impl Slowness {
    pub(crate) fn note_leader_index(&mut self, index: Index) {
        self.leader_index = self.leader_index.max(index);
    }

    /// Whether this member is behind its leader, or its disk was slow a moment ago.
    pub(crate) fn is_measuring(&self, applied: Index) -> bool {
        applied < self.leader_index || self.slow_disk_for > 0
    }

    /// The leader changed. Entries that the old one named may never be committed.
    pub(crate) fn forget_leader(&mut self) {
        (self.leader_index, self.slow_disk_for) = (0, 0);
        (self.commit, self.disk) = Default::default();
    }
}

impl Replica {
    /// A leader, a member with a full disk and a damaged one refuse or delegate requests in their own ways.
    pub(crate) fn is_shedding(&self) -> bool {
        let has_own_answer = self.raft.is_leader() || self.space_exhausted || self.raft.is_damaged();
        self.slowness.apply.get() > BEHIND_MAX && !has_own_answer
    }

    /// Whether the caller must refuse these requests. Counts them if so.
    pub(crate) fn sheds(&mut self, requests: usize) -> bool {
        let sheds = self.is_shedding();
        if sheds {
            self.slowness.shed_total += requests as u64;
        }
        sheds
    }

    /// Measures the lags, and hands over if this member is a slow leader. Called at each sweep.
    pub(crate) fn measure_lags(&mut self, context: &mut Context<'_>) {
        let (now, commit, slowness) = (self.now, self.raft.commit(), &mut self.slowness);
        let newest = commit.max(slowness.leader_index);
        slowness.apply.measure(now, self.applied, newest);
        if !self.raft.is_leader() {
            return;
        }
        slowness.commit.measure(now, commit, self.raft.last().index);
        slowness.disk.measure(now, self.raft.persisted(), commit);

        let with_faster_disk = self.successor_with_faster_disk();
        let slow_for = self.slowness.slow_disk_for;
        self.slowness.slow_disk_for = match with_faster_disk {
            Some(_) => slow_for + SWEEP_INTERVAL,
            None => slow_for.saturating_sub(SWEEP_INTERVAL / 4),
        };
        // A transfer that fails holds writes for a while, so the next one waits.
        if now < self.slowness.hand_over_from || self.is_transferring() {
            return;
        }
        let successor = with_faster_disk
            .filter(|_| self.slowness.slow_disk_for >= SLOW_DISK_PATIENCE)
            .or_else(|| self.successor_with_faster_applier());
        if let Some(successor) = successor {
            self.slowness.hand_over_from = now + HANDOVER_PAUSE;
            self.slowness.handovers += 1;
            self.step_raft(context, kvorum_raft::Input::TransferTo(successor));
        }
    }

    /// TR4. An entry waits for one or two syncs on any disk, so even an equal disk is often a whole write behind.
    fn successor_with_faster_disk(&self) -> Option<MemberId> {
        let lag = self.slowness.disk.get();
        if lag < DISK_LAG_MAX {
            return None;
        }
        self.successor_if(|id| self.raft.write_time_under(id).is_some_and(|time| lag >= 2 * time))
    }

    fn successor_with_faster_applier(&self) -> Option<MemberId> {
        // Entries that are not durable here wait for the disk, and not for the applier.
        let lag = self.slowness.apply.get().saturating_sub(self.slowness.disk.get());
        if lag <= BEHIND_MAX || !self.majority_has_applied_more() {
            return None;
        }
        self.successor_if(|id| lag >= 2 * self.pacing.lag_of(id, self.now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_lasts_until_a_later_goal_is_reached_sooner() {
        let mut lag = Lag::default();
        let steps = [
            (0, 0, 10),
            (50, 5, 20),
            (100, 9, 30),
            (150, 10, 40),
            (200, 40, 50),
            (250, 41, 50),
            (300, 50, 50),
        ];
        let lags = steps.map(|(now, reached, newest)| {
            lag.measure(now, reached, newest);
            lag.get()
        });
        assert_eq!(lags, [0, 50, 100, 100, 0, 50, 0]);
    }
}
