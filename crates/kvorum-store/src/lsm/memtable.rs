//! The writes that are not in a table file yet.
//!
//! The keys are in a [`KeyMap`], and the values of a batch share a few buffers. It replaces the skip list of `lsm-tree`
//! (docs/adr/0009). The applier and the readers hold its lock for a bounded number of entries at a time. A reader never
//! sees part of a batch, because the batch's number is published only after its last write.

use std::collections::VecDeque;
use std::hint::black_box;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo, UserKey, ValueType};

use crate::key_map::KeyMap;

/// Number of entries that are written or read with one acquisition of the lock, at most.
const PORTION_MAX: usize = 128;
/// Number of entries that a range reads first. Most reads need only a few.
const PORTION_FIRST: usize = 4;
/// Values of at least this size keep their own buffer instead of being copied.
const LARGE_VALUE_BYTES: usize = 1024;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Memtable {
    entries: RwLock<Entries>,
    bytes: AtomicU64,
}

#[derive(Default)]
struct Entries {
    /// For each key, the position of its newest version in `versions`.
    keys: KeyMap<u32>,
    versions: Vec<Version>,
    /// Buffers of values, each with the number of the batch that wrote it.
    buffers: Vec<(SeqNo, Bytes)>,
}

/// One write of a key.
struct Version {
    /// The position of the key's previous version.
    older: Option<u32>,
    buffer: u32,
    /// Where the value is in the buffer; `None` for a deletion.
    value: Option<Range<u32>>,
}

impl Memtable {
    fn read(&self) -> RwLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Approximate memory use, in bytes. 0 only if it is empty.
    pub(super) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of distinct keys.
    pub(super) fn len(&self) -> usize {
        self.read().keys.len()
    }

