//! Ranges over keys that the index names: each record is found without a walk over dead keys and old versions.

use std::ops::{Bound, ControlFlow};

use kvorum_model::{KeyRange, KeyValue, Revision};

use super::{Found, ReadView};
use crate::cache::{Head, hash_of};
use crate::keys::Packed;
use crate::layout::{DATA, corrupt, data_key, push_data_prefix, read_record, split_data_key};
use crate::store::work;
use crate::store::{Store, StoreError, StoreIter, View};

/// Keys that are taken from the index at once: few at first, as most ranges have a limit, then twice as many each time.
const KEYS_FIRST: usize = 128;
const KEYS_MAX: usize = 4096;
/// Records that are walked over on the way to one key before it is searched for, see `STEPS_BEFORE_SEEK`.
const STEPS_MAX: usize = 96;
/// If a key takes more steps than this on average, the newest records are looked up one by one: a look-up costs about as much.
const STEPS_AVERAGE_MAX: usize = 6;

impl<S: Store> ReadView<S> {
    /// Visits the records of a range in order until `visit` breaks off. Returns what is left if the index does not know it.
    pub(super) fn each_known(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(Found) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<KeyRange>, StoreError> {
        self.each_portion(range, at, |keys| self.each_of(keys, at, visit))
    }

    /// Like [`Self::each_known`], for portions of keys. The index is not locked during `visit`.
    pub(super) fn each_portion(
        &self,
        range: &KeyRange,
        at: Revision,
        mut visit: impl FnMut(&Packed) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<KeyRange>, StoreError> {
        let (published, shared) = self.shared();
        let (mut rest, mut keys_max) = (range.clone(), KEYS_FIRST);
        loop {
            let locked = shared.keys.at(&rest, at, &published.life_changes);
            let Some(keys) = locked.map(|keys| keys.first(&rest, keys_max)) else {
                return Ok(Some(rest));
            };
            if visit(&keys)?.is_break() || keys.len() < keys_max {
                return Ok(None);
            }
            let (last, _) = keys.iter().next_back().expect("the range goes on after a key");
            rest.key = [last, &[0]].concat().into();
            keys_max = (2 * keys_max).min(KEYS_MAX);
        }
    }

    fn each_of(
        &self,
        keys: &Packed,
        at: Revision,
        visit: &mut dyn FnMut(Found) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let mut walk = Walk::new(self.store_view(), at);
        let (mut walked_keys, cache) = (0, &self.shared().1.cache);
        let mut fills_cache = at == self.revision();
        for (key, _) in keys.iter() {
            work::step()?;
            // Records come from the cache until it lacks one. Then the walk takes over, unless it turns out to be slow.
            let found = if walked_keys == 0
                && let Some(Head::Live(kv)) = cache.get(key, hash_of(key), at)
            {
                Some(kv)
            } else if walk.steps > (walked_keys + 4) * STEPS_AVERAGE_MAX {
                self.look_up(key, at)?
            } else {
                walked_keys += 1;
                let kv = walk.to(key)?;
                // A range evicts nothing, or one long list would replace all frequently read records.
                fills_cache = fills_cache && cache.has_room(hash_of(key));
                if let Some(kv) = kv.as_ref().filter(|_| fills_cache) {
                    cache.offer(key, hash_of(key), &Head::Live(kv.clone()), at);
                }
                kv
            };
            let found = found.ok_or_else(|| corrupt("a live key has no record"))?;
            if visit(Found::Known(found))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// A walk over the versions of the store from one live key to the next.
struct Walk<'a, V> {
    view: &'a V,
    at: Revision,
    iter: Option<StoreIter<'a>>,
    steps: usize,
    /// What the versions of the present key begin with.
    prefix: Vec<u8>,
}

impl<'a, V: View> Walk<'a, V> {
    fn new(view: &'a V, at: Revision) -> Self {
        Walk {
            view,
            at,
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
                    iter.insert(self.view.range(from, Bound::Excluded(vec![DATA + 1].into())))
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
                return read_record(&stored, &record);
            }
        }
    }
}
