//! The free bytes and inodes of a disk.

use std::path::Path;

/// A disk is low with fewer inodes than this, if they are also less than a tenth of all.
const INODES_LOW: u64 = 10_000;

/// What is free on a disk.
#[derive(Clone, Copy, Debug)]
pub struct Free {
    pub bytes: u64,
    pub inodes: u64,
    /// 0 if the file system has no limit.
    pub inodes_max: u64,
}

impl Free {
    /// `None` if the file system does not tell.
    pub fn of(dir: &Path) -> Option<Free> {
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(Free {
            bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            inodes: disk.f_favail,
            inodes_max: disk.f_files,
        })
    }

    pub fn has_few_inodes(self) -> bool {
        self.inodes < INODES_LOW.min(self.inodes_max / 10)
    }
}
