//! A file system that a member's log and stores share with other programs.

use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_replica::space::Scale;
use kvorum_wal::SimDisk;

/// One KiB stands for one MiB, in the rules for disk space and in the store's files.
pub(crate) const SCALE: Scale = Scale(1 << 10);
const VOTE_FILE_BYTES: u64 = 4096;

/// All clones are the same file system.
#[derive(Clone)]
pub(crate) struct Volume(Arc<Mutex<Usage>>);

pub(crate) struct Usage {
    pub capacity: u64,
    pub log: SimDisk,
    /// The files of all stores, including a snapshot that is being received.
    pub store_bytes: u64,
    /// The files of other programs.
    pub foreign_bytes: u64,
}

impl Volume {
    pub(crate) fn new(capacity: u64, log: SimDisk) -> Volume {
        Volume(Arc::new(Mutex::new(Usage {
            capacity,
            log,
            store_bytes: 0,
            foreign_bytes: 0,
        })))
    }

    pub(crate) fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().expect("a panic ends the world")
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let usage = self.usage();
        usage
            .capacity
            .saturating_sub(usage.log.used() + usage.store_bytes + usage.foreign_bytes)
    }

    /// Lets the log's segments grow until `floor` bytes are free. As in the server, the small file of the vote may go below that.
    pub(crate) fn limit_log(&self, floor: u64) {
        let free_bytes = self.free_bytes();
        let growth = free_bytes
            .saturating_sub(floor)
            .max(free_bytes.min(VOTE_FILE_BYTES));
        let log = &self.usage().log;
        log.set_capacity(Some(log.used() + growth));
    }
}
