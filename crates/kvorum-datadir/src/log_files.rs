//! The files that the log has open, and whether they are still its own.
//!
//! Writes to an open file succeed after it was deleted, and after a copy was written over it. In the second case they would also leave a
//! gap that makes the copy corrupt. So each batch first reads back the beginning of the one before it.
//!
//! Invariant: the log renames and removes files only under the lock of the list, so a check never mistakes that for a loss.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use kvorum_mvcc::lsm::LostFile;
use kvorum_wal::disk::{RealFile, read_full_at};
use kvorum_wal::{Disk, DiskFile, RealDisk};

/// Covers the checksum, the generation and the batch number in the header of a frame.
const SAMPLE_BYTES: usize = 32;

#[derive(Default)]
pub(crate) struct LogFiles {
    open: Mutex<BTreeMap<PathBuf, Weak<TrackedFile>>>,
    last_written: Mutex<Weak<TrackedFile>>,
    /// Once this is set, the log changes nothing on the disk.
    loss: OnceLock<LostFile>,
}

pub(super) struct TrackedFile {
    pub(super) real: RealFile,
    /// Held while the file changes.
    written: Mutex<Written>,
}

/// What the log has left in a file.
#[derive(Default)]
struct Written {
    length: u64,
    /// The offset and the first bytes of the last batch.
    sample: Option<(u64, [u8; SAMPLE_BYTES])>,
    /// Whether a write has followed the last sync.
    is_in_batch: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LogFiles {
    pub(super) fn track(&self, path: &Path, real: RealFile) -> io::Result<Arc<TrackedFile>> {
        let written = Mutex::new(Written {
            length: real.size()?,
            ..Written::default()
        });
        let file = Arc::new(TrackedFile { real, written });
        lock(&self.open).insert(path.to_owned(), Arc::downgrade(&file));
        Ok(file)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut open = lock(&self.open);
        RealDisk.rename(from, to)?;
        let file = open.remove(from).unwrap_or_default();
        open.insert(to.to_owned(), file);
        Ok(())
    }

    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut open = lock(&self.open);
        RealDisk.remove(path)?;
        open.remove(path);
        Ok(())
    }

    /// Whether a write to `file` needs no [`LogFiles::check`]: it follows a write to the same file, which is still there.
    pub(super) fn continues(&self, file: &Arc<TrackedFile>) -> bool {
        let previous = std::mem::replace(&mut *lock(&self.last_written), Arc::downgrade(file));
        let written = lock(&file.written);
        self.loss().is_none()
            && std::ptr::eq(previous.as_ptr(), Arc::as_ptr(file))
            && (written.is_in_batch || file.has_sample(&written))
    }

    /// Fails if an open file has lost its name, or another program has written to it.
    pub(crate) fn check(&self) -> Result<(), LostFile> {
        for (path, file) in lock(&self.open).iter() {
            let Some(file) = file.upgrade() else { continue };
            LostFile::check_same(path, file.real.metadata())?;
            let written = lock(&file.written);
            if file.real.size().is_ok_and(|length| length != written.length) || !file.has_sample(&written) {
                return Err(LostFile::Replaced(path.clone()));
            }
        }
        Ok(())
    }

    /// The first loss of any file of the member.
    pub(crate) fn loss(&self) -> Option<&LostFile> {
        self.loss.get()
    }

    /// Ends all writing, and returns the first loss.
    pub(crate) fn note_loss(&self, lost: LostFile) -> LostFile {
        self.loss.get_or_init(|| lost).clone()
    }
}

impl TrackedFile {
    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut written = lock(&self.written);
        let count = self.real.write_at(bytes, offset)?;
        written.length = written.length.max(offset + count as u64);
        if !written.is_in_batch {
            written.is_in_batch = true;
            written.sample = bytes[..count].first_chunk().map(|first| (offset, *first));
        }
        Ok(count)
    }

    pub(super) fn end_batch(&self) {
        lock(&self.written).is_in_batch = false;
    }

    /// Runs an operation that may change the length, even if it fails.
    pub(super) fn resize(&self, change: impl FnOnce(&RealFile) -> io::Result<()>) -> io::Result<()> {
        let mut written = lock(&self.written);
        let changed = change(&self.real);
        written.sample = None;
        written.length = self.real.size()?;
        changed
    }

    /// A read that fails proves nothing.
    fn has_sample(&self, written: &Written) -> bool {
        written.sample.is_none_or(|(offset, sample)| {
            let mut found = [0; SAMPLE_BYTES];
            read_full_at(&self.real, &mut found, offset).is_err() || found == sample
        })
    }
}
