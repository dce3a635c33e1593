//! A disk wrapper for the log. On a full disk, writes into preallocated space wait instead of failing.
//!
//! The log preallocates its segments, so on most file systems its writes need no new space. Copy-on-write file systems
//! (btrfs, ZFS) still need free blocks for each write. Without them the write fails and has no effect, so [`LogDisk`]
//! retries it until there is space. Meanwhile the member reports a full disk and rejects client writes.
//!
//! It also keeps the log from touching a disk that is mounted over its own, or files that another program has replaced.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_replica::space::{Disks, Part};
use kvorum_wal::disk::{ListedFile, LockError, RealFile, RealLock, is_no_space};
use kvorum_wal::{Disk, DiskFile, RealDisk};

use crate::claim::Anchors;
use crate::log_files::{LogFiles, TrackedFile};
use crate::space::SpaceWatch;

/// Pause between two attempts on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The disk of one member's log. All clones notify the same [`SpaceWatch`] when the disk is full.
#[derive(Clone, Default)]
pub struct LogDisk {
    space: Arc<OnceLock<Arc<SpaceWatch>>>,
    pub(super) anchors: Anchors,
    pub(super) files: Arc<LogFiles>,
}

/// A file of the log.
pub struct LogFile {
    file: Arc<TrackedFile>,
    disk: LogDisk,
}

impl LogDisk {
    /// After this call, an operation that finds the disk full notifies `space` and waits for free space. Before this
    /// call, such an operation fails, so that a full disk cannot hang the startup.
    pub fn report_to(&self, space: Arc<SpaceWatch>) {
        // Cannot fail: `report_to` is called only once per `LogDisk`.
        let _ = self.space.set(space);
    }

    /// Repeats an operation until the disk has space for it.
    fn retry_while_full<T>(&self, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut is_full = false;
        loop {
            let result = attempt();
            match (&result, self.space.get()) {
                (Err(error), Some(space)) if is_no_space(error) => {
                    is_full = true;
                    space.report(Part::Claimed, true);
                    std::thread::park_timeout(RETRY_INTERVAL);
                }
                (_, Some(space)) if is_full => {
                    space.report(Part::Claimed, false);
                    return result;
                }
                _ => return result,
            }
        }
    }

    /// Fails if the log may no longer change its directory.
    fn check_claim(&self) -> io::Result<()> {
        match self.files.loss() {
            Some(lost) => Err(io::Error::other(lost.clone())),
            None => Ok(self.anchors.check()?),
        }
    }

    fn file(&self, path: &Path, file: RealFile) -> io::Result<LogFile> {
        let file = self.files.track(path, file)?;
        let disk = self.clone();
        Ok(LogFile { file, disk })
    }
}

impl Disk for LogDisk {
    type File = LogFile;
    type Lock = RealLock;

    fn open(&self, path: &Path) -> io::Result<LogFile> {
        self.check_claim()?;
        RealDisk.open(path).and_then(|file| self.file(path, file))
    }

    fn open_or_create(&self, path: &Path) -> io::Result<LogFile> {
        self.check_claim()?;
        RealDisk
            .open_or_create(path)
            .and_then(|file| self.file(path, file))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.retry_while_full(|| {
            self.check_claim()?;
            self.files.rename(from, to)
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.retry_while_full(|| {
            self.check_claim()?;
            self.files.remove(path)
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<ListedFile>> {
        self.check_claim()?;
        RealDisk.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<RealLock, LockError> {
        RealDisk.lock(path)
    }

    fn random(&self) -> io::Result<u64> {
        RealDisk.random()
    }
}

impl DiskFile for LogFile {
    fn size(&self) -> io::Result<u64> {
        self.file.real.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.real.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let files = &self.disk.files;
        if !files.continues(&self.file) {
            let checked = files.check();
            // A late mount also fails that check, and is no loss.
            self.disk.check_claim()?;
            checked.map_err(|lost| io::Error::other(files.note_loss(lost)))?;
        }
        self.disk.retry_while_full(|| self.file.write_at(bytes, offset))
    }

    /// Does not retry on a full disk, because the log writer retries a failed preallocation itself.
    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        match self.disk.space.get() {
            Some(space) if !space.lets_log_claim(bytes) => Err(io::ErrorKind::StorageFull.into()),
            _ => self.file.resize(|file| file.preallocate(bytes)),
        }
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.file.resize(|file| file.set_size(bytes))
    }

    /// Never retries, because the content of the file is unknown after a failed fsync.
    fn sync_data(&self) -> io::Result<()> {
        self.file.end_batch();
        self.file.real.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.end_batch();
        self.file.real.sync_all()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::Cell;
    use std::sync::mpsc;

    use kvorum_replica::Input;

    use super::*;
    use crate::space::Need;

    fn full() -> io::Error {
        io::ErrorKind::StorageFull.into()
    }

    #[test]
    fn a_write_into_claimed_space_waits_for_a_full_disk() {
        let (sender, reported) = mpsc::channel();
        let need = || Need {
            bytes: 1,
            dir: "/data".into(),
        };
        let space = SpaceWatch::new(
            need(),
            need(),
            Arc::new(move |input| {
                if let Input::Space { exhausted } = input {
                    sender.send(exhausted).unwrap();
                }
            }),
        );
        let disk = LogDisk::default();
        assert!(
            disk.retry_while_full(|| Err::<(), _>(full())).is_err(),
            "while a member starts, nothing waits for space"
        );
        disk.report_to(Arc::new(space));
        let attempts = Cell::new(0);
        let written = disk.retry_while_full(|| {
            attempts.set(attempts.get() + 1);
            if attempts.get() < 3 { Err(full()) } else { Ok(7) }
        });
        assert_eq!((written.unwrap(), attempts.get()), (7, 3));
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), [true, false]);
        let broken = disk.retry_while_full(|| Err::<(), _>(io::Error::other("broken")));
        assert_eq!(broken.unwrap_err().to_string(), "broken");
    }
}
