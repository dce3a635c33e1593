//! How the store's workers wake each other, and how the applier waits for them.
//!
//! One worker flushes, one merges, and one collects large values. Each tries a full disk again. Any other failure latches, and ends all.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::fault::Fault;
use super::flush::Flusher;
use super::merge::Merger;
use super::merge::schedule::Schedule;
use super::pace::Debt;
use super::values::collect::{Collector, Turnover};
use super::{SEALED_MAX, Shared, lock};

/// How long a worker waits before it tries a full disk again for the first time.
pub(super) fn retry_after() -> Duration {
    // The tests of `fault_points` meet hundreds of full disks.
    match cfg!(test) && std::env::var_os("KVORUM_STORE_SHIM").is_some() {
        true => Duration::from_millis(10),
        false => Duration::from_secs(1),
    }
}

/// What the threads tell each other.
#[derive(Default)]
pub(super) struct Control {
    /// The failure that ended the store's life.
    latched: Option<Fault>,
    /// The last attempt of the flush met a full disk.
    pub no_space: bool,
    /// The number of sealed memtables that are not yet durable.
    pub unflushed: usize,
    /// The flush that is under way has tombstones.
    pub has_unflushed_tombstones: bool,

    /// The merge thread has something new to look at.
    pub merge: bool,
    /// The merge thread has found nothing to do.
    pub is_merge_idle: bool,
    /// The last merge found no space. Delaying writes does not help then.
    pub is_merge_failing: bool,
    pub schedule: Schedule,
    pub debt: Debt,
    /// The numbers of the last request to rewrite all tables, of the last one that ended, and of the last one that succeeded.
    pub rewrite_wanted: u64,
    pub rewrite_ended: u64,
    pub rewrite_done: u64,

    /// The tables have changed since the last collection of values.
    pub collect: bool,
    pub turnover: Turnover,

    pub failed_merges: u64,
    /// The time for which the applier has waited for flushes and merges.
    pub backpressure: Duration,
}

impl Control {
    pub fn new(schedule: Schedule) -> Control {
        Control {
            schedule,
            collect: true,
            ..Control::default()
        }
    }
}

/// One kind of background work. Its [host](super::host) gives it a turn whenever one is due.
pub(super) trait Worker: Send {
    /// The time until its next turn, unless `control` changes before. `Duration::MAX` if it has nothing to do.
    fn due_in(&self, control: &Control, now: Instant) -> Duration;

    fn turn(&mut self);

    fn has_low_priority(&self) -> bool {
        false
    }
}

/// The workers of a store, with the names of their threads.
pub(super) fn workers(shared: &Arc<Shared>) -> [(&'static str, Box<dyn Worker>); 3] {
    [
        ("store-flush", Box::new(Flusher::new(shared.clone()))),
        ("store-compact", Box::new(Merger::new(shared.clone()))),
        ("store-values", Box::new(Collector::new(shared.clone()))),
    ]
}

impl Shared {
    /// Makes a change, and wakes every thread that waits for one.
    pub(super) fn announce<T>(&self, change: impl FnOnce(&mut Control) -> T) -> T {
        let result = change(&mut lock(&self.control));
        self.changed.notify_all();
        result
    }

    /// Makes a change that the merge thread must look at.
    pub(super) fn wake_merges<T>(&self, change: impl FnOnce(&mut Control) -> T) -> T {
        self.announce(|control| {
            control.merge = true;
            control.is_merge_idle = false;
            change(control)
        })
    }

    /// Sleeps until `due_in` returns zero. Returns false if the store has closed or failed.
    pub(super) fn sleep_until_due(&self, due_in: impl Fn(&Control, Instant) -> Duration) -> bool {
        let mut control = lock(&self.control);
        while control.latched.is_none() && self.goes_on().is_ok() {
            let timeout = due_in(&control, self.host.now());
            if timeout.is_zero() {
                return true;
            }
            control = self.host.wait(self, control, timeout);
        }
        false
    }

    pub(super) fn latch(&self, fault: &Fault) {
        self.home.note(fault);
        self.announce(|control| _ = control.latched.get_or_insert_with(|| fault.clone()));
    }

    /// Latches a fault unless it is a lack of space or the closing of the store, and returns it.
    pub(super) fn latch_if_lasting(&self, fault: Fault) -> Fault {
        if !matches!(fault, Fault::NoSpace(_) | Fault::Held | Fault::Stopped) {
            self.latch(&fault);
        }
        fault
    }

    /// The latched failure, if there is one. Damage that a reader has found latches here.
    pub(super) fn check(&self) -> Result<(), Fault> {
        if let Some(why) = self.home.damage() {
            self.latch(&Fault::Corrupt(why.clone()));
        }
        lock(&self.control).latched.clone().map_or(Ok(()), Err)
    }

    pub(super) fn stop(&self) {
        self.announce(|_| self.is_closing.store(true, Ordering::Relaxed));
    }

    /// Fails once the store closes. Long work calls this between its pieces.
    pub(super) fn goes_on(&self) -> Result<(), Fault> {
        match self.is_closing.load(Ordering::Relaxed) {
            true => Err(Fault::Stopped),
            false => Ok(()),
        }
    }

    /// Waits until another memtable may be sealed.
    pub(super) fn wait_for_room(&self) -> Result<(), Fault> {
        self.wait(
            |control| control.unflushed < SEALED_MAX,
            |control| control.no_space,
        )
    }

    /// Waits until no sealed memtable is left. A full disk is tried once more.
    pub(super) fn wait_for_flush(&self) -> Result<(), Fault> {
        self.announce(|control| control.no_space = false);
        self.wait(|control| control.unflushed == 0, |control| control.no_space)
    }

    /// Has the merge thread remove all garbage from the tables and merge their runs, and waits for that.
    pub(super) fn rewrite_tables(&self) -> Result<(), Fault> {
        let wanted = self.wake_merges(|control| {
            control.rewrite_wanted += 1;
            control.rewrite_wanted
        });
        self.wait(
            |control| control.rewrite_done >= wanted,
            |control| control.rewrite_ended >= wanted,
        )
    }

    fn wait(
        &self,
        is_done: impl Fn(&Control) -> bool,
        lacks_space: impl Fn(&Control) -> bool,
    ) -> Result<(), Fault> {
        let mut control = lock(&self.control);
        loop {
            if let Some(fault) = &control.latched {
                return Err(fault.clone());
            }
            self.goes_on()?;
            if is_done(&control) {
                return Ok(());
            }
            if lacks_space(&control) {
                return Err(Fault::NoSpace("the store's disk is full".into()));
            }
            control = self.host.wait(self, control, Duration::MAX);
        }
    }
}
