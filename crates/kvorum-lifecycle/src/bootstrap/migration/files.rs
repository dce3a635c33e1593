//! The files of a data directory while kvorum takes it over from etcd.
//!
//! ```text
//! member/snap, member/wal   etcd's files, until the founder is known; then they move to etcd-backup/member
//! member/wal/FENCE          see `fence`
//!     choice                this member's standing (`kvorum.v1.Adoption`)
//!     heritage              its term and addresses in etcd
//! member/kvorum/store       the converted data of a candidate
//!     .converted            marks it as a mere copy of etcd's data. No other store is ever deleted
//! member/kvorum/identity    written last
//! ```
//!
//! The fence appears in one step, with the first choice. Before that, a crash leaves at most a `store/`, which the next start
//! removes. After a choice that names the founder, each start repeats [`Files::finish`] until the identity is there.
//!
//! A migration in which version 0.6 or an earlier one has made a choice keeps its root at the top.
//!
//! Files on another mount stay there: etcd's log moves to `etcd-backup` in its own directory, and `member/snap` does not move.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kvorum_datadir::aside;
use kvorum_datadir::fence::{self, CHOICE, MIGRATED};
use kvorum_datadir::moves::{
    create_dir, crosses_mount, entries_named, move_into, move_into_or, remove_file, remove_if_empty, rename,
};
use kvorum_datadir::places::{Layout, Part, Places};
use kvorum_datadir::table::ETCD_BACKUP;
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::Adoption;
use kvorum_wal::disk::{read_file, replace_file_durably};
use kvorum_wal::{Disk, RealDisk, Wal};
use prost::Message;

use super::choosing;
use super::message::Heritage;

/// Precedes the choice if the root is below `member`. Its first byte is no valid protobuf, so version 0.6 neither finishes this
/// migration in the wrong root, nor begins another one with a different choice.
const BELOW_MEMBER: &[u8] = b"Only kvorum 0.7 and later can use this directory.\n";
const HERITAGE: &str = "heritage";
const CONVERTED: &str = ".converted";
const RECORD_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct Files {
    pub(super) data: PathBuf,
    pub(super) snap: PathBuf,
    /// etcd's log.
    pub(super) wal: PathBuf,
    /// kvorum's log. With `--wal-dir`, both share a directory.
    pub(super) log: PathBuf,
    pub(super) store: PathBuf,
    pub(super) places: Places,
}

impl Files {
    pub(super) fn of(options: &MemberOptions) -> Files {
        Files::at(
            &options.data_dir,
            options.storage.log_dir.as_deref(),
            options.storage.store_dir.as_deref(),
        )
    }

    pub(super) fn at(data: &Path, wal_dir: Option<&Path>, store_dir: Option<&Path>) -> Files {
        let places = Places {
            log: wal_dir.map(Path::to_owned),
            store: store_dir.map(Path::to_owned),
            ..Places::at(data)
        };
        if places.has_identity() {
            return Files::in_places(places);
        }
        let layout = match fs::read(fence::path(&places.etcd_wal()).join(CHOICE)) {
            Ok(choice) if !choice.starts_with(BELOW_MEMBER) => Layout::Top,
            _ => Layout::BelowMember,
        };
        Files::in_places(places.with(layout))
    }

    pub(super) fn in_places(places: Places) -> Files {
        Files {
            data: places.data.clone(),
            snap: places.data.join("member/snap"),
            wal: places.etcd_wal(),
            log: places.dir(Part::Log),
            store: places.dir(Part::Store),
            places,
        }
    }

    pub(super) fn snap_backup(&self) -> PathBuf {
        self.data.join(ETCD_BACKUP).join("member/snap")
    }

    /// The places to which etcd's log moves: beside the database, or within its own directory.
    pub(super) fn wal_backups(&self) -> [PathBuf; 2] {
        [
            self.data.join(ETCD_BACKUP).join("member/wal"),
            self.wal.join(ETCD_BACKUP),
        ]
    }

    /// The directories to which files of etcd were moved.
    fn backups(&self) -> Vec<PathBuf> {
        let places = [self.data.join(ETCD_BACKUP), self.wal.join(ETCD_BACKUP)];
        places.into_iter().filter(|dir| dir.exists()).collect()
    }

    /// Whether kvorum's log exists, or may exist.
    pub(super) fn has_log(&self) -> bool {
        self.log.is_dir() && Wal::exists(&RealDisk, &self.log).unwrap_or(true)
    }

    /// Whether the directory is that of a member of kvorum.
    pub(super) fn has_member(&self) -> bool {
        self.places.has_identity() || self.has_log()
    }

    pub(super) fn choice(&self) -> io::Result<Option<Adoption>> {
        self.record(CHOICE)
    }

    /// `None` after a choice of version 0.3.0, too.
    pub(super) fn heritage(&self) -> io::Result<Option<Heritage>> {
        self.record(HERITAGE)
    }

