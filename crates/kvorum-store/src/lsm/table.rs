//! One table file: sorted entries that never change. The crate `lsm-tree` encodes and reads its blocks.

pub(super) mod garbage;
pub(super) mod writer;

use std::ops::{AddAssign, RangeInclusive};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use lsm_tree::{Cache, Checksum, DescriptorTable, InternalValue, Table};

use self::garbage::Garbage;
use super::fault::{Fault, guarded};
use super::lock;
use super::values::Pointer;
use crate::history::{records_deletion, revision_of};

/// What an entry takes in a block beside its key and value, roughly.
const ENTRY_OVERHEAD_BYTES: u64 = 8;
/// A top index is oversized above this part of the entries: one in so many bytes. The [`writer`] stays far below it.
const TOP_INDEX_PART: u64 = 64;

/// The size of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Volume {
    pub entries: u64,
    /// The bytes of keys and stored values, before compression.
    pub raw_bytes: u64,
    /// The bytes in value files that the entries point to.
    pub value_bytes: u64,
    /// The part of `raw_bytes` that records deletions. It is 0 for a table that a release before 0.8.0 has listed.
    pub deletion_bytes: u64,
}

impl Volume {
    pub fn of(entry: &InternalValue) -> Volume {
        let raw_bytes = (entry.key.user_key.len() + entry.value.len()) as u64 + ENTRY_OVERHEAD_BYTES;
        let value = (!entry.is_tombstone()).then_some(&*entry.value);
        Volume {
            entries: 1,
            raw_bytes,
            deletion_bytes: if records_deletion(&entry.key.user_key, value) {
                raw_bytes
            } else {
                0
            },
            value_bytes: Pointer::decode(&entry.value).map_or(0, Pointer::bytes_in_file),
        }
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Volume) {
        self.entries += other.entries;
        self.raw_bytes += other.raw_bytes;
        self.value_bytes += other.value_bytes;
        self.deletion_bytes += other.deletion_bytes;
    }
}

/// What the store knows about a table's entries without reading them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// The revisions of its versions and changes. If it has none, the first is above the last.
    pub first_revision: u64,
    pub last_revision: u64,
    pub volume: Volume,
}

impl Default for Summary {
    fn default() -> Summary {
        Summary {
            first_revision: u64::MAX,
            last_revision: 0,
            volume: Volume::default(),
        }
    }
}

impl Summary {
    /// Whether a survey's count agrees with this one, which may lack the deletions.
    pub fn agrees_with(&self, mut counted: Summary) -> bool {
        if self.volume.deletion_bytes == 0 {
            counted.volume.deletion_bytes = 0;
        }
        *self == counted
    }

    pub fn add(&mut self, entry: &InternalValue) {
        self.volume += Volume::of(entry);
        if let Some(revision) = revision_of(&entry.key.user_key) {
            self.first_revision = self.first_revision.min(revision);
            self.last_revision = self.last_revision.max(revision);
        }
    }
}

pub(super) struct TableFile {
    pub table: Table,
    /// The length of the file.
    pub bytes: u64,
    /// A table of a release before 0.5.0 gets its summary from its first survey.
    pub summary: OnceLock<Summary>,
    garbage: Mutex<Arc<Garbage>>,
}

impl TableFile {
    pub fn id(&self) -> u64 {
        self.table.id()
    }

    pub fn checksum(&self) -> u128 {
        self.table.checksum().into_u128()
    }

    pub fn first_key(&self) -> &[u8] {
        self.table.metadata.key_range.min()
    }

    pub fn last_key(&self) -> &[u8] {
        self.table.metadata.key_range.max()
    }

    pub fn entries(&self) -> u64 {
        self.table.metadata.item_count
    }

    /// The revisions that its versions and changes may have.
    pub fn revisions(&self) -> RangeInclusive<u64> {
        let known = |summary: &Summary| summary.first_revision..=summary.last_revision;
        self.summary.get().map_or(0..=u64::MAX, known)
    }

    /// The bytes in value files that it is known to point to.
    pub fn value_bytes(&self) -> u64 {
        self.summary.get().map_or(0, |summary| summary.volume.value_bytes)
    }

    pub fn may_have_pointers(&self) -> bool {
        self.summary
            .get()
            .is_none_or(|summary| summary.volume.value_bytes > 0)
    }

    pub fn garbage(&self) -> Arc<Garbage> {
        lock(&self.garbage).clone()
    }

    pub fn set_garbage(&self, garbage: Garbage) {
        *lock(&self.garbage) = Arc::new(garbage);
    }

