//! The file `lock`, which keeps other processes away from a data directory. A [`Claim`](crate::claim::Claim) holds it.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_wal::disk::{Disk, LockError, RealDisk, RealLock};

use crate::StartError;
use crate::moves::remove_file;
use crate::table::LOCK;

pub fn path(dir: &Path) -> PathBuf {
    dir.join(LOCK)
}

/// The ID of the process that holds the lock, or that held it last.
pub fn holder(dir: &Path) -> Option<u32> {
    std::fs::read_to_string(path(dir)).ok()?.trim().parse().ok()
}

pub(crate) fn take(dir: &Path) -> Result<RealLock, StartError> {
    let dir = dir.to_owned();
    RealDisk.lock(&path(&dir)).map_err(|error| match error {
        LockError::Held { pid } => StartError::InUse { dir, pid },
        LockError::Io(error) => StartError::Directory {
            dir,
            why: format!("cannot be locked: {error}; make this user its owner"),
        },
    })
}

/// Removes the file, so that a directory without data is empty again. Only the lock's holder may call this.
pub fn remove(dir: &Path) -> io::Result<()> {
    remove_file(&path(dir))
}
