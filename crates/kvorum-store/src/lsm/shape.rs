//! What a read needs: the memtables and the table files as they were at one moment.
//!
//! A [`Shape`] keeps its memtables and files alive by reference count, exactly those, for as long as it is held.
//!
//! Invariant that makes it right: a shape is only ever paired with a read number greater than every number in
//! its sealed memtables and tables. Whoever drops older versions of a key (flush, compaction) keeps the newest
//! one, so nothing that such a reader may see is dropped.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::merge::{BoxedIterator, Merger};
use lsm_tree::{InternalValue, SeqNo, ValueType};

use super::fault::{Fault, reading};
use super::memtable::{MemRange, Memtable};
use super::merge::schedule::Notice;
use super::newest::Newest;
use super::space::{GarbageBytes, garbage_bytes};
use super::tables::{Interval, Needed, Tables};
use super::values::hot::HotValues;
use super::values::{Pointer, Values};

pub(super) struct Shape {
    /// Newest first; the active one is the first.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) tables: Arc<Tables>,
    /// Has every value that the newest entries of `tables` point to.
    pub(super) values: Arc<Values>,
    pub(super) hot: Arc<HotValues>,
}

/// What becomes durable with a sealed memtable.
#[derive(Clone, Copy)]
pub(super) struct Sealed {
    /// The mark of its last batch.
    pub mark: u64,
    pub notice: Notice,
}

/// The memtables and files that new views read.
pub(super) struct Structure {
    active: Arc<Memtable>,
    /// Oldest first.
    sealed: VecDeque<(Arc<Memtable>, Sealed)>,
    tables: Arc<Tables>,
    values: Arc<Values>,
    garbage_bytes: GarbageBytes,
    hot: Arc<HotValues>,
}

impl Structure {
    pub(super) fn new(
        active: Arc<Memtable>,
        tables: Arc<Tables>,
        values: Arc<Values>,
        hot: HotValues,
    ) -> Self {
        Self {
            active,
            sealed: VecDeque::new(),
            garbage_bytes: garbage_bytes(&tables, &values),
            tables,
            values,
            hot: Arc::new(hot),
        }
    }

    pub(super) fn files(&self) -> (Arc<Tables>, Arc<Values>) {
        (self.tables.clone(), self.values.clone())
    }

    pub(super) fn set_files(&mut self, tables: Arc<Tables>, values: Arc<Values>) {
        self.garbage_bytes = garbage_bytes(&tables, &values);
        (self.tables, self.values) = (tables, values);
    }

    pub(super) fn garbage_bytes(&self) -> GarbageBytes {
        self.garbage_bytes
    }

    /// Seals the active memtable, and returns the new active one.
    pub(super) fn rotate(&mut self, sealed: Sealed) -> Arc<Memtable> {
        let next = Arc::new(self.active.successor());
        self.sealed
            .push_back((std::mem::replace(&mut self.active, next), sealed));
        self.active.clone()
    }

    pub(super) fn oldest_sealed(&self) -> Option<Arc<Memtable>> {
        self.sealed.front().map(|(memtable, _)| memtable.clone())
    }

    pub(super) fn pop_sealed(&mut self) -> Sealed {
        self.sealed.pop_front().expect("a flush has a sealed memtable").1
    }

    pub(super) fn shape(&self) -> Shape {
        let sealed = self.sealed.iter().rev().map(|(memtable, _)| memtable.clone());
        Shape {
            memtables: std::iter::once(self.active.clone()).chain(sealed).collect(),
            tables: self.tables.clone(),
            values: self.values.clone(),
            hot: self.hot.clone(),
        }
    }

    pub(super) fn sealed_bytes(&self) -> u64 {
        self.sealed.iter().map(|(memtable, _)| memtable.size()).sum()
    }
}

impl Shape {
    /// Bytes in memtables, as they have grown until now, and in files.
    pub(super) fn bytes(&self) -> u64 {
        let memtables: u64 = self.memtables.iter().map(|memtable| memtable.size()).sum();
        memtables + self.tables.bytes() + self.values.bytes()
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
        let stored = reading("reading a key", || self.tables.get(key))?.and_then(live);
        let pointer = stored.as_deref().and_then(Pointer::decode);
        Ok(stored.map(|stored| (stored, pointer)))
    }

    /// The newest entries below `number` of the keys in an interval, none of whose bounds is an empty key. They may lack the versions
    /// that are not `needed`. A [`Pointer`] has the type `Indirection`.
    pub(super) fn range(&self, keys: &Interval, number: SeqNo, needed: &Needed) -> Result<Newest, Fault> {
        reading("opening a range", || {
            let mut sources = self.tables.sources(keys, needed);
            sources.extend(
                self.in_memory(keys, number, *needed.revisions.end())
                    .map(|range| Box::new(range) as BoxedIterator<'_>),
            );
            Ok(Newest::of(sources))
        })
    }

    /// The first entry of such a range among the versions of one name up to revision `at`, with its whole value.
    pub(super) fn first_version(
        &self,
        keys: &Interval,
        number: SeqNo,
        at: u64,
    ) -> Result<Option<InternalValue>, Fault> {
        let mut found = reading("searching a version", || {
            let in_memory = Merger::new(self.in_memory(keys, number, at).collect()).next();
            self.tables.first_version(keys, at, in_memory.transpose()?)
        })?;
        if let Some(entry) = &mut found
            && entry.key.value_type == ValueType::Indirection
        {
            let pointer = Pointer::decode(&entry.value).expect("only pointers have this type");
            entry.value = self.hot.get(pointer, || self.values.read(pointer))?.into();
        }
        Ok(found)
    }

    /// A read at an old revision skips the memtables, and so need not sort their keys.
    fn in_memory(&self, keys: &Interval, number: SeqNo, at: u64) -> impl Iterator<Item = MemRange> {
        let memtables = self
            .memtables
            .iter()
            .filter(move |memtable| memtable.matters_at(at));
        memtables.map(move |memtable| MemRange::new(memtable.clone(), keys, number))
    }
}

fn live(item: InternalValue) -> Option<Bytes> {
    (!item.is_tombstone()).then(|| item.value.into())
}
