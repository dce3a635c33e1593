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

use kvorum_api::clock;
use kvorum_mvcc::lsm::LostFile;
use kvorum_wal::disk::RealLock;

use super::member_folder::refuse_two_roots;
use super::places::{Part, Places};
use super::table::MEMBER;
use super::{ChangeError, aside, discard, install, lock};
use crate::StartError;

/// The log and the store check before their own writes, so this only decides how soon the member exits.
const POLL: Duration = Duration::from_secs(1);

/// A path leads to another directory than at the start.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} was replaced by another directory while this member used it, as by a late mount; start the member again, and mount \
     disks before it starts; what it has written so far is in the former directory, which a mount hides",
    .0.display()
)]
pub struct Replaced(PathBuf);

impl From<Replaced> for io::Error {
    fn from(replaced: Replaced) -> io::Error {
        io::Error::other(replaced)
    }
}

/// Directories by their paths. Each stays open, so that no other one gets its inode.
#[derive(Clone, Default)]
pub struct Anchors(Vec<(PathBuf, Arc<File>)>);

impl Anchors {
    /// Adds `dir`, unless it is missing or known.
    pub(crate) fn add(&mut self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() && self.0.iter().all(|(known, _)| known != dir) {
            self.0.push((dir.to_owned(), Arc::new(File::open(dir)?)));
        }
        Ok(())
    }

    /// A path that leads nowhere passes: writes fail there by themselves.
    pub fn check(&self) -> Result<(), Replaced> {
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
    pub async fn replaced(&self) -> Replaced {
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
pub struct Claim {
    pub anchors: Anchors,
    places: Places,
    _lock: Arc<RealLock>,
}

impl Claim {
    /// Locks an existing data directory, and finishes an operation that a crash has interrupted.
    pub fn take(places: Places) -> Result<Claim, StartError> {
        let dir = places.data.clone();
        // A mount between these two steps must fail the next check, because the lock would be on the hidden directory.
        let mut anchors = Anchors::default();
        anchors
            .add(&dir)
            .map_err(|error| ChangeError::Io(error).at_start(&dir))?;
        let _lock = Arc::new(lock::take(&dir)?);

        let mut claim = Claim {
            anchors,
            places,
            _lock,
        };
        claim.settle().map_err(|error| error.at_start(&dir))?;
        Ok(claim)
    }

    fn settle(&mut self) -> Result<(), ChangeError> {
        refuse_two_roots(&self.places.data)?;
        aside::resume(&self.places()?)?;
        discard::resume(&self.places()?)?;
        install::resume(&self.places()?)?;

        // These directories may have moved until now.
        let places = self.places()?;
        for dir in [
            places.entry(MEMBER),
            places.dir(Part::Log),
            places.dir(Part::Store),
        ] {
            self.anchors.add(&dir)?;
        }
        Ok(())
    }

    /// Where the member's files are now. Each operation begins with this, so that none changes a directory without its lock.
    pub fn places(&self) -> Result<Places, Replaced> {
        self.anchors.check()?;
        Ok(self.places.with(Places::at(&self.places.data).layout))
    }
}
