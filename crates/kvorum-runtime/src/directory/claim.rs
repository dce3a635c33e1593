//! The directories that this process has taken, and whether their paths still lead to them.
//!
//! A disk may be mounted after the member has started. What the member has found out is then wrong, its lock covers nothing, and
//! a write by path would replace the files of the real disk. So it checks its claim before such writes.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvorum_mvcc::lsm::LostFile;
use kvorum_wal::disk::RealLock;

use crate::clock;

/// The log and the store check before their own writes, so this only decides how soon the member exits.
const POLL: Duration = Duration::from_secs(1);

/// A path leads to another directory than at the start.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} was replaced by another directory while this member used it, as by a late mount; start the member again, and mount \
     disks before it starts; what it has written so far is in the former directory, which a mount hides",
    .0.display()
)]
pub(crate) struct Replaced(PathBuf);

impl From<Replaced> for io::Error {
    fn from(replaced: Replaced) -> io::Error {
        io::Error::other(replaced)
    }
}

/// Directories by their paths. Each stays open, so that no other one gets its inode.
#[derive(Clone, Default)]
pub(crate) struct Anchors(Vec<(PathBuf, Arc<File>)>);

impl Anchors {
    /// Adds `dir`, unless it is missing or known.
    pub(crate) fn add(&mut self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() && self.0.iter().all(|(known, _)| known != dir) {
            self.0.push((dir.to_owned(), Arc::new(File::open(dir)?)));
        }
        Ok(())
    }

    /// A path that leads nowhere passes: writes fail there by themselves.
    pub(crate) fn check(&self) -> Result<(), Replaced> {
        for (path, opened) in &self.0 {
            if let (Ok(own), Ok(found)) = (opened.metadata(), path.metadata())
                && (own.dev() != found.dev() || own.ino() != found.ino())
            {
                return Err(Replaced(path.clone()));
            }
        }
        Ok(())
    }

    /// Fails if a directory was deleted, even if another one has taken its place.
    pub(crate) fn check_not_deleted(&self) -> Result<(), LostFile> {
        for (path, opened) in &self.0 {
            if opened.metadata().is_ok_and(|own| own.nlink() == 0) {
                LostFile::check_same(path, opened.metadata())?;
            }
        }
        Ok(())
    }

    /// Returns when [`Anchors::check`] fails.
    pub(crate) async fn replaced(&self) -> Replaced {
        loop {
            clock::next_tick(POLL).await;
            // A disk that hangs must not hold up the replica, which runs on this thread.
            let anchors = self.clone();
            if let Ok(Err(replaced)) = tokio::task::spawn_blocking(move || anchors.check()).await {
                return replaced;
            }
        }
    }
}

/// The lock of a data directory, and the directories for which it was taken.
#[derive(Clone)]
pub(crate) struct Claim {
    pub(crate) anchors: Anchors,
    pub(super) _lock: Arc<RealLock>,
}
