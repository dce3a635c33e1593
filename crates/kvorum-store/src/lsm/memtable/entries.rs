//! The keys and versions of a memtable, in the order of their writes.

use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;
use std::ops::Range;

use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo, ValueType};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::PORTION_MAX;
use super::table::Table;

/// Values of at least this size keep their own buffer instead of being copied.
pub(super) const LARGE_VALUE_BYTES: usize = 1024;
const CACHE_LINE_BYTES: usize = 64;
/// What a key takes in the table, on average.
const TABLE_BYTES: usize = 16;
/// The order has each key again, without the prefix of its neighbours. What a key has beyond so many bytes counts twice.
const SHARED_BYTES: usize = 48;

/// The number of distinct keys that were written before this one.
pub(super) type KeyId = u32;

pub(super) struct Entries {
    /// Random, because users choose the keys.
    seed: u64,
    table: Table,
    keys: Keys,
    versions: Vec<Version>,
    /// Buffers of values, each with the number of the batch that wrote it.
    buffers: Vec<(SeqNo, Bytes)>,
}

#[derive(Default)]
struct Keys {
    bytes: Vec<u8>,
    by_id: Vec<Key>,
}

struct Key {
    /// Its end in the bytes. It begins where the key before it ends.
    end: u32,
    /// The position of its newest version.
    newest: u32,
}

/// One write of a key.
struct Version {
    /// The position of the key's previous version.
    older: Option<u32>,
    buffer: u32,
    /// Where the value is in the buffer; `None` for a deletion.
    value: Option<Range<u32>>,
}

/// What the key of a write adds to the size of a memtable.
pub(super) fn key_bytes(key: &[u8]) -> usize {
    key.len() + key.len().saturating_sub(SHARED_BYTES) + size_of::<Key>() + TABLE_BYTES
}

/// What the rest of a write adds to it.
pub(super) fn version_bytes(value: Option<&Bytes>) -> usize {
    value.map_or(0, Bytes::len) + size_of::<Version>()
}

impl Default for Entries {
    fn default() -> Entries {
        Entries {
            seed: RandomState::new().hash_one(()),
            table: Table::with_capacity(0),
            keys: Keys::default(),
            versions: Vec::new(),
            buffers: Vec::new(),
        }
    }
}

impl Keys {
    fn get(&self, id: KeyId) -> &[u8] {
        let start = id
            .checked_sub(1)
            .map_or(0, |before| self.by_id[before as usize].end);
        &self.bytes[start as usize..self.by_id[id as usize].end as usize]
    }
}

impl Entries {
    /// No entries, but room for a third more than these: memtables are sealed at different sizes.
    pub fn successor(&self) -> Entries {
        let more = |len: usize| len + len / 3;
        Entries {
            table: Table::with_capacity(self.len()),
            keys: Keys {
                bytes: Vec::with_capacity(more(self.keys.bytes.len())),
                by_id: Vec::with_capacity(more(self.len())),
            },
            versions: Vec::with_capacity(more(self.versions.len())),
            ..Entries::default()
        }
    }

    /// The number of distinct keys.
    pub fn len(&self) -> usize {
        self.keys.by_id.len()
    }

    pub fn key(&self, id: KeyId) -> &[u8] {
        self.keys.get(id)
    }

    /// Copies of these keys, which share one buffer.
    pub fn copy_keys(&self, ids: impl Iterator<Item = KeyId> + Clone) -> Vec<Bytes> {
        let mut all = Vec::with_capacity(ids.clone().map(|id| self.key(id).len()).sum());
        ids.clone().for_each(|id| all.extend_from_slice(self.key(id)));
        let mut all = Bytes::from(all);
        ids.map(|id| all.split_to(self.key(id).len())).collect()
    }

    pub fn find(&self, key: &[u8]) -> Option<KeyId> {
        self.table.find(self.hash(key), |id| self.key(id) == key)
    }

    fn hash(&self, key: &[u8]) -> u32 {
        xxh3_64_with_seed(key, self.seed) as u32
    }

    /// Adds a portion of a batch. Returns its size, in bytes.
    pub fn write(&mut self, writes: &[(Bytes, Option<Bytes>)], number: SeqNo) -> usize {
        let hashes = &mut [0; PORTION_MAX][..writes.len()];
        for (hash, (key, _)) in hashes.iter_mut().zip(writes) {
            *hash = self.hash(key);
        }
        let first = self.versions.len();
        let mut bytes = self.add_versions(writes, number);
        self.table.prepare(hashes);
        for (at, ((key, _), hash)) in (first..).zip(writes.iter().zip(hashes)) {
            self.versions[at].older = self.set_newest(key, *hash, narrow(at));
            bytes += key_bytes(key);
        }
        bytes
    }

    /// Returns the size of the versions and their values, in bytes.
    fn add_versions(&mut self, writes: &[(Bytes, Option<Bytes>)], number: SeqNo) -> usize {
        let sizes = writes
            .iter()
            .filter_map(|(_, value)| value.as_ref().map(Bytes::len));
        let mut small = Vec::with_capacity(sizes.filter(|size| *size < LARGE_VALUE_BYTES).sum());
        let small_at = self.buffers.len();
        self.buffers.push((number, Bytes::new()));
        let mut bytes = size_of::<(SeqNo, Bytes)>();
        for (_, value) in writes {
            bytes += version_bytes(value.as_ref());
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
            let buffer = narrow(buffer);
            self.versions.push(Version {
                older: None,
                buffer,
                value,
            });
        }
        self.buffers[small_at].1 = small.into();
        bytes
    }

    /// Makes a version the newest of its key. Returns the one before.
    fn set_newest(&mut self, key: &[u8], hash: u32, newest: u32) -> Option<u32> {
        let keys = &mut self.keys;
        let next = narrow(keys.by_id.len());
        if let Some(id) = self.table.find_or_add(hash, |id| keys.get(id) == key, next) {
            return Some(std::mem::replace(&mut keys.by_id[id as usize].newest, newest));
        }
        keys.bytes.extend_from_slice(key);
        let end = narrow(keys.bytes.len());
        keys.by_id.push(Key { end, newest });
        None
    }

    /// The newest version of a key below `number`, with its number.
    pub fn visible(&self, id: KeyId, number: SeqNo) -> Option<(SeqNo, Option<Bytes>)> {
        let mut at = self.keys.by_id[id as usize].newest;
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

    /// The visible versions of these keys. A key that has none is left out.
    pub fn gather(&self, ids: &[KeyId], number: SeqNo) -> Vec<InternalValue> {
        let keys = self.copy_keys(ids.iter().copied());
        self.touch(ids);
        let mut found = Vec::with_capacity(ids.len());
        for (&id, key) in ids.iter().zip(keys) {
            found.extend(self.visible(id, number).map(|(number, value)| match value {
                Some(value) => InternalValue::from_components(key, value, number, ValueType::Value),
                None => InternalValue::new_tombstone(key, number),
            }));
        }
        found
    }

    /// Brings the newest versions and their values into the processor's cache. They lie in the order of their writes, so
    /// they are read at random. In these short loops, the processor waits for many of them at once.
    fn touch(&self, ids: &[KeyId]) {
        let newest = |id: &KeyId| &self.versions[self.keys.by_id[*id as usize].newest as usize];
        let versions = ids.iter().map(newest);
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
}

fn narrow(position: usize) -> u32 {
    u32::try_from(position).expect("a memtable is sealed long before 4 GiB")
}
