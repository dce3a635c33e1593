//! The live keys in order, in memory: how many lie in a range, which come next, and the metadata of their latest versions.
//!
//! The store has all versions of all keys, deleted ones included, so a search for the live ones can walk far. This index
//! answers without a walk. It holds the newest state; a reader of an older revision corrects it by the changes since.
//!
//! Readers share a lock, and the applier overwrites metadata under that shared lock, too.
//! Only a creation or deletion needs the lock exclusively. If it is taken, the applier keeps the change and publishes it with
//! the next view, until the lock is free. It waits only once it has [`WAITING_MAX`] such changes.
//!
//! Invariant: metadata in the index describes the last applied change of its key.
//!
//! Answers never depend on the index: without it, the same reads walk over the store. That is so while the keys are gathered
//! after a start, if they take more memory than allowed, and for revisions too old for [`RECENT_MAX`].

mod latest;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow, RangeInclusive};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use kvorum_model::{KeyRange, Revision};
use kvorum_store::{KeyMap, NODE_LEN_MAX, StoreError};

use self::latest::Latest;
pub use self::latest::Metadata;

/// Tests need deep trees.
type KeySet = KeyMap<Latest, { if cfg!(test) { 8 } else { NODE_LEN_MAX } }>;

/// Changes that are kept for readers of older revisions.
const RECENT_MAX: usize = if cfg!(test) { 64 } else { 64 * 1024 };
/// Memory that these may take, in bytes.
const RECENT_BYTES_MAX: usize = 8 << 20;
/// Changes that the applier keeps before it waits for the lock.
const WAITING_MAX: usize = 1024;

/// Searches that are prepared together. What they read must stay in the processor's cache.
pub(crate) const FETCHED_MAX: usize = 32;

/// Keys that are taken from the index at once: few at first, as most ranges have a limit, then twice as many each time.
const PORTION_FIRST: usize = if cfg!(test) { 3 } else { 128 };
const PORTION_MAX: usize = 4096;

/// A key was created or deleted.
#[derive(Clone, Debug)]
pub(crate) struct LifeChange {
    pub revision: Revision,
    pub key: Bytes,
    pub is_created: bool,
}

/// Creations and deletions that the index does not have yet, oldest first. A creation has the latest metadata of its key.
pub(crate) type Waiting = Vec<(LifeChange, Option<Metadata>)>;

/// A put or a deletion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyWrite<'a> {
    pub key: &'a [u8],
    pub revision: Revision,
    pub was_live: bool,
    /// `None` for a deletion.
    pub metadata: Option<Metadata>,
}

/// The index, shared by the applier and the readers. `None` until all keys are gathered.
#[derive(Debug, Default)]
pub(crate) struct LiveKeys(RwLock<Option<Gathered>>);

#[derive(Debug)]
struct Gathered {
    set: KeySet,
    /// The last changes in `set`, the oldest first.
    recent: VecDeque<LifeChange>,
    recent_bytes: usize,
    /// All changes after this revision are in `recent`.
    since: Revision,
}

/// The keys while they are gathered, in order: those below `end` are complete.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    set: KeySet,
    /// A place in the store.
    pub end: Vec<u8>,
}

impl Gathering {
    /// Adds a key that the walk found.
    pub fn found(&mut self, key: &[u8], metadata: Metadata) {
        self.set.insert(key, Latest::new(metadata));
    }

    /// Takes in a change by the applier. What lies beyond the walk is found later.
    pub fn note(&mut self, stored: &[u8], write: KeyWrite<'_>) {
        if *stored < *self.end {
            match write.metadata {
                Some(metadata) => self.set.insert(write.key, Latest::new(metadata)),
                None => self.set.remove(write.key),
            };
        }
    }

    /// The metadata of a live key that the walk has passed.
    pub fn latest(&self, key: &[u8]) -> Option<Metadata> {
        self.set.get(key)?.at(Revision::MAX)
    }

    pub fn len(&self) -> usize {
        self.set.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.set.memory_bytes()
    }
}

/// The index as a reader of one revision sees it.
pub(crate) struct KeysAt<'a> {
    keys: RwLockReadGuard<'a, Option<Gathered>>,
    revision: Revision,
    /// Keys of which the index says something else, and whether they lived.
    corrections: BTreeMap<Bytes, bool>,
}

impl LiveKeys {
    /// Starts with the gathered keys, complete as of `revision`.
    pub fn start(&self, gathering: Gathering, revision: Revision) {
        *self.write() = Some(Gathered {
            set: gathering.set,
            recent: VecDeque::new(),
            recent_bytes: 0,
            since: revision,
        });
    }

    /// Forgets everything.
    pub fn clear(&self) {
        *self.write() = None;
    }

    /// About how much memory the keys take, in bytes; `None` if they are not known.
    pub fn memory_bytes(&self) -> Option<usize> {
        let keys = self.read();
        let keys = keys.as_ref()?;
        Some(keys.set.memory_bytes() + keys.recent_bytes)
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<Gathered>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, Option<Gathered>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// A reader that is in the applier's way.
    #[cfg(test)]
    pub fn busy(&self) -> impl Sized + '_ {
        self.read()
    }

