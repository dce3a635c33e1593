//! The writes that are not in a table file yet.
//!
//! A write appends to a few lists ([`entries`]) and to a hash [`table`]. Most memtables are never read in order, so the keys are sorted
//! only for a [`range`], or once for the flush ([`sorted`]). It replaces the skip list of `lsm-tree` (docs/internals/adr/0009).
//!
//! The applier and the readers hold the lock of the entries for a bounded number of them at a time. A reader never sees part of a
//! batch, because the batch's number is published only after its last write.

mod entries;
mod range;
mod sorted;
mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo};

use self::entries::{Entries, KeyId};
pub(super) use self::range::MemRange;
use crate::history::{records_deletion, split_version};
use crate::key_map::KeyMap;

/// Number of entries that are written or read with one acquisition of the lock, at most.
const PORTION_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Memtable {
    /// The keys that were there when the last range began. Its lock is taken first, and never by a write.
    order: RwLock<KeyMap<KeyId>>,
    entries: RwLock<Entries>,
    bytes: AtomicU64,
    deletion_bytes: AtomicU64,
    /// The oldest revision of a version that was written or deleted here. Its bits are flipped, so that 0 stands for none.
    oldest_flipped: AtomicU64,
}

impl Memtable {
    /// An empty memtable with room for about as many entries as this one has.
    pub(super) fn successor(&self) -> Memtable {
        Memtable {
            entries: self.read().successor().into(),
            ..Memtable::default()
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_order(&self) -> RwLockReadGuard<'_, KeyMap<KeyId>> {
        self.order.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Approximate memory use, in bytes. 0 only if it is empty.
    pub(super) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The part of its size that the records of deletions take.
    pub(super) fn deletion_bytes(&self) -> u64 {
        self.deletion_bytes.load(Ordering::Relaxed)
    }

    /// Whether a read at this revision may need one of its [versions](crate::history).
    pub(super) fn matters_at(&self, revision: u64) -> bool {
        !self.oldest_flipped.load(Ordering::Relaxed) <= revision
    }

    /// The number of distinct keys.
    pub(super) fn len(&self) -> usize {
        self.read().len()
    }

    /// Adds the writes of a batch. Of two writes of one key, the later one counts.
    pub(super) fn write(&self, writes: &[(Bytes, Option<Bytes>)], number: SeqNo) {
        let versions = writes.iter().filter_map(|(key, _)| split_version(key));
        if let Some(oldest) = versions.map(|(_, revision)| revision).min() {
            self.oldest_flipped.fetch_max(!oldest, Ordering::Relaxed);
        }
        for portion in writes.chunks(PORTION_MAX) {
            let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
            let bytes = entries.write(portion, number);
            self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        for (key, value) in writes {
            if records_deletion(key, value.as_deref()) {
                let bytes = entries::key_bytes(key) + entries::version_bytes(value.as_ref());
                self.deletion_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
        }
    }

    /// The newest write of a key below `number`; `Some(None)` if that is a deletion.
    pub(super) fn get(&self, key: &[u8], number: SeqNo) -> Option<Option<Bytes>> {
        let entries = self.read();
        Some(entries.visible(entries.find(key)?, number)?.1)
    }

    /// The newest write of each key, in order. The memtable must be sealed: the sort holds the lock for milliseconds.
    pub(super) fn newest(&self) -> impl Iterator<Item = InternalValue> {
        let ids = sorted::ids(&self.read());
        (0..ids.len()).step_by(PORTION_MAX).flat_map(move |start| {
            let portion = &ids[start..ids.len().min(start + PORTION_MAX)];
            self.read().gather(portion, SeqNo::MAX)
        })
    }

    /// Adds the keys that have been written so far to the order.
    fn complete_order(&self) {
        let len = self.len();
        if self.read_order().len() >= len {
            return;
        }
        let mut order = self.order.write().unwrap_or_else(PoisonError::into_inner);
        while order.len() < len {
            let ids = order.len() as KeyId..len.min(order.len() + PORTION_MAX) as KeyId;
            // A copy, so that the applier has the entries during the slow part.
            let keys = self.read().copy_keys(ids.clone());
            for (id, key) in ids.zip(keys) {
                order.insert(&key, id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::{Bound, RangeBounds};
    use std::sync::Arc;

    use super::entries::LARGE_VALUE_BYTES;
    use super::*;
    use kvorum_testkit::Random;

    fn key(random: &mut Random) -> Bytes {
        random.below(400).to_string().into()
    }

    /// Deletions, and empty, small and large values.
    fn batch(random: &mut Random, writes_max: u64) -> Vec<(Bytes, Option<Bytes>)> {
        let count = random.below(writes_max);
        let write = |_| {
            let size = [None, Some(0), Some(9), Some(LARGE_VALUE_BYTES)][random.below(4) as usize];
            (
                key(random),
                size.map(|size| vec![random.below(256) as u8; size].into()),
            )
        };
        (0..count).map(write).collect()
    }

    #[test]
    fn a_read_needs_it_from_the_oldest_version_that_it_has_written_or_deleted() {
        let version = |revision: u64| Bytes::from([b"dkey", &(!revision).to_be_bytes()[..]].concat());
        let memtable = Memtable::default();
        memtable.write(&[("other".into(), Some("value".into()))], 1);
        assert!(!memtable.matters_at(u64::MAX - 1) && memtable.matters_at(u64::MAX));
        for (number, revision, value) in [(2, 7, Some(Bytes::new())), (3, 4, None)] {
            memtable.write(&[(version(9), None), (version(revision), value)], number);
            assert!(!memtable.matters_at(revision - 1) && memtable.matters_at(revision));
        }
    }

    /// Zeros, and keys that end within the common part of others, are what the sort could confuse.
    #[test]
    fn flush_gets_the_newest_write_of_each_key_in_order() {
        let parts: [&[u8]; 5] = [b"\0", b"a", b"/registry/", b"\xff", &[7; 300]];
        let mut memtable = Memtable::default();
        for seed in 0..kvorum_testkit::scaled(50) {
            let (mut random, mut model) = (Random::new(seed), BTreeMap::new());
            for number in 1..5 {
                let mut writes = batch(&mut random, 300);
                for (key, _) in &mut writes {
                    let parts = (0..=random.below(8)).flat_map(|_| parts[random.below(5) as usize]);
                    *key = parts.copied().collect();
                }
                memtable.write(&writes, number);
                model.extend(writes);
            }
            let flushed: Vec<_> = memtable.newest().map(as_write).collect();
            assert_eq!(flushed, Vec::from_iter(model));
            memtable = memtable.successor();
        }
    }

    fn as_write(entry: InternalValue) -> (Bytes, Option<Bytes>) {
        let value = (!entry.is_tombstone()).then(|| entry.value.into());
        (entry.key.user_key.into(), value)
    }

    #[test]
    fn reads_from_both_ends_see_no_later_batch() {
        for seed in 0..kvorum_testkit::scaled(200) {
            let random = &mut Random::new(seed);
            let (memtable, mut model) = (Arc::<Memtable>::default(), BTreeMap::new());
            let number = 1 + random.below(4);
            for earlier in 1..number {
                let writes = batch(random, 300);
                memtable.write(&writes, earlier);
                model.extend(writes);
            }
            let mut bound = || match random.below(3) {
                0 => Bound::Included(key(random)),
                1 => Bound::Excluded(key(random)),
                _ => Bound::Unbounded,
            };
            let bounds = (bound(), bound());
            let mut expected = model.clone().into_iter().filter(|(key, _)| bounds.contains(key));
            let range = (bounds.0.clone().map(Into::into), bounds.1.clone().map(Into::into));
            let mut range = MemRange::new(memtable.clone(), &range, number);
            for later in number.. {
                memtable.write(&batch(random, 30), later);
                let key = key(random);
                assert_eq!(memtable.get(&key, number).as_ref(), model.get(&key));
                let (got, expected) = match random.below(3) {
                    0 => (range.next_back(), expected.next_back()),
                    _ => (range.next(), expected.next()),
                };
                let got = got.map(Result::unwrap).map(as_write);
                assert_eq!(got, expected);
                if got.is_none() {
                    break;
                }
            }
        }
    }
}
