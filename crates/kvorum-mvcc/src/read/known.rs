//! Ranges over keys that the index names: each record is found without a walk over dead keys and old versions.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::{LazyIter, Store, StoreError, View, work};

use super::{Found, ReadView, Visit, point_at, scan_at};
use crate::cache::{Head, hash_of};
use crate::keys::{Metadata, Packed};
use crate::layout::{DATA, corrupt, data_key, only, push_data_prefix, read_record, split_data_key};

/// Records that are walked over on the way to one key before it is searched for, see `STEPS_BEFORE_SEEK`.
const STEPS_MAX: usize = 96;
/// If a key takes more steps than this on average, the newest records are looked up one by one: a look-up costs about as much.
const STEPS_AVERAGE_MAX: usize = 6;
/// A value of this size is read by its revision. It fills a block, and a walk would hold a block of each run of the store.
const LARGE_VALUE_BYTES: usize = if cfg!(test) { 8 } else { 64 * 1024 };
/// A read without values searches the store for at most one key in this many.
const CHANGED_PART_MAX: usize = if cfg!(test) { 2 } else { 16 };

impl<S: Store> ReadView<S> {
    /// Visits the records of a range in order until `visit` breaks off. `read` gets them for the keys of the index. If the
    /// index does not cover the revision, they come from a walk over the store.
    pub(super) fn each_record(
        &self,
        range: &KeyRange,
        at: Revision,
        read: impl Fn(&Self, &Packed, Revision, &mut Visit<'_>) -> Result<ControlFlow<()>, StoreError>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some(rest) = self.each_portion(range, at, |keys| read(self, keys, at, visit))? else {
            return Ok(());
        };
        for found in scan_at(self.store_view(), &rest, at) {
            if visit(found?)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Visits the keys of a range in portions, and returns the rest of the range if the index does not cover it. The index
    /// is not locked during `visit`.
    pub(super) fn each_portion(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: impl FnMut(&Packed) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<KeyRange>, StoreError> {
        let (published, shared) = self.shared();
        shared
            .keys
            .each_portion(range, at, &published.life_changes, visit)
    }

    /// The metadata of a key that lived at a revision. `indexed` is `None` if the key has changed since.
    pub(super) fn metadata(
        &self,
        key: &[u8],
        indexed: Option<Metadata>,
        at: Revision,
    ) -> Result<Metadata, StoreError> {
        if let Some(metadata) = indexed {
            return Ok(metadata);
        }
        let record = self.look_up(key, at)?;
        Ok(Metadata::of(
            &record.ok_or_else(|| corrupt("a live key has no record"))?,
        ))
    }

    /// Visits the records of `keys` without their values.
    pub(super) fn each_key_of(
        &self,
        keys: &Packed,
        at: Revision,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        // If many keys have changed since `at`, one walk is cheaper than a search for each.
        if keys.iter().filter(|(_, indexed)| indexed.is_none()).count() > keys.len() / CHANGED_PART_MAX {
            return self.each_of(keys, at, visit);
        }
        for (key, indexed) in keys.iter() {
            work::step()?;
            let record = self
                .metadata(key, indexed, at)?
                .without_value(Bytes::copy_from_slice(key));
            if visit(Found::Known(record))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Visits the records of `keys`.
    pub(super) fn each_of(
        &self,
        keys: &Packed,
        at: Revision,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let mut walk = Walk::new(self.store_view(), keys, at);
        let (mut walked_keys, cache) = (0, &self.shared().1.cache);
        let mut fills_cache = at == self.revision();
        for (key, indexed) in keys.iter() {
            work::step()?;
            // Records come from the cache until it lacks one. Then the walk takes over, unless it turns out to be slow.
            let found = if walked_keys == 0
                && let Some(Head::Live(kv)) = cache.get(key, hash_of(key), at)
            {
                Some(Found::Known(kv))
            } else if let Some(large) = indexed.filter(|indexed| indexed.value_bytes >= LARGE_VALUE_BYTES) {
                // A page that ends before this record needs only its key.
                let key = data_key(key, large.mod_revision);
                let record = self.store_view().request(&key)?;
                record.map(|record| Found::Stored { key, record })
            } else if walk.steps > (walked_keys + 4) * STEPS_AVERAGE_MAX {
                match indexed {
                    Some(_) => self.look_up(key, at)?,
                    None => self.replaced_record(key, at)?,
                }
                .map(Found::Known)
            } else {
                walked_keys += 1;
                let kv = walk.to(key)?;
                // A range evicts nothing, or one long list would replace all frequently read records.
                fills_cache = fills_cache && cache.has_room(hash_of(key));
                if let Some(kv) = kv.as_ref().filter(|_| fills_cache) {
                    cache.offer(key, hash_of(key), &Head::Live(kv.clone()), at);
                }
                kv.map(Found::Known)
            };
            let found = found.ok_or_else(|| corrupt("a live key has no record"))?;
            if visit(found)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The record of a key that has changed since `at`. Neither the cache nor the index has it.
    fn replaced_record(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, StoreError> {
        let found = point_at(self.store_view(), key, at)?;
        found.map_or(Ok(None), |(stored, record)| read_record(&stored, &record))
    }
}

/// A walk over the versions of the store from one live key to the next.
struct Walk<'a, V> {
    view: &'a V,
    at: Revision,
    /// None of the records is older than this revision.
    since: u64,
    iter: Option<LazyIter<'a>>,
    steps: usize,
    /// What the versions of the present key begin with.
    prefix: Vec<u8>,
}

impl<'a, V: View> Walk<'a, V> {
    fn new(view: &'a V, keys: &Packed, at: Revision) -> Self {
        // The record of a key that has changed after `at` may be of any age.
        let revisions = keys
            .iter()
            .map(|(_, indexed)| indexed.map_or(0, |known| known.mod_revision));
        Walk {
            view,
            at,
            since: revisions.min().unwrap_or(0) as u64,
            iter: None,
            steps: 0,
            prefix: Vec::new(),
        }
    }

    /// The record of a key, which lies behind the last one.
    fn to(&mut self, key: &[u8]) -> Result<Option<KeyValue>, StoreError> {
        push_data_prefix(&mut self.prefix, key);
        let mut steps = 0;
        loop {
            let iter = match &mut self.iter {
                Some(iter) if steps < STEPS_MAX => iter,
                iter => {
                    steps = 0;
                    let from = Bound::Included(data_key(key, self.at));
                    let to = Bound::Excluded(vec![DATA + 1].into());
                    iter.insert(self.view.versions_since(from, to, only(self.at), self.since))
                }
            };
            let Some(item) = iter.next() else {
                return Ok(None);
            };
            (steps, self.steps) = (steps + 1, self.steps + 1);
            let (stored, record) = item?;
            let (other, main) = split_data_key(&stored)?;
            if *other > *self.prefix {
                return Ok(None);
            }
            if *other == *self.prefix && main <= self.at {
                return read_record(&stored, &record.read()?);
            }
        }
    }
}
