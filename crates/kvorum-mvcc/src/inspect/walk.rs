//! A bounded walk over the store: key by key, and within a key from the newest version to the oldest.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::{StoreError, work};

use super::{Flow, Records, Source};
use crate::author::Author;
use crate::keys::Metadata;
use crate::layout::{
    after, corrupt, data_bounds, data_key, raw_key, read_author, read_record, split_data_key,
};

/// Versions that are stepped over before a search, which costs as much as about this many steps.
const STEPS_PER_SEARCH: u64 = if cfg!(test) { 2 } else { 96 };
/// Bytes of records, and keys of the index, that cost as much as one step.
const BYTES_PER_STEP: u64 = 512;
const INDEXED_PER_STEP: u64 = 16;

/// The work that a call may do, in steps over records of the store. A step takes about a microsecond.
pub(super) struct Work {
    end: u64,
    /// Work beside the steps, which [`work::walked`] counts.
    other: u64,
    /// A call does some work whatever its bound, or its caller would never get further.
    has_begun: bool,
}

impl Work {
    pub fn new(steps: u64) -> Work {
        Work {
            end: work::walked() + steps,
            other: 0,
            has_begun: false,
        }
    }

    pub fn unbounded() -> Work {
        Work::new(u64::MAX / 2)
    }

    /// The bound of a call that can be resumed.
    pub fn of_a_part() -> Work {
        Work::new(if cfg!(test) { 12 } else { 250_000 })
    }

    pub fn is_spent(&mut self) -> bool {
        std::mem::replace(&mut self.has_begun, true) && work::walked() + self.other >= self.end
    }

    pub fn note_record(&mut self, bytes: usize) {
        self.other += bytes as u64 / BYTES_PER_STEP;
    }

    pub fn note_search(&mut self) {
        self.other += STEPS_PER_SEARCH;
    }

    pub fn note_indexed(&mut self, keys: usize) {
        self.other += keys as u64 / INDEXED_PER_STEP;
    }
}

/// One version as the store has it.
#[derive(Clone)]
pub(super) struct Record {
    stored: Bytes,
    record: Bytes,
    pub revision: Revision,
}

impl Record {
    /// `None` for a deletion.
    pub fn live(&self) -> Result<Option<KeyValue>, StoreError> {
        read_record(&self.stored, &self.record)
    }

    pub fn author(&self) -> Result<Option<Author>, StoreError> {
        read_author(&self.record)
    }
}

/// The versions of the key at which a walk stands.
pub(super) struct Versions<'a> {
    source: &'a dyn Source,
    records: Records<'a>,
    since: Revision,
    end: Bytes,
    /// The next record, which may belong to a later key.
    head: Option<Record>,
    /// What the store's keys of these versions begin with.
    prefix: Vec<u8>,
    pub key: Bytes,
    pub work: &'a mut Work,
}

impl Versions<'_> {
    /// The newest version up to a revision. Within a key, `revision` must not rise from call to call.
    pub fn at(&mut self, revision: Revision) -> Result<Option<Record>, StoreError> {
        let mut steps = 0;
        while self.own().is_some_and(|head| head.revision > revision) {
            steps += 1;
            if steps == STEPS_PER_SEARCH {
                self.search(data_key(&self.key, revision));
            }
            self.step()?;
        }
        Ok(self.own().cloned())
    }

    /// Like [`Versions::at`], but decoded, and `None` for a deletion.
    pub fn live_at(&mut self, revision: Revision) -> Result<Option<KeyValue>, StoreError> {
        self.at(revision)?.map_or(Ok(None), |record| record.live())
    }

    fn own(&self) -> Option<&Record> {
        // No key's prefix begins with that of another: each ends with the terminator.
        self.head
            .as_ref()
            .filter(|head| head.stored.starts_with(&self.prefix))
    }

    fn step(&mut self) -> Result<(), StoreError> {
        self.head = match self.records.next().transpose()? {
            Some((stored, record)) => {
                self.work.note_record(record.len());
                let revision = split_data_key(&stored)?.1;
                Some(Record {
                    stored,
                    record,
                    revision,
                })
            }
            None => None,
        };
        Ok(())
    }

    fn search(&mut self, from: Bytes) {
        self.work.note_search();
        self.records = self.source.versions(from, self.end.clone(), self.since);
    }

    /// Goes to the next key; false if there is none.
    fn next_key(&mut self) -> Result<bool, StoreError> {
        let mut steps = 0;
        while !self.prefix.is_empty() && self.own().is_some() {
            steps += 1;
            if steps == STEPS_PER_SEARCH {
                self.search(after(self.prefix.clone()).into());
            }
            self.step()?;
        }
        let Some(head) = &self.head else { return Ok(false) };
        split_data_key(&head.stored)?.0.clone_into(&mut self.prefix);
        self.key = raw_key(&head.stored)?;
        Ok(true)
    }
}

/// Visits the keys of a range that have versions, for reads at `since` and later. Returns the key at which `visit` broke off or `work` ran out.
pub(super) fn each_key(
    source: &dyn Source,
    range: &KeyRange,
    since: Revision,
    work: &mut Work,
    mut visit: impl FnMut(&mut Versions<'_>) -> Flow,
) -> Result<Option<Bytes>, StoreError> {
    let Some((from, end)) = data_bounds(range) else {
        return Ok(None);
    };
    let mut versions = Versions {
        source,
        records: source.versions(from, end.clone(), since),
        since,
        end,
        head: None,
        prefix: Vec::new(),
        key: Bytes::new(),
        work,
    };
    versions.step()?;
    while versions.next_key()? {
        if versions.work.is_spent() || visit(&mut versions)? == ControlFlow::Break(()) {
            return Ok(Some(Bytes::copy_from_slice(&versions.key)));
        }
    }
    Ok(None)
}

/// The metadata of a key that lives at a revision.
pub(super) fn metadata_at(
    source: &dyn Source,
    key: &[u8],
    at: Revision,
    work: &mut Work,
) -> Result<Metadata, StoreError> {
    work.note_search();
    let missing = || corrupt("a live key has no record");
    let (stored, record) = source.point_at(key, at)?.ok_or_else(missing)?;
    work.note_record(record.len());
    Ok(Metadata::of(&read_record(&stored, &record)?.ok_or_else(missing)?))
}