    /// The metadata of a key at an applied revision. `None` tells nothing: the key may have changed since.
    pub fn latest(&self, key: &[u8], revision: Revision) -> Option<Metadata> {
        self.read().as_ref()?.set.get(key)?.at(revision)
    }

    /// Prepares searches for these keys; see [`KeyMap::fetch`]. Pass at most [`FETCHED_MAX`].
    pub fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let keys: Vec<&[u8]> = keys.collect();
        if keys.len() > 1
            && let Some(known) = &*self.read()
        {
            let read = |latest: &Latest| latest.at(Revision::MAX).is_some().into();
            known.set.fetch(&keys, read);
        }
    }

    /// Takes in a write of the applier. If that has to wait for readers, adds it to `waiting`.
    pub fn note(&self, write: KeyWrite<'_>, waiting: &mut Waiting) {
        if write.was_live != write.metadata.is_some() {
            let change = LifeChange {
                revision: write.revision,
                key: Bytes::copy_from_slice(write.key),
                is_created: !write.was_live,
            };
            waiting.push((change, write.metadata));
            self.take_in(waiting);
            if waiting.is_empty() {
                return;
            }
        } else if let Some((_, created)) = waiting.iter_mut().rfind(|(change, _)| change.key == write.key) {
            *created = write.metadata;
        }
        if let Some(latest) = self.read().as_ref().and_then(|keys| keys.set.get(write.key)) {
            latest.set(write.metadata);
        }
    }

    /// Takes in the changes that wait, if no reader is in the way.
    pub fn take_in(&self, waiting: &mut Waiting) {
        if waiting.is_empty() {
            return;
        }
        let keys = match self.0.try_write() {
            Ok(keys) => Some(keys),
            Err(_) if waiting.len() < WAITING_MAX => None,
            Err(_) => Some(self.write()),
        };
        let Some(mut keys) = keys else { return };
        match &mut *keys {
            Some(keys) => waiting
                .drain(..)
                .for_each(|(change, created)| keys.take_in(change, created)),
            None => waiting.clear(),
        }
    }

    /// Visits the keys of a range in portions, and returns the rest of the range if the index does not cover it. The index
    /// is not locked during `visit`.
    pub fn each_portion(
        &self,
        range: &KeyRange,
        revision: Revision,
        waiting: &Waiting,
        mut visit: impl FnMut(&Packed) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<KeyRange>, StoreError> {
        let (mut rest, mut keys_max) = (range.clone(), PORTION_FIRST);
        loop {
            let locked = self.at(&rest, revision, waiting);
            let Some((keys, corrections)) =
                locked.map(|at| (at.first(&rest, keys_max), at.corrections.len()))
            else {
                return Ok(Some(rest));
            };
            if visit(&keys)?.is_break() || keys.len() < keys_max {
                return Ok(None);
            }
            let (last, _) = keys.iter().next_back().expect("the range goes on after a key");
            rest.key = [last, &[0]].concat().into();
            // Each portion collects its corrections anew. With at least as many keys, the total work stays linear.
            keys_max = (2 * keys_max).min(PORTION_MAX).max(corrections);
        }
    }

    /// The keys that lie in a range and lived at a revision; `None` if the index does not know, or for a single key. `waiting`
    /// are the changes that the reader's view has and the index may not have.
    pub fn at(&self, range: &KeyRange, revision: Revision, waiting: &Waiting) -> Option<KeysAt<'_>> {
        self.at_first_of(range, revision..=revision, waiting)
    }

    /// Like [`LiveKeys::at`], for the oldest of `revisions` that the index covers.
    pub fn at_first_of(
        &self,
        range: &KeyRange,
        revisions: RangeInclusive<Revision>,
        waiting: &Waiting,
    ) -> Option<KeysAt<'_>> {
        let keys = self.read();
        let known = keys.as_ref()?;
        let revision = known.since.max(*revisions.start());
        if revision > *revisions.end() || range.is_point() {
            return None;
        }
        let mut corrections = BTreeMap::new();
        let later = known
            .recent
            .iter()
            .rev()
            .take_while(|change| change.revision > revision);
        for change in later.filter(|change| range.contains(&change.key)) {
            corrections.insert(change.key.clone(), !change.is_created);
        }
        let waiting = waiting
            .iter()
            .map(|(change, _)| change)
            .take_while(|change| change.revision <= revision);
        for change in waiting.filter(|change| range.contains(&change.key)) {
            corrections.insert(change.key.clone(), change.is_created);
        }
        corrections.retain(|key, lived| known.set.get(key).is_some() != *lived);
        Some(KeysAt {
            keys,
            revision,
            corrections,
        })
    }
}

impl Gathered {
    fn take_in(&mut self, change: LifeChange, created: Option<Metadata>) {
        let is_new = match created {
            Some(metadata) => self.set.insert(&change.key, Latest::new(metadata)).is_none(),
            None => self.set.remove(&change.key).is_some(),
        };
        assert!(
            is_new,
            "a key is created when it is missing, and deleted when it lives"
        );
        self.recent_bytes += change_bytes(&change);
        while self.recent.len() >= RECENT_MAX || self.recent_bytes > RECENT_BYTES_MAX {
            let oldest = self.recent.pop_front().expect("there is one");
            self.recent_bytes -= change_bytes(&oldest);
            self.since = oldest.revision;
        }
        self.recent.push_back(change);
    }
}