    /// The bytes of the file that a part of its entries takes, if all compress equally well.
    pub fn bytes_of(&self, part: Volume) -> u64 {
        let all = self.summary.get().map_or(0, |summary| summary.volume.raw_bytes);
        let share = u128::from(self.bytes) * u128::from(part.raw_bytes.min(all));
        (share / u128::from(all.max(1))) as u64
    }

    /// The bytes of the file that a part of its entries takes, if only the other entries compress.
    pub fn bytes_at_most(&self, part: Volume) -> u64 {
        self.bytes_of(part).max(part.raw_bytes.min(self.bytes))
    }

    /// The bytes of the file that the records of deletions take, unless they are known as garbage.
    pub fn deletion_bytes(&self) -> u64 {
        let all = self
            .summary
            .get()
            .map_or(0, |summary| summary.volume.deletion_bytes);
        self.bytes_of(Volume {
            raw_bytes: all.saturating_sub(self.garbage().volume().deletion_bytes),
            ..Volume::default()
        })
    }

    /// The length that a copy without the dead entries may have.
    pub fn live_bytes(&self) -> u64 {
        self.summary.get().map_or(self.bytes, |all| {
            self.bytes_at_most(Volume {
                raw_bytes: all.volume.raw_bytes - self.garbage().dead.volume.raw_bytes,
                ..all.volume
            })
        })
    }

    /// The size of the part of its index that is always in memory.
    pub fn top_index_bytes(&self) -> u64 {
        self.table.regions.tli.size().into()
    }

    /// Whether a copy would need far less memory. Releases before 0.6.0 wrote such tables if the keys were long.
    pub fn has_oversized_top_index(&self) -> bool {
        let unavoidable = self.last_key().len() as u64 + u64::from(writer::BLOCK_BYTES);
        let is_oversized =
            |all: &Summary| self.top_index_bytes() > unavoidable + all.volume.raw_bytes / TOP_INDEX_PART;
        self.summary.get().is_some_and(is_oversized)
    }

    pub fn is_kept(&self) -> bool {
        !self.table.is_deleted.load(Ordering::Acquire)
    }

    /// Unless the file is kept, its last holder removes it.
    pub fn keep(&self, is_kept: bool) {
        self.table.is_deleted.store(!is_kept, Ordering::Release);
    }
}

/// The directory of a generation's tables, and what they share.
pub(super) struct TableDir {
    dir: PathBuf,
    pub cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    next_id: AtomicU64,
}

impl TableDir {
    pub fn new(dir: PathBuf, cache_bytes: u64, next_id: u64) -> TableDir {
        TableDir {
            dir,
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(open_tables_max())),
            next_id: next_id.into(),
        }
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(id.to_string())
    }

    pub fn open(&self, id: u64, checksum: u128, summary: Option<Summary>) -> Result<Arc<TableFile>, Fault> {
        // Only small tables of earlier releases have an index and a filter in one piece. Those stay in memory.
        const IS_PINNED: bool = true;
        const SEQUENCE_OFFSET: u64 = 0;
        const TREE_ID: u64 = 0;
        let file = guarded(&format!("opening table {id}"), || {
            Ok(TableFile {
                bytes: self.path(id).metadata()?.len(),
                table: Table::recover(
                    self.path(id),
                    Checksum::from_raw(checksum),
                    SEQUENCE_OFFSET,
                    TREE_ID,
                    self.cache.clone(),
                    Some(self.descriptors.clone()),
                    IS_PINNED,
                    IS_PINNED,
                )?,
                summary: summary.map_or_else(OnceLock::new, OnceLock::from),
                garbage: Mutex::default(),
            })
        })?;
        // An open file can still be saved in a snapshot after somebody has deleted it. After an error, the first read opens it.
        if let Ok(opened) = std::fs::File::open(self.path(id)) {
            self.descriptors
                .insert_for_table((TREE_ID, id).into(), Arc::new(opened));
        }
        match file.id() {
            found if found == id => Ok(Arc::new(file)),
            found => Err(Fault::Corrupt(format!(
                "the file of table {id} holds table {found}"
            ))),
        }
    }
}

/// How many table files a store keeps open; it opens the others when it reads them. A member reserves a quarter of its
/// descriptors for files, at most 1024. They must suffice for two stores while a snapshot is installed, half as many value
/// files, the log, and the inputs of a merge.
pub(super) fn open_tables_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    (limit.unwrap_or(u64::MAX) / 24).clamp(1, 256) as usize
}
