//! Counts the keys of a range where the index of live keys cannot: at an old revision, or on a member without the index.
//!
//! Each page of a list reports how many keys follow it, so a walk for each count would make the list quadratic. A count is
//! therefore derived from one that is known, either from an earlier request or from the oldest revision of the index. That takes
//! a walk over the keys between the starts of the two ranges, and one over the changes between the two revisions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeInclusive};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_model::{EventKind, KeyRange, Revision};
use kvorum_store::{Store, StoreError, View, work};

use super::{ReadView, Source, scan_at};
use crate::layout::{Change, corrupt, data_key, history_key, is_live, read_change};

/// A range that ends within so many records is counted by a walk, and is not remembered.
const SHORT_WALK_RECORDS: u64 = if cfg!(test) { 2 } else { 256 };
/// Memory for the known counts, in bytes.
const KNOWN_BYTES_MAX: usize = 256 * 1024;
/// Walking past a key and its versions costs about as much as reading so many changes.
const CHANGES_PER_KEY: u64 = 8;
/// A search of the store costs about as much as reading so many changes.
const CHANGES_PER_SEARCH: u64 = 16;

/// The number of keys in a range at a revision. No later write changes it.
#[derive(Clone, Debug)]
struct KnownCount {
    range: KeyRange,
    revision: Revision,
    keys: u64,
}

impl KnownCount {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.range.key.len() + self.range.end.len()
    }
}

/// The counts that the readers of one history share. A state from a snapshot begins without any.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The oldest first.
    known: Mutex<VecDeque<KnownCount>>,
    /// The locks of the running walks, by the ends of their ranges.
    walks: Mutex<BTreeMap<Vec<u8>, Arc<Mutex<()>>>>,
}

impl Counts {
    /// The best base for a count of `range` at `at`, among those at a `readable` revision.
    fn nearest(
        &self,
        range: &KeyRange,
        at: Revision,
        readable: RangeInclusive<Revision>,
    ) -> Option<KnownCount> {
        let known = lock(&self.known);
        let bases = known.iter().filter(|base| {
            base.range.end == range.end && base.range.key <= range.key && readable.contains(&base.revision)
        });
        bases
            .min_by_key(|base| (base.revision.abs_diff(at), Reverse(&base.range.key)))
            .cloned()
    }

    fn remember(&self, range: &KeyRange, revision: Revision, keys: u64) {
        // The bounds may be slices of a large request.
        let range = KeyRange {
            key: Bytes::copy_from_slice(&range.key),
            end: Bytes::copy_from_slice(&range.end),
        };
        let mut known = lock(&self.known);
        known.retain(|other| other.revision != revision || other.range != range);
        known.push_back(KnownCount {
            range,
            revision,
            keys,
        });
        let mut bytes: usize = known.iter().map(KnownCount::memory_bytes).sum();
        while let Some(oldest) = known.pop_front_if(|_| bytes > KNOWN_BYTES_MAX) {
            bytes -= oldest.memory_bytes();
        }
    }