fn change_bytes(change: &LifeChange) -> usize {
    size_of::<LifeChange>() + change.key.len()
}

impl KeysAt<'_> {
    fn set(&self) -> &KeySet {
        &self.keys.as_ref().expect("checked at the beginning").set
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// How many there are in a part of the range.
    pub fn count(&self, range: &KeyRange) -> usize {
        let set = self.set();
        let end = match range.is_from_key() {
            true => set.len(),
            false => set.rank(&range.end),
        };
        let known = end.saturating_sub(set.rank(&range.key));
        let corrections = self.corrections_in(range);
        corrections.fold(
            known,
            |count, (_, lived)| if *lived { count + 1 } else { count - 1 },
        )
    }

    fn corrections_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &bool)> {
        let from = (Bound::Included(&*range.key), Bound::Unbounded);
        let corrections = self.corrections.range::<[u8], _>(from);
        corrections.take_while(|(key, _)| range.contains(key))
    }

    /// The first of them in order, at most `keys_max`.
    pub fn first(&self, range: &KeyRange, keys_max: usize) -> Packed {
        let mut keys = Packed::default();
        // Of the corrections, those that are in the set did not live, and the others did.
        let mut corrections = self.corrections_in(range).map(|(key, _)| key).peekable();
        self.set().each_from(self.set().rank(&range.key), |key, latest| {
            if !range.is_from_key() && *key >= *range.end {
                return ControlFlow::Break(());
            }
            while keys.len() < keys_max
                && let Some(missing) = corrections.next_if(|other| ***other < *key)
            {
                keys.push(missing, None);
            }
            if keys.len() == keys_max {
                return ControlFlow::Break(());
            }
            if corrections.next_if(|other| ***other == *key).is_none() {
                keys.push(key, latest.at(self.revision));
            }
            ControlFlow::Continue(())
        });
        let room = keys_max - keys.len();
        corrections
            .take(room)
            .for_each(|missing| keys.push(missing, None));
        keys
    }
}

/// Keys one after the other in one allocation, each with its metadata if the index has that.
#[derive(Debug, Default)]
pub(crate) struct Packed {
    bytes: Vec<u8>,
    ends: Vec<(usize, Option<Metadata>)>,
}

impl Packed {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<Metadata>)> {
        let start = |at: usize| at.checked_sub(1).map_or(0, |before| self.ends[before].0);
        (0..self.ends.len()).map(move |at| (&self.bytes[start(at)..self.ends[at].0], self.ends[at].1))
    }

    fn push(&mut self, key: &[u8], metadata: Option<Metadata>) {
        self.bytes.extend_from_slice(key);
        self.ends.push((self.bytes.len(), metadata));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use kvorum_testkit::Random;

    fn key(n: u64) -> Bytes {
        format!("{n:03}").into()
    }

    /// Readers of all revisions that are kept see what lived then, whether the applier found the lock free or not.
    #[test]
    fn readers_of_older_revisions_see_what_lived_then() {
        for seed in 0..kvorum_testkit::scaled(30) {
            let mut random = Random::new(seed);
            let keys = LiveKeys::default();
            keys.start(Gathering::default(), 1);
            let mut states = vec![BTreeSet::new(), BTreeSet::new()];
            let mut waiting = Vec::new();
            for revision in 2..200 {
                let mut state = states[revision - 1].clone();
                for _ in 0..random.below(4) {
                    let key = key(random.below(60));
                    let is_created = state.insert(key.clone());
                    if !is_created {
                        state.remove(&key);
                    }
                    let change = LifeChange {
                        revision: revision as Revision,
                        key,
                        is_created,
                    };
                    waiting.push((change, is_created.then(Metadata::default)));
                }
                states.push(state);
                // A reader is in the way now and then.
                let published = waiting.clone();
                if random.below(3) > 0 {
                    keys.take_in(&mut waiting);
                }
                for _ in 0..4 {
                    let at = 1 + random.below(revision as u64) as usize;
                    let (from, end) = (random.below(60), random.below(60));
                    let range = KeyRange {
                        key: key(from),
                        end: if end > 50 {
                            Bytes::from_static(&[0])
                        } else {
                            key(end)
                        },
                    };
                    let Some(found) = keys.at(&range, at as Revision, &published) else {
                        assert!(at + 16 < revision, "the last {RECENT_MAX} changes are kept");
                        continue;
                    };
                    let expected: Vec<_> = states[at]
                        .iter()
                        .filter(|key| range.contains(key))
                        .cloned()
                        .collect();
                    assert_eq!(found.count(&range), expected.len());
                    let keys_max = random.below(20) as usize;
                    let first = found.first(&range, keys_max);
                    assert!(
                        first
                            .iter()
                            .map(|(key, _)| key)
                            .eq(expected.iter().take(keys_max).map(|key| &key[..]))
                    );
                }
            }
        }
    }
}
