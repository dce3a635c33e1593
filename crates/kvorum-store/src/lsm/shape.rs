//! What a read needs: the memtables and the table files as they were at one moment.
//!
//! The tree offers reads by sequence number and keeps, for each number that might still be asked, the state it
//! needs in a list of its own; a read below what that list holds panics, and a reader that stays open makes it
//! retain every memtable written since. So reads here hold their state themselves: a [`Shape`] keeps its
//! memtables and table files alive by reference count, exactly those, for as long as it is held. The tree's
//! list is pruned to its newest entry after every change.
//!
//! Invariant that makes it right: a shape is only ever paired with a read number greater than every number in
//! its sealed memtables and tables. Whoever drops older versions of a key (flush, compaction) keeps the newest
//! one, so nothing that such a reader may see is dropped.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::merge::{BoxedIterator, Merger};
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Slice, Table, Tree, UserKey, ValueType};

use super::fault::{Fault, guarded, reading};
use super::memtable::{MemRange, Memtable};
use super::values::hot::HotValues;
use super::values::{Pointer, Values};

/// The newest entry of each key in key order, from both ends. Deletions are among them: they cost as much as others.
/// A [`Pointer`] has the type `Indirection`.
pub(super) type Entries = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>> + Send>;

type Interval = (Bound<UserKey>, Bound<UserKey>);
type Lookup = dyn Fn(&[u8], SeqNo) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type Scan = dyn Fn(&Interval) -> Vec<BoxedIterator<'static>> + Send + Sync;

pub(super) struct Shape {
    /// Newest first; the active one is the first.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) tables: Arc<Tables>,
    /// Has every value that the newest entries of `tables` point to.
    pub(super) values: Arc<Values>,
    pub(super) hot: Arc<HotValues>,
}

/// The table files of one version of the tree.
pub(super) struct Tables {
    // The types behind these two are public in the tree's crate but cannot be named outside it.
    lookup: Box<Lookup>,
    scan: Box<Scan>,
    runs: Vec<Vec<Table>>,
    bytes: u64,
}

