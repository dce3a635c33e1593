//! Undoes a swap: gives the data directory back to etcd, with etcd's data as of the swap.
//!
//! Nothing moves until etcd's files were read whole, and kvorum's data is set aside, never deleted. While files move, the journal
//! keeps kvorum from starting, and the fence etcd. Each step can be repeated, so a second run completes an interrupted one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kvorum_datadir::member_folder::refuse_two_roots;
use kvorum_datadir::moves::{
    create_dir, entries_named, move_files_into, move_into, remove_file, remove_if_empty, rename,
};
use kvorum_datadir::table::{self, ETCD_BACKUP, IDENTITY, UNSWAPPING};
use kvorum_datadir::{aside, fence, lock, read_identity};
use kvorum_model::Revision;
use kvorum_replica::migration::Rank;
use kvorum_wal::disk::{LockError, RealLock, inherit_owner, replace_file_durably};
use kvorum_wal::{Disk, RealDisk};

use super::files::{Files, etcds_log_files};
use super::{SwapError, choosing, message};

/// Beside the data of a member that has run as kvorum. It names the end of etcd's log, so that it lapses when etcd has run again.
const UNSWAPPED: &str = ".kvorum-unswapped";

/// Where `unswap` has put kvorum's data, unless etcd's log has grown since. That log now ends at `rank`.
pub(super) fn later_data(data_dir: &Path, rank: Rank) -> Option<PathBuf> {
    aside::list(data_dir)
        .into_iter()
        .rfind(|aside| choosing::names(&aside.join(UNSWAPPED), rank))
}

/// A directory that can go back to etcd. It is locked until this value is dropped.
pub struct Unswap {
    files: Files,
    aside: PathBuf,
    /// The end of etcd's log.
    rank: Rank,
    revision: Revision,
    _etcd: kvorum_etcd_files::Directory,
    _lock: Option<RealLock>,
}

impl Unswap {
    /// Checks the directories of a stopped member, and changes no data. `None` if they are etcd's already.
    ///
    /// # Errors
    /// The member runs, or etcd would not have its data as of the swap.
    pub fn check(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        store_dir: Option<&Path>,
    ) -> Result<Option<Unswap>, SwapError> {
        if !data_dir.try_exists()? {
            return Err(SwapError::Missing);
        }
        if let Some(wal_dir) = wal_dir
            && !wal_dir.try_exists()?
        {
            return Err(SwapError::MissingWalDir(wal_dir.to_owned()));
        }
        let files = Files::at(data_dir, wal_dir, store_dir);
        let lock = lock(data_dir)?;
        refuse_two_roots(data_dir).map_err(io::Error::other)?;
        let journal = data_dir.join(UNSWAPPING);
        let begun = journal
            .try_exists()?
            .then(|| fs::read_to_string(&journal))
            .transpose()?;
        let swapped = files.choice()?.map(|stored| message::decode(&stored).rank);
        if swapped.is_none() && begun.is_none() {
            if files.has_member() || !kvorum_etcd_files::has_log(&files.wal) || !files.snap.exists() {
                return Err(SwapError::NotSwapped);
            }
            if !fence::path(&files.wal).exists() {
                return Ok(None);
            }
        }
        let etcd = open_etcd(&files)?;
        if matches!(read_identity(data_dir), Ok(Some(own)) if own.member != etcd.member_id()) {
            return Err(SwapError::OtherMember(files.wal));
        }
        let found = Rank::new(etcd.last().term, etcd.last().index, etcd.member_id());
        if let Some(swapped) = swapped.filter(|swapped| found < *swapped) {
            return Err(SwapError::NoEtcdData(format!(
                "the log ends at entry {}, but had {} at the migration",
                found.index, swapped.index
            )));
        }
        let compacted = etcd.compacted().map_err(unusable)?;
        let scan = etcd.scan(compacted, 0, &mut |_, _| true).map_err(unusable)?;
        Ok(Some(Unswap {
            aside: begun.map_or_else(|| files.unused_aside(), |name| data_dir.join(name)),
            rank: found,
            files,
            revision: scan.revision,
            _etcd: etcd,
            _lock: lock,
        }))
    }

