//! What the store takes from its machine, apart from files: threads, the clock, and the free space of the disk.
//!
//! A member runs on the [`System`]. The seeded tests have a host without threads, on which a failure repeats.

use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Shared;
use super::control::{Control, Worker, workers};
use super::fault::Fault;
use super::pace::step_back;

/// A fault that a test can plant, to show that its checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    CopiesHeldFiles,
    CountsHeldFilesAsFree,
    CommitsWithoutRoom,
    SmallBlocksForLongKeys,
}

pub(super) trait Host: Send + Sync + RefUnwindSafe {
    /// Starts the background work of a store, and adds the threads that the store must join when it closes.
    fn start(&self, shared: &Arc<Shared>, threads: &mut Vec<JoinHandle<()>>) -> Result<(), Fault>;

    /// Releases `control` until it may have changed, for `timeout` at most.
    fn wait<'a>(
        &self,
        shared: &'a Shared,
        control: MutexGuard<'a, Control>,
        timeout: Duration,
    ) -> MutexGuard<'a, Control>;

    /// A worker has written its files, and is about to commit them. Other workers may overtake it here.
    fn before_commit(&self, _shared: &Shared) {}

    fn now(&self) -> Instant;

    fn sleep(&self, duration: Duration);

    /// The free space of the disk that has `dir`.
    fn free_bytes(&self, dir: &Path) -> u64;

    fn has_bug(&self, _bug: Bug) -> bool {
        false
    }
}

/// The operating system. Each worker gets a thread.
pub(super) struct System;

impl Host for System {
    fn start(&self, shared: &Arc<Shared>, threads: &mut Vec<JoinHandle<()>>) -> Result<(), Fault> {
        threads.push(shared.graveyard.open()?);
        for (name, mut worker) in workers(shared) {
            let shared = shared.clone();
            let thread = thread::Builder::new()
                .name(name.into())
                .spawn(move || run(&shared, &mut *worker))
                .map_err(|error| Fault::io("starting a thread of the store", &error))?;
            threads.push(thread);
        }
        Ok(())
    }

    fn wait<'a>(
        &self,
        shared: &'a Shared,
        control: MutexGuard<'a, Control>,
        timeout: Duration,
    ) -> MutexGuard<'a, Control> {
        let woken = shared.changed.wait_timeout(control, timeout);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }

    /// A file system that does not tell its size counts as empty.
    fn free_bytes(&self, dir: &Path) -> u64 {
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0);
        disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

fn run(shared: &Shared, worker: &mut dyn Worker) {
    if worker.has_low_priority() {
        step_back();
    }
    while shared.sleep_until_due(|control, now| worker.due_in(control, now)) {
        worker.turn();
    }
}
