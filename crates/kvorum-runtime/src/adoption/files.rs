//! The files of a data directory while kvorum takes it over from etcd.
//!
//! ```text
//! member/snap, member/wal   etcd's files, until the founder is known; then they move to etcd-backup/member
//! member/wal/FENCE          a directory with the name of etcd's last possible log file. etcd fails to open it
//!     choice                this member's standing (`kvorum.v1.Adoption`)
//! store/                    the converted data of a candidate
//! identity                  written last
//! ```
//!
//! The fence appears in one step, with the first choice. Before that, a crash leaves at most a `store/`, which the next start
//! removes. After a choice that names the founder, each start repeats [`Files::finish`] until the identity is there.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_api::options::ServeOptions;
use kvorum_proto::kvorum::v1::Adoption;
use kvorum_wal::disk::{read_file, replace_file_durably, sync_parent};
use kvorum_wal::{Disk, RealDisk};
use prost::Message;

use super::BACKUP;
use crate::directory::identity::Identity;

const FENCE: &str = "ffffffffffffffff-ffffffffffffffff.wal";
const CHOICE: &str = "choice";
const README: &str = "kvorum has taken over this data directory. This entry keeps etcd from starting here, because etcd \
                      would serve old data or none.\nSee the page \"Moving from etcd\" for the way back.\n";

pub(super) struct Files {
    data: PathBuf,
    pub(super) snap: PathBuf,
    pub(super) wal: PathBuf,
    pub(super) store: PathBuf,
    pub(super) fence: PathBuf,
    /// Where `wal` goes. A log on another disk stays on that disk.
    wal_backup: PathBuf,
}

impl Files {
    pub(super) fn of(options: &ServeOptions) -> Files {
        let data = options.data_dir.clone();
        let wal = options.log_dir.clone().unwrap_or_else(|| data.join("member/wal"));
        // `member/wal` may be a link to another disk, too.
        let wal_backup = match options.log_dir.is_some() || wal.is_symlink() {
            true => wal.join(BACKUP),
            false => data.join(BACKUP).join("member/wal"),
        };
        Files {
            snap: data.join("member/snap"),
            store: options.store_dir.clone().unwrap_or_else(|| data.join("store")),
            fence: wal.join(FENCE),
            wal_backup,
            wal,
            data,
        }
    }

    /// The files of an earlier etcd that are in the way of this one's.
    pub(super) fn old_backup(&self) -> Option<PathBuf> {
        [self.data.join(BACKUP), self.wal_backup.clone()]
            .into_iter()
            .find(|dir| dir.exists())
    }

    pub(super) fn choice(&self) -> io::Result<Option<Adoption>> {
        if !self.fence.is_dir() {
            return Ok(None);
        }
        let bytes = read_file(&RealDisk, &self.fence.join(CHOICE), 4096)?;
        let choice = bytes.and_then(|bytes| Adoption::decode(&bytes[..]).ok());
        let damaged = || io::Error::other(format!("{} is damaged", self.fence.join(CHOICE).display()));
        choice.ok_or_else(damaged).map(Some)
    }

    /// Stores a choice durably. From then on, etcd refuses the directory.
    pub(super) fn choose(&self, choice: &Adoption) -> io::Result<()> {
        if self.fence.is_dir() {
            return replace_file_durably(&RealDisk, &self.fence.join(CHOICE), &choice.encode_to_vec());
        }
        let partial = self.wal.join(".kvorum-fence");
        RealDisk.create_dir(&partial)?;
        replace_file_durably(&RealDisk, &partial.join("README"), README.as_bytes())?;
        replace_file_durably(&RealDisk, &partial.join(CHOICE), &choice.encode_to_vec())?;
        rename(&partial, &self.fence)
    }

    /// Creates the directory of the store, empty and private.
    pub(super) fn prepare_store(&self) -> io::Result<()> {
        self.remove_store()?;
        RealDisk.create_dir(&self.store)?;
        sync_parent(&RealDisk, &self.store)
    }

    /// Removes a converted store. Its directory stays if it has other files, or is a mount point.
    pub(super) fn remove_store(&self) -> io::Result<()> {
        for entry in entries(&self.store)? {
            let name = entry.file_name().unwrap_or_default().to_string_lossy();
            match entry.is_dir() {
                true if name.starts_with("g-") => fs::remove_dir_all(&entry)?,
                false if name.starts_with("CURRENT") => fs::remove_file(&entry)?,
                _ => {}
            }
        }
        match fs::remove_dir(&self.store) {
            Ok(()) => sync_parent(&RealDisk, &self.store),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(_) => RealDisk.sync_dir(&self.store),
        }
    }

    /// Moves etcd's files aside, and makes the directory that of a member. Returns where etcd's files are.
    pub(super) fn finish(&self, identity: &Identity, is_founder: bool) -> io::Result<PathBuf> {
        let backup = self.data.join(BACKUP);
        let snap_backup = backup.join("member/snap");
        for dir in [&backup, &backup.join("member"), &self.wal_backup] {
            RealDisk.create_dir(dir)?;
            sync_parent(&RealDisk, dir)?;
        }
        // An etcd that was started by mistake creates `member/snap` again.
        if !snap_backup.exists() {
            rename(&self.snap, &snap_backup)?;
        }
        for entry in entries(&self.wal)? {
            let is_etcds = ["wal", "tmp", "broken"]
                .iter()
                .any(|end| entry.extension().is_some_and(|own| own == *end));
            if is_etcds && entry.is_file() {
                rename(
                    &entry,
                    &self.wal_backup.join(entry.file_name().unwrap_or_default()),
                )?;
            }
        }
        if !is_founder {
            self.remove_store()?;
        }
        identity.store(&RealDisk, &self.data).map_err(io::Error::other)?;
        Ok(backup)
    }
}

/// None if the directory is missing.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let named = |error| {
        io::Error::other(format!(
            "cannot move {} to {}: {error}",
            from.display(),
            to.display()
        ))
    };
    fs::rename(from, to).map_err(named)?;
    sync_parent(&RealDisk, to)?;
    sync_parent(&RealDisk, from)
}
