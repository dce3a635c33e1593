//! Notices that files of a running member were deleted or replaced. `member/withdrawal.rs` has what follows from that.
//!
//! Only the files that a start needs count. It creates locks, spare segments and the second copy of the vote again.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvorum_api::clock;
use kvorum_mvcc::lsm::{LostFile, Presence};
use kvorum_replica::Input;

use super::Directory;
use super::claim::Anchors;
use super::identity::Identity;
use super::log_files::LogFiles;
use crate::InputSender;

const INTERVAL: Duration = Duration::from_secs(5);

pub struct LossWatch {
    root: PathBuf,
    identity: Identity,
    anchors: Anchors,
    log: Arc<LogFiles>,
    store: Mutex<Presence>,
    inbox: InputSender,
}

impl LossWatch {
    /// Call it when the log and the store are open.
    pub fn new(directory: &Directory, inbox: InputSender) -> Arc<LossWatch> {
        Arc::new(LossWatch {
            root: directory.places.root(),
            identity: directory.identity.clone(),
            anchors: directory.claim.anchors.clone(),
            log: directory.log_disk.files.clone(),
            store: Mutex::new(Presence::new(directory.store_dir())),
            inbox,
        })
    }

    /// Looks for a loss until there is one.
    pub async fn run(self: Arc<Self>) {
        loop {
            clock::next_tick(INTERVAL).await;
            // A disk that hangs must not hold up the replica, which runs on this thread.
            let watch = self.clone();
            if let Ok(Some(_)) = tokio::task::spawn_blocking(move || watch.look()).await {
                return;
            }
        }
    }

    /// Looks at the disk now. A loss is final: it ends the writes of the log, and the event loop of the replica.
    pub fn look(&self) -> Option<LostFile> {
        let lost = self.log.loss().cloned().or_else(|| self.check().err())?;
        let first = self.log.note_loss(lost);
        (self.inbox)(Input::PersistFailed);
        Some(first)
    }

    fn check(&self) -> Result<(), LostFile> {
        self.anchors.check_not_deleted()?;
        // A late mount only hides the files. The member then exits, so that its supervisor starts it on the right disk.
        self.check_files().or_else(|lost| {
            if self.anchors.check().is_ok() {
                Err(lost)
            } else {
                Ok(())
            }
        })
    }

    fn check_files(&self) -> Result<(), LostFile> {
        LostFile::check(&self.root.join("identity"), |file| {
            let found = Identity::load_read_only(&self.root).ok().flatten();
            file.len() > 0 && found.is_none_or(|found| found.log_mark() == self.identity.log_mark())
        })?;
        self.log.check()?;
        self.store.lock().unwrap_or_else(PoisonError::into_inner).check()
    }
}
