//! Walking over the versions in a store view.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::{LazyIter, LazyValue, StoreError, View, work};

use super::drop_value;
use crate::cache::KeyFilter;
use crate::keys::Metadata;
use crate::layout::{
    after, data_bounds, data_key, data_prefix, is_live, only, read_head, read_record, split_data_key,
};
use crate::state_view::StateView;

/// Versions of one key that are walked over before the rest of them is jumped over. A jump opens the range anew, which
/// costs as much as about this many steps (measured: 70 us against 0.75 us): at worst, twice the better of the two.
const STEPS_BEFORE_SEEK: usize = 96;

/// A live record. It is read and decoded only if somebody wants to see it.
pub(crate) enum Found {
    /// As the store holds it.
    Stored { key: Bytes, record: LazyValue },
    /// From memory.
    Known(KeyValue),
}

impl Found {
    pub fn into_kv(self) -> Result<KeyValue, StoreError> {
        match self {
            Found::Known(kv) => Ok(kv),
            Found::Stored { key, record } => read_record(&key, &record.read()?)?.ok_or_else(not_live),
        }
    }

    /// The record with an empty value. A value that has a file of its own is not read.
    pub fn without_value(self) -> Result<KeyValue, StoreError> {
        match self {
            Found::Known(mut kv) => {
                drop_value(&mut kv);
                Ok(kv)
            }
            stored => {
                let (key, metadata) = stored.metadata()?;
                // The key may be a slice of a block of the store.
                Ok(metadata.without_value(Bytes::copy_from_slice(&key)))
            }
        }
    }

    /// The key and the metadata. A value that has a file of its own is not read.
    pub fn metadata(self) -> Result<(Bytes, Metadata), StoreError> {
        let (value_bytes, kv) = match self {
            Found::Known(kv) => (kv.value.len(), kv),
            Found::Stored { key, record } => {
                let (head, value_bytes) = read_head(&key, &record)?.ok_or_else(not_live)?;
                (value_bytes, head)
            }
        };
        let metadata = Metadata {
            value_bytes,
            ..Metadata::of(&kv)
        };
        Ok((kv.key, metadata))
    }
}

fn not_live() -> StoreError {
    crate::layout::corrupt("a deletion passed for a record")
}

/// Receives the records of a range, one by one.
pub(crate) type Visit<'a> = dyn FnMut(Found) -> Result<ControlFlow<()>, StoreError> + 'a;

/// A state of the keyspace: a published view, or the one inside a transaction.
pub(crate) trait Source {
    /// The current revision.
    fn revision(&self) -> Revision;
    /// The last compaction.
    fn compacted(&self) -> Revision;
    /// How many keys live.
    fn live_keys(&self) -> u64;
    /// How many keys of a range live, now or at an older revision; `None` if only a walk over all of them tells.
    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64>;
    /// Like [`Source::count`], but may read the store, if that saves the next page of a list a walk over its whole range.
    fn count_by_reading(&self, range: &KeyRange, at: Option<Revision>) -> Result<Option<u64>, StoreError> {
        Ok(self.count(range, at))
    }
    /// A lower bound for the size of the first `records_max` records of a range, in bytes. It reads no record.
    fn least_bytes(
        &self,
        _range: &KeyRange,
        _at: Option<Revision>,
        _records_max: usize,
    ) -> Result<usize, StoreError> {
        Ok(0)
    }
    /// One key, now or at an older revision.
    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError>;
    /// All keys of a range in order, now or at an older revision, until `visit` breaks off.
    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError>;
    /// Like [`Source::point`] for the current revision, but the value may be missing.
    fn point_without_value(&self, key: &Bytes) -> Result<Option<KeyValue>, StoreError> {
        self.point(key, None)
    }
    /// Like [`Source::each`], but values may be missing.
    fn each_without_value(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.each(range, at, visit)
    }
}

/// One key at a revision: the version's key and record in the store, live or not.
pub(crate) fn point_at(
    view: &impl View,
    key: &[u8],
    at: Revision,
) -> Result<Option<(Bytes, Bytes)>, StoreError> {
    let to = after(data_prefix(key));
    view.first_version(data_key(key, at), to.into())
}