    /// The revision of etcd's database. Its log may have a few more.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Moves the files. Returns the data directory that now has kvorum's data, if there was any.
    ///
    /// # Errors
    /// A file cannot be moved.
    pub fn run(self) -> Result<Option<PathBuf>, SwapError> {
        let data = &self.files.data;
        let name = self.aside.file_name().unwrap_or_default();
        replace_file_durably(&RealDisk, &data.join(UNSWAPPING), name.as_encoded_bytes())?;
        self.set_kvorum_aside()?;
        self.put_etcd_back()?;
        // If root runs this, etcd and a later swap must still be able to use the new directories.
        for dir in [data, &self.files.wal] {
            inherit_owner(dir, Path::new(""))?;
        }
        fence::remove(&self.files.wal)?;
        fence::remove(&data.join("member/wal"))?;
        lock::remove(data)?;
        remove_file(&data.join(UNSWAPPING))?;
        Ok(Some(self.aside).filter(|aside| aside.exists()))
    }

    fn set_kvorum_aside(&self) -> io::Result<()> {
        let files = &self.files;
        choosing::forget(&files.data)?;
        fence::forget(&files.data)?;
        // Version 0.3.0 leaves the mark of a conversion in place when it completes the swap.
        if !files.has_member() {
            files.remove_conversion()?;
        }
        files.places.move_state(&self.aside)?;
        // Empty is not data: if the founder was lost before this member had the cluster's state, the swap can simply begin again.
        if matches!(read_identity(&files.data), Ok(Some(own)) if own.cluster_uuid != 0) {
            create_dir(&self.aside)?;
            replace_file_durably(
                &RealDisk,
                &self.aside.join(UNSWAPPED),
                choosing::line(self.rank).as_bytes(),
            )?;
        }
        let own = entries_named(&files.places.root(), |name| {
            table::is_small_file(name) || name.trim_end_matches(".tmp") == IDENTITY
        })?;
        move_files_into(&own, &self.aside)?;
        lock::remove(&files.log)?;
        files.remove_empty_root()
    }

    fn put_etcd_back(&self) -> io::Result<()> {
        let files = &self.files;
        if files.snap_backup().exists() {
            // An etcd that was started by mistake has left an empty database.
            if files.snap.exists() {
                move_into(std::slice::from_ref(&files.snap), &self.aside)?;
            }
            rename(&files.snap_backup(), &files.snap)?;
        }
        for backup in files.wal_backups() {
            for file in etcds_log_files(&backup)? {
                // Such an etcd may also have preallocated a file of the same name.
                if file.extension().is_some_and(|end| end == "tmp") {
                    remove_file(&files.wal.join(file.file_name().unwrap_or_default()))?;
                }
                move_into(&[file], &files.wal)?;
            }
            remove_if_empty(&backup)?;
        }
        let backup = files.data.join(ETCD_BACKUP);
        remove_if_empty(&backup.join("member"))?;
        remove_if_empty(&backup)?;
        // Whatever else was put there would be in the way of the next swap.
        match backup.exists() {
            true => move_into(&[backup], &self.aside),
            false => Ok(()),
        }
    }
}

/// Creates no file: the command may run as another user than the member.
fn lock(data_dir: &Path) -> Result<Option<RealLock>, SwapError> {
    let path = lock::path(data_dir);
    let lock = path.try_exists()?.then(|| RealDisk.lock(&path));
    lock.transpose().map_err(|error| match error {
        LockError::Held { .. } => SwapError::InUse,
        LockError::Io(error) => error.into(),
    })
}

/// Opens etcd's files wherever an interrupted move has left them.
fn open_etcd(files: &Files) -> Result<kvorum_etcd_files::Directory, SwapError> {
    let backups = files.wal_backups();
    let places = backups.iter().chain([&files.wal]).map(PathBuf::as_path);
    let wal: Vec<&Path> = places.filter(|dir| kvorum_etcd_files::has_log(dir)).collect();
    if wal.is_empty() {
        return Err(SwapError::NoEtcdData(format!("no log is in {ETCD_BACKUP}")));
    }
    let snap_backup = files.snap_backup();
    let snap = if snap_backup.exists() {
        &snap_backup
    } else {
        &files.snap
    };
    kvorum_etcd_files::Directory::open_with(snap, &wal, 1).map_err(unusable)
}

fn unusable(error: kvorum_etcd_files::Error) -> SwapError {
    match error {
        kvorum_etcd_files::Error::InUse => SwapError::InUse,
        other => SwapError::NoEtcdData(other.to_string()),
    }
}
