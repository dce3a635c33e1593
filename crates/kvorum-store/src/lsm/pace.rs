//! Who waits for whom: merges give way to writes while they keep up, and writes slow down when merges fall behind.
//!
//! A merge at full speed takes a core and much of the disk, and every write feels that. So it rests between its pieces while writes
//! arrive. The rests shorten as its debt grows. Writes are delayed only when merges without rests fall behind too, and never stopped.

use std::time::{Duration, Instant};

use lsm_tree::{InternalValue, SeqNo};

use super::control::Control;
use super::fault::Fault;
use super::merge::tiers;
use super::table::Volume;
use super::tables::Tables;
use super::{Shared, lock};

/// From so many overdue runs on, merges take no rest.
const HURRIED_RUNS: usize = 6;
/// Above so many overdue runs, writes are delayed.
const DELAYING_RUNS: usize = 12;
/// The delay for a whole memtable is this, times the square of the runs above [`DELAYING_RUNS`].
const DELAY_UNIT: Duration = Duration::from_millis(5);
/// The longest delay for a whole memtable. By default, writes so go on at 4 MiB/s.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// A merge looks at the clock after so many bytes, and rests once it has worked for [`WORK_MIN`].
const PIECE_BYTES: u64 = 64 << 10;
const WORK_MIN: Duration = Duration::from_millis(2);
/// A piece that took long has waited itself, for a core or for the disk.
const REST_MAX: Duration = Duration::from_millis(4);
/// The nice value of the threads that nobody waits for.
const BACKGROUND_NICE: i32 = 10;

/// The merges that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Debt {
    /// The size of their inputs.
    pub bytes: u64,
    /// The runs that have arrived since their merge became due, in the stack that has the most.
    pub overdue_runs: usize,
}

impl Debt {
    pub fn is_pressing(self) -> bool {
        self.overdue_runs >= HURRIED_RUNS
    }

    /// The rest of a merge after it has `worked` so long.
    fn rest(self, worked: Duration) -> Duration {
        let spare = HURRIED_RUNS.saturating_sub(self.overdue_runs);
        worked.min(REST_MAX) * spare as u32 / HURRIED_RUNS as u32
    }

    /// The delay for a write of `bytes`.
    fn write_delay(self, bytes: u64, memtable_bytes: u64) -> Duration {
        let excess = self.overdue_runs.saturating_sub(DELAYING_RUNS) as u32;
        let for_memtable = (DELAY_UNIT * excess.saturating_pow(2)).min(DELAY_MAX);
        for_memtable.mul_f64(bytes.min(memtable_bytes) as f64 / memtable_bytes.max(1) as f64)
    }
}

impl Shared {
    pub(super) fn debt(&self) -> Debt {
        lock(&self.control).debt
    }

    /// Tells the applier and the merges how the tables stand after a change.
    pub(super) fn note_tables(&self, tables: &Tables) {
        let debt = tiers::debt(tables, self.options.table_bytes(tables.bytes()));
        self.wake_merges(|control| control.debt = debt);
    }

    /// Delays the applier after a write of `bytes`, for as long as the merges need that.
    pub(super) fn throttle(&self, bytes: u64) {
        let is_free =
            |control: &Control| control.debt.overdue_runs <= DELAYING_RUNS || control.is_merge_failing;
        let control = lock(&self.control);
        if !is_free(&control) {
            let delay = control.debt.write_delay(bytes, self.options.memtable_bytes);
            drop(control);
            let until = self.host.now() + delay;
            let due_in = |control: &Control, now| {
                if is_free(control) {
                    Duration::ZERO
                } else {
                    until.saturating_duration_since(now)
                }
            };
            self.as_backpressure(|| self.sleep_until_due(due_in));
        }
    }

    /// Counts the time of a wait of the applier.
    pub(super) fn as_backpressure<T>(&self, wait: impl FnOnce() -> T) -> T {
        let began = self.host.now();
        let result = wait();
        lock(&self.control).backpressure += self.host.now() - began;
        result
    }

    /// Whether background work may be slow, because nothing waits for it.
    pub(super) fn is_leisurely(&self) -> bool {
        let control = lock(&self.control);
        let is_awaited = control.schedule.is_awaited() || control.rewrite_ended < control.rewrite_wanted;
        !is_awaited && !control.debt.is_pressing() && !self.is_short() && self.goes_on().is_ok()
    }
}

/// Takes the rests of one merge or survey.
pub(super) struct Pacer<'a> {
    shared: &'a Shared,
    bytes: u64,
    rested_at: Instant,
    /// The read number at that time. It shows whether writes have arrived since.
    batch: SeqNo,
}

impl Pacer<'_> {
    pub fn new(shared: &Shared) -> Pacer<'_> {
        Pacer {
            shared,
            bytes: 0,
            rested_at: shared.host.now(),
            batch: shared.published.number(),
        }
    }

    /// Counts an entry that was read. Fails if the work must be given up.
    pub fn note(&mut self, entry: &InternalValue) -> Result<(), Fault> {
        self.bytes += Volume::of(entry).raw_bytes;
        if self.bytes < PIECE_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        let worked = self.shared.host.now() - self.rested_at;
        if worked >= WORK_MIN {
            let before = std::mem::replace(&mut self.batch, self.shared.published.number());
            if before != self.batch && self.shared.is_leisurely() {
                self.shared.host.sleep(self.shared.debt().rest(worked));
            }
            self.shared.home.anchor.check()?;
            self.rested_at = self.shared.host.now();
        }
        self.shared.goes_on()
    }
}

/// Lets every other thread of the member go first. The calling thread still gets a tenth of what they get.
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

    const MIB: u64 = 1 << 20;

    fn debts() -> impl Iterator<Item = Debt> {
        (0..1000).map(|overdue_runs| Debt {
            bytes: 0,
            overdue_runs,
        })
    }

    #[test]
    fn the_delay_of_writes_grows_in_small_steps_and_never_stops_them() {
        let delays: Vec<Duration> = debts().map(|debt| debt.write_delay(MIB, 16 * MIB)).collect();
        let is_smooth =
            |less: &Duration, more: &Duration| less <= more && *more - *less < Duration::from_millis(20);
        assert!(delays.is_sorted_by(is_smooth));
        assert_eq!(delays.last(), Some(&Duration::from_millis(250)));
    }

    #[test]
    fn a_merge_runs_at_full_speed_for_a_while_before_writes_are_delayed() {
        let rests: Vec<Duration> = debts().map(|debt| debt.rest(WORK_MIN)).collect();
        assert!(rests[0] == WORK_MIN && rests.iter().rev().is_sorted());
        let is_unhindered =
            |debt: &Debt| debt.rest(WORK_MIN).is_zero() && debt.write_delay(MIB, MIB).is_zero();
        assert!(debts().filter(is_unhindered).count() > 4);
    }
}