    /// Adds the writes of a batch. Of two writes of one key, the later one counts.
    pub(super) fn write(&self, writes: &[(Bytes, Option<Bytes>)], number: SeqNo) {
        for portion in writes.chunks(PORTION_MAX) {
            let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
            let bytes = entries.write(portion, number);
            self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// The newest write of a key below `number`; `Some(None)` if that is a deletion.
    pub(super) fn get(&self, key: &[u8], number: SeqNo) -> Option<Option<Bytes>> {
        let entries = self.read();
        Some(entries.visible(*entries.keys.get(key)?, number)?.1)
    }
}

impl Entries {
    /// Returns the size of the writes, in bytes.
    fn write(&mut self, writes: &[(Bytes, Option<Bytes>)], number: SeqNo) -> usize {
        let narrow = |n: usize| u32::try_from(n).expect("a memtable is sealed long before 2^32 entries");
        let sizes = writes
            .iter()
            .filter_map(|(_, value)| value.as_ref().map(Bytes::len));
        let mut small = Vec::with_capacity(sizes.filter(|size| *size < LARGE_VALUE_BYTES).sum());
        let small_at = self.buffers.len();
        self.buffers.push((number, Bytes::new()));
        let mut bytes = size_of::<(SeqNo, Bytes)>();
        for (key, value) in writes {
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + size_of::<Version>();
            let (buffer, value) = match value {
                None => (small_at, None),
                Some(value) if value.len() < LARGE_VALUE_BYTES => {
                    small.extend_from_slice(value);
                    (
                        small_at,
                        Some(narrow(small.len() - value.len())..narrow(small.len())),
                    )
                }
                Some(value) => {
                    self.buffers.push((number, value.clone()));
                    (self.buffers.len() - 1, Some(0..narrow(value.len())))
                }
            };
            let older = self.keys.insert(key, narrow(self.versions.len()));
            let buffer = narrow(buffer);
            self.versions.push(Version { older, buffer, value });
        }
        self.buffers[small_at].1 = small.into();
        bytes
    }

    /// Brings versions and their values into the processor's cache. They lie in the order of their writes, so a range reads them
    /// at random. In these short loops, the processor waits for many of them at once.
    fn touch(&self, versions: impl Iterator<Item = u32> + Clone) {
        let versions = versions.map(|at| &self.versions[at as usize]);
        for version in versions.clone() {
            black_box(version.buffer);
        }
        for version in versions {
            let Some(value) = &version.value else { continue };
            let buffer = &self.buffers[version.buffer as usize].1;
            for at in value
                .clone()
                .step_by(CACHE_LINE_BYTES)
                .take(LARGE_VALUE_BYTES / CACHE_LINE_BYTES)
            {
                black_box(buffer[at as usize]);
            }
        }
    }

    /// Follows the versions of a key from `at` to the first one below `number`. Returns its number and value.
    fn visible(&self, mut at: u32, number: SeqNo) -> Option<(SeqNo, Option<Bytes>)> {
        loop {
            let version = &self.versions[at as usize];
            let (written, buffer) = &self.buffers[version.buffer as usize];
            if *written < number {
                let slice = |value: &Range<u32>| buffer.slice(value.start as usize..value.end as usize);
                return Some((*written, version.value.as_ref().map(slice)));
            }
            at = version.older?;
        }
    }
}

/// The newest entry below a read number of each key in a range, from both ends.
pub(super) struct MemRange {
    memtable: Arc<Memtable>,
    number: SeqNo,
    /// The keys from `from` and before `to` are in neither `front` nor `back`.
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// Entries read from the front, and from the back. Both ascend.
    front: VecDeque<InternalValue>,
    back: VecDeque<InternalValue>,
    /// Number of keys to read next; 0 once all are read.
    portion: usize,
}

/// The smallest key that is greater than this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl MemRange {
    pub(super) fn new(
        memtable: Arc<Memtable>,
        range: &(Bound<UserKey>, Bound<UserKey>),
        number: SeqNo,
    ) -> Self {
        Self {
            memtable,
            number,
            from: match &range.0 {
                Bound::Included(key) => key.to_vec(),
                Bound::Excluded(key) => successor(key),
                Bound::Unbounded => Vec::new(),
            },
            to: match &range.1 {
                Bound::Included(key) => Some(successor(key)),
                Bound::Excluded(key) => Some(key.to_vec()),
                Bound::Unbounded => None,
            },
            front: VecDeque::new(),
            back: VecDeque::new(),
            portion: PORTION_FIRST,
        }
    }

    /// Reads the next keys from one end. The result is empty if all of them were written after the read number.
    fn read_portion(&mut self, is_front: bool) -> VecDeque<InternalValue> {
        let entries = self.memtable.read();
        let start = entries.keys.rank(&self.from);
        let end = self
            .to
            .as_ref()
            .map_or(entries.keys.len(), |to| entries.keys.rank(to));
        let count = self.portion.min(end.saturating_sub(start));
        self.portion = if start + count < end {
            (4 * count).min(PORTION_MAX)
        } else {
            0
        };
        let (mut keys, mut found) = (Vec::new(), Vec::with_capacity(count));
        entries
            .keys
            .each_from(if is_front { start } else { end - count }, |key, newest| {
                if found.len() == count {
                    return ControlFlow::Break(());
                }
                found.push((keys.len()..keys.len() + key.len(), *newest));
                keys.extend_from_slice(key);
                ControlFlow::Continue(())
            });
        entries.touch(found.iter().map(|(_, newest)| *newest));
        let visible = |(key, newest)| (key, entries.visible(newest, self.number));
        let found: Vec<_> = found.into_iter().map(visible).collect();
        drop(entries);
        match found.as_slice() {
            [.., (last, _)] if is_front => self.from = successor(&keys[last.clone()]),
            [(first, _), ..] => self.to = Some(keys[first.clone()].to_vec()),
            [] => {}
        }
        let keys = Bytes::from(keys);
        let entry = |(key, visible)| match visible {
            Some((number, Some(value))) => Some(InternalValue::from_components(
                keys.slice(key),
                value,
                number,
                ValueType::Value,
            )),
            Some((number, None)) => Some(InternalValue::new_tombstone(keys.slice(key), number)),
            None => None,
        };
        found.into_iter().filter_map(entry).collect()
    }
}

impl Iterator for MemRange {
    type Item = lsm_tree::Result<InternalValue>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.front.is_empty() && self.portion > 0 {
            self.front = self.read_portion(true);
        }
        self.front.pop_front().or_else(|| self.back.pop_front()).map(Ok)
    }
}

impl DoubleEndedIterator for MemRange {
    fn next_back(&mut self) -> Option<Self::Item> {
        while self.back.is_empty() && self.portion > 0 {
            self.back = self.read_portion(false);
        }
        self.back.pop_back().or_else(|| self.front.pop_back()).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::RangeBounds;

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
    fn reads_from_both_ends_see_no_later_batch() {
        for seed in 0..200 {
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
                let got = got.map(Result::unwrap).map(|entry| {
                    let value = (!entry.is_tombstone()).then(|| entry.value.into());
                    (entry.key.user_key.into(), value)
                });
                assert_eq!(got, expected);
                if got.is_none() {
                    break;
                }
            }
        }
    }
}