impl Tables {
    /// The tree's present tables. Waits while a worker syncs a change of the tree.
    pub(super) fn capture(tree: &Tree) -> Result<Arc<Self>, Fault> {
        guarded("reading the tree's state", || {
            let version = tree.current_version();
            let bytes = version.iter_levels().map(|level| level.size()).sum();
            let runs = version.iter_levels().flat_map(|level| level.iter());
            let runs = runs.map(|run| run.iter().cloned().collect()).collect();
            let scanned = version.clone();
            let lookup = move |key: &[u8], number| {
                let hash = lsm_tree::table::filter::standard_bloom::Builder::get_hash(key);
                for level in version.iter_levels() {
                    for run in level.iter() {
                        if let Some(table) = run.get_for_key(key)
                            && let Some(item) = table.get(key, number, hash)?
                        {
                            return Ok(Some(item));
                        }
                    }
                }
                Ok(None)
            };
            // One source for each run that reaches into the range; its tables are opened one after the other.
            let scan = move |range: &Interval| -> Vec<BoxedIterator<'static>> {
                let runs = scanned.iter_levels().flat_map(|level| level.iter());
                let sources = runs.filter_map(|run| {
                    let (first, last) = run.range_overlap_indexes(range)?;
                    let (run, range) = (run.clone(), range.clone());
                    let tables = (first..=last).flat_map(move |at| run[at].range(range.clone()));
                    Some(Box::new(tables) as BoxedIterator<'static>)
                });
                sources.collect()
            };
            Ok(Arc::new(Self {
                lookup: Box::new(lookup),
                scan: Box::new(scan),
                runs,
                bytes,
            }))
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The tables that a later version does not have.
    pub(super) fn missing_in(&self, later: &Tables) -> Vec<Table> {
        let kept: BTreeSet<_> = later.runs.iter().flatten().map(Table::id).collect();
        let tables = self.runs.iter().flatten();
        tables
            .filter(|table| !kept.contains(&table.id()))
            .cloned()
            .collect()
    }

    /// Visits the newest value of each key that is not deleted. The blocks do not pass through the cache.
    pub(super) fn each_newest(&self, mut visit: impl FnMut(&[u8]) -> Result<(), Fault>) -> Result<(), Fault> {
        let entries = |table: &Table| {
            let (entries, error) = table
                .scan()
                .map_or_else(|error| (None, Some(Err(error))), |all| (Some(all), None));
            entries.into_iter().flatten().chain(error)
        };
        let sources = self.runs.iter().map(|run| run.iter().flat_map(entries));
        let (mut merged, mut last) = (Merger::new(sources.collect()), None);
        while let Some(entry) = reading("reading the tables", || merged.next().transpose())? {
            if last.as_ref() != Some(&entry.key.user_key) && !entry.is_tombstone() {
                visit(&entry.value)?;
            }
            last = Some(entry.key.user_key);
        }
        Ok(())
    }
}

impl Shape {
    /// Bytes in memtables, as they have grown until now, and in files.
    pub(super) fn bytes(&self) -> u64 {
        let memtables: u64 = self.memtables.iter().map(|memtable| memtable.size()).sum();
        memtables + self.tables.bytes + self.values.bytes()
    }

    /// The newest version of `key` below `number`.
    pub(super) fn get(&self, key: &[u8], number: SeqNo) -> Result<Option<Bytes>, Fault> {
        let read = |(stored, pointer)| match pointer {
            Some(pointer) => self.hot.get(pointer, || self.values.read(pointer)),
            None => Ok(stored),
        };
        self.find(key, number)?.map(read).transpose()
    }

    /// What the tree has of that version, and the pointer if it is one.
    pub(super) fn find(&self, key: &[u8], number: SeqNo) -> Result<Option<(Bytes, Option<Pointer>)>, Fault> {
        if let Some(value) = self
            .memtables
            .iter()
            .find_map(|memtable| memtable.get(key, number))
        {
            return Ok(value.map(|value| (value, None)));
        }
        let stored = reading("reading a key", || (self.tables.lookup)(key, number))?.and_then(live);
        let pointer = stored.as_deref().and_then(Pointer::decode);
        Ok(stored.map(|stored| (stored, pointer)))
    }

    /// The newest entries below `number` of the keys in a range, none of whose bounds is an empty key.
    pub(super) fn range(
        &self,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        number: SeqNo,
    ) -> Result<Entries, Fault> {
        let range = (from.map(Slice::from), to.map(Slice::from));
        reading("opening a range", || {
            let mut sources = (self.tables.scan)(&range);
            for source in &mut sources {
                let entries = std::mem::replace(source, Box::new(std::iter::empty()));
                *source = Box::new(entries.filter_map(move |mut entry| {
                    match &mut entry {
                        Ok(entry) if entry.key.seqno >= number => return None,
                        Ok(entry) if Pointer::decode(&entry.value).is_some() => {
                            entry.key.value_type = ValueType::Indirection
                        }
                        _ => {}
                    }
                    Some(entry)
                }));
            }
            for memtable in &self.memtables {
                sources.push(Box::new(MemRange::new(memtable.clone(), &range, number)));
            }
            Ok(Box::new(MvccStream::new(Merger::new(sources))) as Entries)
        })
    }
}

fn live(item: InternalValue) -> Option<Bytes> {
    (!item.is_tombstone()).then(|| item.value.into())
}

/// Lets go of every state that the tree itself still holds for readers by number; there are none here.
pub(super) fn prune(tree: &Tree) -> Result<(), Fault> {
    guarded("removing old versions of the tree", || {
        tree.get_version_history_lock()
            .maintenance(&tree.tree_config().path, SeqNo::MAX)
    })
}
