//! Who waits for whom: merges give way to writes while level 0 has room, and writes to merges when it is crowded.
//!
//! A merge at full speed takes a core and much of the disk for seconds, and every write feels that. So it rests between its pieces.
//! The rests shorten as level 0 grows, until the merges keep up.

use std::time::Duration;

/// Runs in level 0 from which merges take no rest, and above which writes are delayed.
pub(super) const CROWDED_L0_RUNS: usize = 48;
/// What a merge writes between two rests.
pub(super) const BYTES_BETWEEN_RESTS: u64 = 256 << 10;
/// With so many runs to spare, a merge rests as long as it works.
const EVEN_RUNS: u32 = 16;
/// More room than this makes no rest longer.
const SPARE_RUNS_MAX: usize = 24;
/// A piece that took long has waited itself, and a store that closes waits for the rest.
const REST_MAX: Duration = Duration::from_millis(50);
/// The nice value of the threads that nobody waits for.
const BACKGROUND_NICE: i32 = 10;

/// The rest of a merge after a piece that `took` so long.
pub(super) fn rest(l0_runs: usize, took: Duration) -> Duration {
    let spare = CROWDED_L0_RUNS.saturating_sub(l0_runs).min(SPARE_RUNS_MAX);
    (took * spare as u32 / EVEN_RUNS).min(REST_MAX)
}

/// The delay for a write of `bytes`. It limits writes to 67 MB/s at the first run above [`CROWDED_L0_RUNS`], and to 2 MB/s at
/// the last one below [`L0_RUNS_MAX`](super::L0_RUNS_MAX).
pub(super) fn write_delay(l0_runs: usize, bytes: u64) -> Duration {
    let excess = l0_runs.saturating_sub(CROWDED_L0_RUNS) as u64;
    Duration::from_nanos(15 * excess * bytes)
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
    use crate::lsm::{L0_RUNS_MAX, Options};

    /// A merge in a large store takes tens of seconds. Writes must go on meanwhile, each delayed by much less than its timeout.
    #[test]
    fn writes_slow_down_before_level_0_is_full() {
        let memtable = Options::default().memtable_bytes;
        let until_full: Duration = (0..L0_RUNS_MAX).map(|runs| write_delay(runs, memtable)).sum();
        assert!(until_full > Duration::from_secs(120));
        assert!(write_delay(L0_RUNS_MAX, 1 << 20) < Duration::from_secs(1));
    }

    #[test]
    fn no_write_is_delayed_while_a_merge_rests() {
        let took = Duration::from_millis(1);
        assert!(rest(0, took) > took);
        for runs in 0..L0_RUNS_MAX {
            assert!(rest(runs + 1, took) <= rest(runs, took));
            assert!(rest(runs, took).is_zero() || write_delay(runs, 1 << 20).is_zero());
        }
    }
}
