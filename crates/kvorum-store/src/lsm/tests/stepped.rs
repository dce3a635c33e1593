//! A host without threads. A seed chooses which worker gets the next turn, and a wait runs the turns that it waits for.
//!
//! The files are real, but the clock and the size of the disk are given. Writes beyond that size succeed, and the store notices them at
//! their commit. `fault_points` has the writes that fail.

use std::fs;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use super::*;
use crate::lsm::control::{Control, Worker, workers};
use crate::lsm::fault::Fault;
use crate::lsm::host::{Bug, Host};
use crate::lsm::{HISTORY_EXPIRES, Shared};

/// No test needs so many turns, unless a worker spins.
const TURNS_MAX: usize = 50_000;

type NamedWorker = (&'static str, Box<dyn Worker>);

pub(super) struct Stepped {
    /// The workers that are not in a turn.
    waiting: Mutex<Vec<NamedWorker>>,
    random: Mutex<Random>,
    now: Mutex<Instant>,
    pub disk_bytes: AtomicU64,
    pub bug: Mutex<Option<Bug>>,
    /// Who had each turn, and the size of the store after it.
    pub turns: Mutex<Vec<(&'static str, u64)>>,
    options: Options,
    dir: TempDir,
}

/// Ends the workers, which would otherwise keep their store and its host alive.
pub(super) struct Running(Arc<Stepped>);

impl Drop for Running {
    fn drop(&mut self) {
        lock(&self.0.waiting).clear();
    }
}

impl Stepped {
    /// A host with an empty store on a disk without a limit.
    pub fn new(seed: u64, options: Options) -> Arc<Stepped> {
        // Syncs cost nothing in memory.
        let dir = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        drop(LsmStore::create(dir.path(), options.clone()).unwrap());
        Arc::new(Stepped {
            waiting: Mutex::default(),
            random: Mutex::new(Random::new(seed)),
            now: Mutex::new(Instant::now()),
            disk_bytes: AtomicU64::new(u64::MAX),
            bug: Mutex::default(),
            turns: Mutex::default(),
            options,
            dir,
        })
    }

    /// Dropping both results is a kill.
    pub fn open(self: &Arc<Self>) -> (LsmStore, Running) {
        let store = LsmStore::open_on(self.clone(), self.dir.path(), self.options.clone()).unwrap();
        store.allow_level(HISTORY_EXPIRES);
        (store, Running(self.clone()))
    }

    pub fn used(&self) -> u64 {
        bytes_below(self.dir.path())
    }

    pub fn free(&self) -> u64 {
        self.disk_bytes
            .load(Ordering::Relaxed)
            .saturating_sub(self.used())
    }

    /// Resizes the disk.
    pub fn leave_free(&self, bytes: u64) {
        self.disk_bytes.store(self.used() + bytes, Ordering::Relaxed);
    }

    /// Gives a turn to one of the workers that are due. If there is none, time passes until one is, but no more than `timeout`.
    pub fn step(&self, shared: &Shared, timeout: Duration) {
        shared.check().unwrap();
        let mut waiting = lock(&self.waiting);
        let due_in = |(_, worker): &NamedWorker| worker.due_in(&lock(&shared.control), self.now());
        let due: Vec<usize> = (0..waiting.len())
            .filter(|at| due_in(&waiting[*at]).is_zero())
            .collect();
        if due.is_empty() {
            let pause = waiting.iter().map(due_in).fold(timeout, Duration::min);
            assert!(pause < Duration::MAX, "a wait would never end");
            return self.sleep(pause);
        }
        let (name, mut worker) = waiting.remove(*lock(&self.random).pick(&due));
        drop(waiting);
        worker.turn();
        lock(&self.waiting).push((name, worker));
        let mut turns = lock(&self.turns);
        turns.push((name, shared.published.bytes()));
        assert!(turns.len() < TURNS_MAX, "{name} never rests");
    }

    /// Runs the workers until so many seconds have passed.
    pub fn run_for(&self, store: &LsmStore, seconds: u64) {
        let end = self.now() + Duration::from_secs(seconds);
        while self.now() < end {
            self.step(&store.shared, end - self.now());
        }
    }
}

fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| {
        if entry.file_type().unwrap().is_dir() {
            bytes_below(&entry.path())
        } else {
            entry.metadata().unwrap().len()
        }
    };
    fs::read_dir(dir).unwrap().map(Result::unwrap).map(bytes).sum()
}

impl Host for Stepped {
    fn start(&self, shared: &Arc<Shared>, _: &mut Vec<JoinHandle<()>>) -> Result<(), Fault> {
        *lock(&self.waiting) = workers(shared).into();
        Ok(())
    }

    fn wait<'a>(
        &self,
        shared: &'a Shared,
        control: MutexGuard<'a, Control>,
        timeout: Duration,
    ) -> MutexGuard<'a, Control> {
        drop(control);
        self.step(shared, timeout);
        lock(&shared.control)
    }

    fn before_commit(&self, shared: &Shared) {
        if lock(&self.random).one_in(3) {
            self.step(shared, Duration::ZERO);
        }
    }

    fn now(&self) -> Instant {
        *lock(&self.now)
    }

    fn sleep(&self, duration: Duration) {
        *lock(&self.now) += duration;
    }

    fn free_bytes(&self, _: &Path) -> u64 {
        self.free()
    }

    fn has_bug(&self, bug: Bug) -> bool {
        *lock(&self.bug) == Some(bug)
    }
}
