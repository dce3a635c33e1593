//! Who waits for whom: merges give way to writes while level 0 has room, and writes to merges when it is crowded.
//!
//! A merge at full speed takes a core and much of the disk for seconds, and every write feels that. So it rests between its pieces.
//! The rests shorten as level 0 grows, until the merges keep up. Writes are delayed only when merges without rests fall behind too.
//!
//! A store that is near its quota or the end of its disk cannot let level 0 grow. Its merges take no rests, and it delays writes early.

use std::time::Duration;

use super::L0_RUNS_MAX;

/// Runs in level 0 from which merges take no rest.
const CROWDED_RUNS: usize = 48;
/// Runs above which writes are delayed. A merge that has rested is not yet over at [`CROWDED_RUNS`], and must get time to end.
const DELAYING_RUNS: usize = 64;
/// Both of these, for a store without room.
const RUNS_WITHOUT_ROOM: usize = 16;
/// The delay for each byte when level 0 is full: 2 MB/s.
const DELAY_MAX_NS: u64 = 500;
/// With so many runs to spare, a merge rests as long as it works.
const EVEN_RUNS: u32 = 16;
/// More room than this makes no rest longer.
const SPARE_RUNS_MAX: usize = 24;
/// A piece that took long has waited itself, and a store that closes waits for the rest.
const REST_MAX: Duration = Duration::from_millis(50);
/// The nice value of the threads that nobody waits for.
const BACKGROUND_NICE: i32 = 10;

/// How far the merges are behind, and how far they may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) l0_runs: usize,
    /// See [`has_room`](super::merges::has_room).
    pub(super) has_room: bool,
}

impl Pace {
    /// Whether all background work must give way to the merge of level 0.
    pub(super) fn is_crowded(self) -> bool {
        self.l0_runs >= self.limit(CROWDED_RUNS)
    }

    /// The rest of a merge after a piece that `took` so long.
    pub(super) fn rest(self, took: Duration) -> Duration {
        if !self.has_room {
            return Duration::ZERO;
        }
        let spare = CROWDED_RUNS.saturating_sub(self.l0_runs).min(SPARE_RUNS_MAX);
        (took * spare as u32 / EVEN_RUNS).min(REST_MAX)
    }

    /// The delay for a write of `bytes`. It grows by the same amount with each run.
    pub(super) fn write_delay(self, bytes: u64) -> Duration {
        let from = self.limit(DELAYING_RUNS);
        let excess = self.l0_runs.saturating_sub(from) as u64;
        Duration::from_nanos(bytes * DELAY_MAX_NS * excess / (L0_RUNS_MAX - from) as u64)
    }

    fn limit(self, with_room: usize) -> usize {
        if self.has_room {
            with_room
        } else {
            RUNS_WITHOUT_ROOM
        }
    }
}

/// Lets every other thread of the member go first. Where all cores are in use, what rewrites tables for half a second
/// would otherwise take its turn between any two steps of a write. It still gets a tenth of what they get, so that
/// a thread that waits for the compaction, or for a lock that it holds, does not wait for ever.
pub(super) fn step_back() {
    // Linux counts this for the calling thread alone (setpriority(2), "C library/kernel differences"). Refused, all
    // goes on as it was. Other systems would lower the priority of the whole process.
    if cfg!(target_os = "linux") {
        let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lsm::Options;

    const PIECE: Duration = Duration::from_millis(1);

    fn paces(has_room: bool) -> impl Iterator<Item = Pace> + Clone {
        (0..=L0_RUNS_MAX).map(move |l0_runs| Pace { l0_runs, has_room })
    }

    fn is_delaying(pace: &Pace) -> bool {
        !pace.write_delay(1 << 20).is_zero()
    }

    /// A merge in a large store takes tens of seconds. Writes must go on meanwhile, each delayed by much less than its timeout.
    #[test]
    fn writes_slow_down_before_level_0_is_full() {
        let memtable = Options::default().memtable_bytes;
        for paces in [paces(true), paces(false)] {
            let until_full: Duration = paces.clone().map(|pace| pace.write_delay(memtable)).sum();
            assert!(until_full > Duration::from_secs(120));
            assert!(
                paces
                    .clone()
                    .all(|pace| pace.write_delay(1 << 20) < Duration::from_secs(1))
            );
        }
    }

    #[test]
    fn a_merge_runs_at_full_speed_for_a_while_before_writes_are_delayed() {
        let rests: Vec<Duration> = paces(true).map(|pace| pace.rest(PIECE)).collect();
        assert!(rests[0] > PIECE && rests.iter().rev().is_sorted());
        let unhindered = paces(true).filter(|pace| pace.rest(PIECE).is_zero() && !is_delaying(pace));
        assert!(unhindered.count() >= 16);
    }

    /// Level 0 is not compressed, and its merge needs its size once more.
    #[test]
    fn without_room_no_merge_rests_and_writes_are_delayed_early() {
        assert!(paces(false).all(|pace| pace.rest(PIECE).is_zero()));
        assert_eq!(paces(false).find(is_delaying).map(|pace| pace.l0_runs), Some(17));
    }
}
