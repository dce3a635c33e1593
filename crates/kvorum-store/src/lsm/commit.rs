//! Changes the set of files: first for readers, and then on the disk.
//!
//! One change is under way at a time. If its new files have left no room to list them, it is dropped with those files. If the disk fills
//! up during the commit, the change stays *unsettled*: readers have it, all files of both states are kept, and
//! the next worker completes it before its own. So the version file is never more than one change ahead of the manifest.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::fault::Fault;
use super::host::Bug;
use super::manifest::Manifest;
use super::shape::Sealed;
use super::syncs::both;
use super::table::TableFile;
use super::tables::Placed;
use super::values::file::ValueFile;
use super::{Shared, lock, version};

/// A commit needs a block each for the version file, its pointer and the manifest, and at most so much for each file that they list.
const COMMIT_BASE_BYTES: u64 = 3 * 4096;
const LISTING_BYTES: u64 = 160;

#[derive(Default)]
pub(super) struct Edit {
    /// The tables of the oldest sealed memtable, which they replace. They get their places when they are committed.
    pub flushed: Vec<Arc<TableFile>>,
    /// A table that is both removed and added moves to another place.
    pub removed: Vec<Arc<TableFile>>,
    pub added: Vec<Placed>,
    pub removed_values: Vec<Arc<ValueFile>>,
    pub added_values: Vec<Arc<ValueFile>>,
}

/// What the disk says about the files.
pub(super) struct Catalog {
    pub durable: Manifest,
    unsettled: Option<Unsettled>,
}

#[derive(Default)]
struct Unsettled {
    manifest: Manifest,
    /// The encoded version file, if the tables change.
    version: Option<Vec<u8>>,
    flushed: Option<Sealed>,
    removed: Vec<Arc<TableFile>>,
    removed_values: Vec<Arc<ValueFile>>,
}

impl Catalog {
    /// `found` differs from `durable` if a crash came between a version file and its manifest.
    pub fn new(durable: Manifest, found: Manifest) -> Catalog {
        let unsettled = (found != durable).then(|| Unsettled {
            manifest: found,
            ..Unsettled::default()
        });
        Catalog { durable, unsettled }
    }
}

impl Shared {
    /// Applies an edit. After an error it is either dropped with its new files, or unsettled.
    pub(super) fn commit(&self, edit: Edit) -> Result<(), Fault> {
        self.host.before_commit(self);
        let mut catalog = lock(&self.catalog);
        self.settle_in(&mut catalog)?;
        // An unsettled change would keep the last free blocks, and hold up the commits that free space.
        let new_files = edit.flushed.len() + edit.added.len() + edit.added_values.len();
        if new_files > 0
            && self.free_bytes() < self.commit_bytes(new_files)
            && !self.host.has_bug(Bug::CommitsWithoutRoom)
        {
            return Err(Fault::NoSpace("no room is left to list the new files".into()));
        }
        catalog.unsettled = Some(self.publish(edit, &catalog.durable)?);
        self.settle_in(&mut catalog)
    }

    /// The free space that the commit of so many new files needs for a moment.
    fn commit_bytes(&self, new_files: usize) -> u64 {
        let (tables, values) = lock(&self.structure).files();
        COMMIT_BASE_BYTES + LISTING_BYTES * (tables.all().len() + values.files().len() + new_files) as u64
    }

    /// Completes an unsettled change. Each flush and each merge begins here.
    pub(super) fn settle(&self) -> Result<(), Fault> {
        self.settle_in(&mut lock(&self.catalog))
    }

    /// Shows an edit to readers, and returns what the disk lacks.
    fn publish(&self, mut edit: Edit, durable: &Manifest) -> Result<Unsettled, Fault> {
        let allows_rollback = self.allows_rollback();
        let (mut tables, values) = lock(&self.structure).files();
        let is_flush = !edit.flushed.is_empty();
        if is_flush {
            // Backpressure prevents this, unless the merges find no space.
            if allows_rollback && version::released_runs(&tables).len() >= version::RELEASED_RUNS_MAX {
                return Err(Fault::NoSpace("too many tables wait for a merge".into()));
            }
            edit.added = tables.place_flushed(&edit.flushed, self.new_rank());
        }
        edit.added.iter().for_each(|table| table.file.keep(true));
        edit.added_values.iter().for_each(|file| file.keep(true));
        edit.added_values.iter().for_each(ValueFile::open_ahead);
        let changes_tables = is_flush || !edit.removed.is_empty();
        if changes_tables {
            tables = Arc::new(tables.with(&edit.removed, edit.added));
        }
        let values = values.with(&edit.removed_values, &edit.added_values);

        let mut structure = lock(&self.structure);
        structure.set_files(tables.clone(), values.clone());
        let flushed = is_flush.then(|| structure.pop_sealed());
        self.published.reshape(structure.shape());
        drop(structure);
        self.note_tables(&tables);

        let mut manifest = durable.with_tables(durable.version + u64::from(changes_tables), &tables);
        manifest.mark = flushed.map_or(durable.mark, |sealed| sealed.mark);
        manifest.next_value = self.next_value.load(Ordering::Relaxed);
        manifest.values = values.files().map(|file| file.listing).collect();
        manifest.has_segments = !allows_rollback;
        edit.removed.retain(|file| !manifest.has_table(file.id()));
        Ok(Unsettled {
            manifest,
            version: changes_tables.then(|| version::encode(&tables, allows_rollback)),
            flushed,
            removed: edit.removed,
            removed_values: edit.removed_values,
        })
    }

    fn settle_in(&self, catalog: &mut Catalog) -> Result<(), Fault> {
        self.check()?;
        self.home.anchor.check()?;
        let Some(change) = &catalog.unsettled else {
            return Ok(());
        };
        // A failure latches under the catalog's lock, so that no other worker repeats a failed sync.
        self.write_change(&catalog.durable, change)
            .map_err(|fault| self.latch_if_lasting(fault))?;
        let change = catalog.unsettled.take().expect("it was just written");
        if change.version.is_some() {
            // A file that stays is removed at the next start.
            let _ = fs::remove_file(version::path(&self.home.tree(), catalog.durable.version));
        }
        change.removed.iter().for_each(|file| file.keep(false));
        change.removed_values.iter().for_each(|file| file.keep(false));
        catalog.durable = change.manifest;
        if let Some(sealed) = change.flushed {
            self.note_flushed(sealed);
        }
        Ok(())
    }

    fn write_change(&self, durable: &Manifest, change: &Unsettled) -> Result<(), Fault> {
        let dir = self.home.path();
        let Some(file) = &change.version else {
            return change.manifest.write(dir);
        };
        // A start accepts a version that is ahead of the manifest. So the manifest must already list the value files that this
        // version points into, and must already keep earlier releases away.
        let mut ahead = durable.clone();
        ahead.values.clone_from(&change.manifest.values);
        ahead.next_value = change.manifest.next_value;
        ahead.has_segments = change.manifest.has_segments;
        let write_version = || version::write(&self.home.tree(), change.manifest.version, file);
        let pointer = match ahead == *durable {
            true => write_version()?,
            false => both(write_version, || ahead.write(dir))?.0,
        };
        let ((), manifest) = both(|| pointer.install(), || change.manifest.prepare(dir))?;
        manifest.install()
    }
}