/// Like [`point_at`], but without a search if the filter has not seen the key's hash, or if `indexed` names the version.
pub(crate) fn newest(
    view: &impl View,
    key: &[u8],
    at: Revision,
    hash: u64,
    filter: Option<&KeyFilter>,
    indexed: impl FnOnce() -> Option<Metadata>,
) -> Result<Option<(Bytes, Bytes)>, StoreError> {
    if filter.is_some_and(|filter| !filter.may_contain(hash)) {
        return Ok(None);
    }
    let Some(metadata) = indexed() else {
        return point_at(view, key, at);
    };
    let stored = data_key(key, metadata.mod_revision);
    let record = view
        .get(&stored)?
        .ok_or_else(|| crate::layout::corrupt("a live key has no record"))?;
    Ok(Some((stored, record)))
}

/// All live keys of a range at a revision.
pub(crate) fn scan_at<'a, V: View>(view: &'a V, range: &KeyRange, at: Revision) -> RawScan<'a, V> {
    let (from, to) = data_bounds(range).unwrap_or_default();
    scan_between(view, from, to, at)
}

/// All live keys at a revision whose versions lie from one place in the store up to another.
pub(crate) fn scan_between<V: View>(view: &V, from: Bytes, to: Bytes, at: Revision) -> RawScan<'_, V> {
    let to = Bound::Excluded(to);
    RawScan {
        view,
        iter: view.versions(Bound::Included(from), to.clone(), only(at)),
        to,
        at,
        key: Vec::new(),
        answered: false,
        live: false,
        steps: 0,
        left_live: work::walked(),
        in_vain: 0,
    }
}

/// Yields the newest version at or before `at` of each key, if it is live.
pub(crate) struct RawScan<'a, V> {
    view: &'a V,
    iter: LazyIter<'a>,
    to: Bound<Bytes>,
    at: Revision,
    /// The prefix of the key that is being walked over.
    key: Vec<u8>,
    /// Whether its version at `at` was found, and is live.
    answered: bool,
    live: bool,
    /// Its versions walked over in vain.
    steps: usize,
    /// What [`work::walked`] said at the last version of a live key.
    left_live: u64,
    /// How many records lay between the last live key and what was returned last: another one, or the end.
    pub in_vain: u64,
}

impl<V: View> RawScan<'_, V> {
    fn step(&mut self) -> Result<Option<Found>, StoreError> {
        while let Some(item) = self.iter.next() {
            let (key, record) = item?;
            let (prefix, main) = split_data_key(&key)?;
            if prefix != self.key {
                self.key.clear();
                self.key.extend_from_slice(prefix);
                (self.answered, self.live, self.steps) = (false, false, 0);
            }
            if self.live {
                self.left_live = work::walked();
            }
            if self.answered || main > self.at {
                self.steps += 1;
                if self.steps > STEPS_BEFORE_SEEK {
                    self.jump();
                }
                continue;
            }
            self.answered = true;
            if is_live(record.head())? {
                self.live = true;
                self.in_vain = work::walked() - self.left_live;
                self.left_live = work::walked();
                return Ok(Some(Found::Stored { key, record }));
            }
        }
        self.in_vain = work::walked() - self.left_live;
        Ok(None)
    }

    /// Over the versions that are too new, or past the key.
    fn jump(&mut self) {
        self.steps = 0;
        let from = if self.answered {
            after(self.key.clone())
        } else {
            let mut version = self.key.clone();
            version.extend_from_slice(&(!(self.at as u64)).to_be_bytes());
            version
        };
        self.iter = self
            .view
            .versions(Bound::Included(from.into()), self.to.clone(), only(self.at));
    }
}

impl<V: View> Iterator for RawScan<'_, V> {
    type Item = Result<Found, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

/// Records of a range in key order, at one revision, with bounded memory; see
/// [`ReadView::scan`](crate::ReadView::scan).
pub struct Scan<'a, V>(pub(super) RawScan<'a, StateView<V>>);

impl<V: View> Iterator for Scan<'_, V> {
    type Item = Result<KeyValue, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.and_then(Found::into_kv))
    }
}
