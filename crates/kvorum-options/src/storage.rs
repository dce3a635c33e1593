//! Options of the log and the store.

use std::path::PathBuf;
use std::time::Duration;

use crate::{MIB, OptionsError, SkipEntry, require};

/// The limit on the store's size (on `dbSize`, in etcd's terms).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Maximum size of the store, in bytes; 0: no limit.
    pub bytes: usize,
    /// If true, exceeding the limit raises an alarm, and all members refuse writes until the alarm is disarmed, as in
    /// etcd. If false, only this member refuses writes, and only while its store is too large.
    pub alarm_stays: bool,
}

/// The places and sizes of the log and the store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageOptions {
    /// The directory of the Raft log; `None`: `<data_dir>/log`. The Raft vote is stored both here and in `data_dir`.
    pub log_dir: Option<PathBuf>,
    /// The directory of the store; `None`: `<data_dir>/store`.
    pub store_dir: Option<PathBuf>,
    /// The limit on the store's size.
    pub quota: Quota,
    /// How long automatic compaction keeps old revisions; zero: forever. Used only when a cluster is created.
    pub history: Duration,
    /// Size of the store's memtable, in bytes. A full memtable is flushed.
    pub memtable_bytes: usize,
    /// Size of the store's block cache, in bytes.
    pub cache_bytes: usize,
    /// Limit on the log entries that the store has not flushed yet, in bytes. A restart replays at most this much.
    pub log_bytes_max: usize,
    /// Log entries to skip instead of applying, to recover from an entry that crashes the member. Every member must
    /// skip the same entries.
    pub skip_entries: Vec<SkipEntry>,
}

impl Default for StorageOptions {
    fn default() -> Self {
        StorageOptions {
            log_dir: None,
            store_dir: None,
            quota: Quota::default(),
            history: Duration::from_secs(3600),
            memtable_bytes: 16 * MIB,
            cache_bytes: 32 * MIB,
            log_bytes_max: 256 * MIB,
            skip_entries: Vec::new(),
        }
    }
}

impl StorageOptions {
    pub(crate) fn validate(&self) -> Result<(), OptionsError> {
        require(self.memtable_bytes >= 16 * 1024, || {
            "memtable-bytes must be at least 16KiB".into()
        })?;
        require(self.log_bytes_max >= 2 * self.memtable_bytes, || {
            "log-bytes-max must be at least twice memtable-bytes: raise it, or lower memtable-bytes".into()
        })
    }
}
