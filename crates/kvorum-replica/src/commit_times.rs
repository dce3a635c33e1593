//! Measures how long entries take from their append until they are committed, and durable on this member. It times one entry at a
//! time, which costs a write almost nothing.

use kvorum_raft::{Index, Micros};

use crate::replica::Replica;

/// The usual time is a mean over about so many entries.
const RECENT_ENTRIES: u64 = 256;

/// The times of the entries that were timed since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitTimes {
    pub(crate) count: u64,
    pub(crate) sum: Micros,
    /// A sum in which old times fade.
    recent_sum: Micros,
}

impl CommitTimes {
    pub(crate) fn add(&mut self, time: Micros) {
        if self.count >= RECENT_ENTRIES {
            self.recent_sum -= self.recent_sum / RECENT_ENTRIES;
        }
        self.recent_sum += time;
        self.sum += time;
        self.count += 1;
    }

    /// The mean of the recent times; 0 if there is none.
    pub(crate) fn usual(&self) -> Micros {
        self.recent_sum / self.count.clamp(1, RECENT_ENTRIES)
    }
}

#[derive(Debug, Default)]
pub(crate) struct CommitTimer {
    /// The entry that is being timed, and when it was appended.
    timed: Option<(Index, Micros)>,
    pub(crate) times: CommitTimes,
}

impl CommitTimer {
    /// The entry at `index` goes to the log.
    pub(crate) fn note_append(&mut self, index: Index, now: Micros) {
        self.timed.get_or_insert((index, now));
    }

    fn note_done(&mut self, done: Index, now: Micros) {
        if let Some((_, since)) = self.timed.take_if(|(index, _)| *index <= done) {
            self.times.add(now - since);
        }
    }

    /// The leader changed. The time of an election says nothing about disks and links.
    pub(crate) fn forget_leader(&mut self) {
        self.timed = None;
    }
}

impl Replica {
    /// Called when the commit index or the durable index has risen.
    pub(crate) fn time_commit(&mut self) {
        let done = self.raft.commit().min(self.raft.persisted());
        self.commit_timer.note_done(done, self.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_entry_at_a_time_is_timed_until_its_commit() {
        let mut timer = CommitTimer::default();
        timer.note_append(5, 100);
        timer.note_append(6, 200);
        timer.note_done(4, 300);
        timer.note_done(5, 400);
        timer.note_done(6, 500);
        timer.note_append(7, 600);
        timer.forget_leader();
        timer.note_done(7, 9000);
        assert_eq!((timer.times.count, timer.times.sum), (1, 300));
    }

    #[test]
    fn the_usual_time_follows_the_recent_entries() {
        let mut times = CommitTimes::default();
        assert_eq!(times.usual(), 0);
        times.add(10_000);
        times.add(30_000);
        assert_eq!(times.usual(), 20_000);
        (0..10 * RECENT_ENTRIES).for_each(|_| times.add(300));
        assert_eq!(times.usual(), 300);
    }
}