    fn lock_of_walk(&self, range: &KeyRange) -> Arc<Mutex<()>> {
        let mut walks = lock(&self.walks);
        walks.retain(|_, walk| Arc::strong_count(walk) > 1);
        walks.entry(range.end.to_vec()).or_default().clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: Store> ReadView<S> {
    /// The number of keys in a range at a retained revision. It may wait for another reader that counts the same range.
    pub(super) fn count_keys(&self, range: &KeyRange, at: Revision) -> Result<u64, StoreError> {
        if let Some(keys) = self.count(range, Some(at)) {
            return Ok(keys);
        }
        if let Some(keys) = self.count_if_short(range, at)? {
            return Ok(keys);
        }
        let counts = &self.shared().0.counts;
        if let Some(keys) = self.derive_count(range, at)? {
            counts.remember(range, at, keys);
            return Ok(keys);
        }

        // After a start, many callers ask for the same list. One walks, and the others derive their counts from its result.
        let walk = counts.lock_of_walk(range);
        let _turn = work::may_block().then(|| lock(&walk));
        let keys = match self.derive_count(range, at)? {
            Some(keys) => keys,
            None => self.count_by_walk(range, at)?,
        };
        counts.remember(range, at, keys);
        Ok(keys)
    }

    fn count_if_short(&self, range: &KeyRange, at: Revision) -> Result<Option<u64>, StoreError> {
        match work::walk_at_most(SHORT_WALK_RECORDS, || self.count_by_walk(range, at)) {
            Err(StoreError::TooFar) => Ok(None),
            counted => counted.map(Some),
        }
    }

    fn count_by_walk(&self, range: &KeyRange, at: Revision) -> Result<u64, StoreError> {
        scan_at(self.store_view(), range, at)
            .map(|found| found.map(|_| 1))
            .sum()
    }

    /// Returns `None` if no count is known from which this one follows more cheaply than from a walk.
    fn derive_count(&self, range: &KeyRange, at: Revision) -> Result<Option<u64>, StoreError> {
        let Some(base) = self.base_for(range, at) else {
            return Ok(None);
        };
        let changed = at.min(base.revision) + 1..=at.max(base.revision);
        let Some(growth) = self.growth(range, changed, base.keys * CHANGES_PER_KEY)? else {
            return Ok(None);
        };
        let added = if at > base.revision { growth } else { -growth };

        let mut passed = 0;
        if base.range.key < range.key {
            let before = KeyRange {
                key: base.range.key,
                end: range.key.clone(),
            };
            passed = self.count_by_walk(&before, base.revision)?;
        }
        let keys = base.keys.checked_add_signed(added - passed as i64);
        keys.map(Some)
            .ok_or_else(|| corrupt("the history contradicts the number of keys"))
    }

    fn base_for(&self, range: &KeyRange, at: Revision) -> Option<KnownCount> {
        let (published, shared) = self.shared();
        let readable = self.compacted()..=self.revision();
        let remembered = published.counts.nearest(range, at, readable);
        if remembered.as_ref().is_some_and(|base| base.revision == at) {
            return remembered;
        }
        let indexed = shared
            .keys
            .at_first_of(range, at..=self.revision(), &published.life_changes);
        let indexed = indexed.map(|keys| KnownCount {
            range: range.clone(),
            revision: keys.revision(),
            keys: keys.count(range) as u64,
        });
        indexed
            .into_iter()
            .chain(remembered)
            .min_by_key(|base| base.revision.abs_diff(at))
    }

    /// The creations in a range minus its deletions; `None` if finding them costs more than reading `changes_max` changes.
    fn growth(
        &self,
        range: &KeyRange,
        revisions: RangeInclusive<Revision>,
        changes_max: u64,
    ) -> Result<Option<i64>, StoreError> {
        let (first, last) = revisions.into_inner();
        // Each revision has at least one change.
        if (last + 1).abs_diff(first) > changes_max {
            return Ok(None);
        }
        let from = Bound::Included(history_key(first, 0));
        let to = Bound::Excluded(history_key(last + 1, 0));
        let mut growth = 0;
        let mut cost = 0;
        for item in self.store_view().range(from, to) {
            cost += 1;
            if cost > changes_max {
                return Ok(None);
            }
            let (stored, record) = item?;
            let change = read_change(&stored, &record)?;
            if !range.contains(&change.key) {
                continue;
            }
            if change.kind == EventKind::Delete {
                growth -= 1;
            } else if change.prev == 0 {
                growth += 1;
            } else if !self.is_known_update(&change) {
                cost += CHANGES_PER_SEARCH;
                growth += i64::from(!self.replaces_live_version(&change)?);
            }
        }
        Ok(Some(growth))
    }

    /// Whether the index shows that the key has lived since before this put.
    fn is_known_update(&self, put: &Change) -> bool {
        let latest = self.shared().1.keys.latest(&put.key, self.revision());
        latest.is_some_and(|latest| latest.create_revision < put.main)
    }

    /// A compaction keeps the live version that a later put replaces, so a missing version was a deletion.
    fn replaces_live_version(&self, put: &Change) -> Result<bool, StoreError> {
        let previous = self.store_view().request(&data_key(&put.key, put.prev))?;
        previous.map_or(Ok(false), |record| is_live(record.head()))
    }
}