    fn record<M: Message + Default>(&self, name: &str) -> io::Result<Option<M>> {
        let path = fence::path(&self.wal).join(name);
        let bytes = read_file(&RealDisk, &path, RECORD_BYTES_MAX)?;
        let record = bytes
            .map(|bytes| M::decode(bytes.strip_prefix(BELOW_MEMBER).unwrap_or(&bytes)))
            .transpose();
        record.map_err(|_| io::Error::other(format!("{} is damaged", path.display())))
    }

    /// Stores a choice durably. From then on, etcd refuses the directory.
    pub(super) fn choose(&self, choice: &Adoption, heritage: &Heritage) -> io::Result<()> {
        if !fence::has_choice(&self.wal) {
            self.clear_earlier_migration()?;
        }
        let heading = match self.places.layout {
            Layout::Top => &[],
            Layout::BelowMember => BELOW_MEMBER,
        };
        let choice = [heading, &choice.encode_to_vec()].concat();
        fence::store(
            &self.wal,
            &[(HERITAGE, &heritage.encode_to_vec()), (CHOICE, &choice)],
        )
    }

    /// Gives the files of an earlier etcd another name, and removes a conversion that version 0.6 has abandoned.
    fn clear_earlier_migration(&self) -> io::Result<()> {
        for dir in [&self.data, &self.wal] {
            if dir.join(ETCD_BACKUP).exists() {
                let place = aside::unused(dir, &format!("{ETCD_BACKUP}-"));
                rename(&dir.join(ETCD_BACKUP), &place)?;
                tracing::warn!(
                    "moved the files of an earlier etcd to {}; delete them when they are no longer needed",
                    place.display()
                );
            }
        }
        let at_top = Files::in_places(self.places.with(Layout::Top));
        if at_top.store == self.store {
            return Ok(());
        }
        at_top.remove_conversion()
    }

    /// Leaves etcd's `member` as it was, once kvorum's files are gone.
    pub(super) fn remove_empty_root(&self) -> io::Result<()> {
        remove_if_empty(&self.places.with(Layout::BelowMember).root())
    }

    /// Creates the directory of the store, empty and private.
    pub(super) fn prepare_store(&self) -> io::Result<()> {
        self.clear_store()?;
        create_dir(&self.store)?;
        replace_file_durably(&RealDisk, &self.store.join(CONVERTED), b"")
    }

    /// Removes the store if it is a conversion of etcd's files. Its directory stays if it has other files, or is a mount point.
    pub(super) fn remove_conversion(&self) -> io::Result<()> {
        if !self.store.join(CONVERTED).exists() {
            return Ok(());
        }
        for entry in self.places.files(Part::Store)? {
            match entry.is_dir() {
                true => fs::remove_dir_all(&entry)?,
                false => fs::remove_file(&entry)?,
            }
        }
        RealDisk.sync_dir(&self.store)?;
        remove_file(&self.store.join(CONVERTED))?;
        remove_if_empty(&self.store)?;
        self.remove_empty_root()
    }

    /// Makes room for a new store. One of unknown origin may be the only copy of an earlier cluster's data.
    fn clear_store(&self) -> io::Result<()> {
        self.remove_conversion()?;
        if !self.places.files(Part::Store)?.is_empty() {
            let aside = self.unused_aside();
            self.places.move_part(Part::Store, &aside)?;
            tracing::warn!("moved an earlier store to {}", aside.display());
        }
        Ok(())
    }

    pub(super) fn unused_aside(&self) -> PathBuf {
        aside::unused(&self.data, "set-aside-swap-")
    }

    /// Moves etcd's files aside, after which the directory can get its identity. Returns where etcd's files are.
    pub(super) fn finish(&self, is_founder: bool) -> io::Result<Vec<PathBuf>> {
        fence::store(&self.places.default_etcd_wal(), &[(MIGRATED, b"")])?;
        create_dir(&self.data.join(ETCD_BACKUP).join("member"))?;
        // An etcd that was started by mistake creates `member/snap` again. A relative link would not survive the move.
        if !self.snap_backup().exists() && !self.snap.is_symlink() {
            match rename(&self.snap, &self.snap_backup()) {
                Err(error) if crosses_mount(&error) => {}
                moved => moved?,
            }
        }
        let log = etcds_log_files(&self.wal)?;
        let [beside_database, nearby] = self.wal_backups();
        match self.wal == self.log || self.wal.is_symlink() {
            true => move_into(&log, &nearby)?,
            false => move_into_or(&log, &beside_database, &nearby)?,
        }
        match is_founder {
            true => remove_file(&self.store.join(CONVERTED))?,
            false => self.clear_store()?,
        }
        choosing::forget(&self.data)?;
        let mut places = self.backups();
        places.extend((!self.snap_backup().exists()).then(|| self.snap.clone()));
        Ok(places)
    }
}

/// The files that etcd keeps in the directory of its log.
pub(super) fn etcds_log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = entries_named(dir, |name| {
        [".wal", ".tmp", ".broken"].iter().any(|end| name.ends_with(end))
    })?;
    found.retain(|entry| entry.is_file());
    Ok(found)
}
