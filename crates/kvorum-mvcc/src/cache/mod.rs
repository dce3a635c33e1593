//! The newest records of recently read keys, and a [`filter`] of the keys that the store may have.
//!
//! A read adds a record, and a put only keeps it up to date: keys that nobody reads take no memory here.
//!
//! Invariant: a cached record is the newest one that the applier has written for its key. The applier changes it before
//! it publishes the revision. So a reader of revision R may use a record from R or before, and must ignore a newer one.
//!
//! A reader may add what it found in a view of revision R only if no key of the same shard was changed after R:
//! otherwise its find could be stale, and would stand here as the newest.

mod filter;

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use kvorum_model::{KeyValue, Revision};
use rustc_hash::FxHashMap;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use filter::KeyFilter;

const SHARDS: usize = 16;
/// What an entry takes beside its key and value: its slot, the index, and the allocator's rounding.
const ENTRY_BYTES: usize = 144;
/// Larger records are not cached. They come from the block cache of the store, or from the page cache.
const RECORD_BYTES_MAX: usize = 4096;

/// The newest state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Head {
    /// It is there.
    Live(KeyValue),
    /// It was deleted at this revision.
    Deleted(Revision),
    /// The store holds nothing of it.
    Absent,
}

impl Head {
    /// The revision of the change that made it so.
    fn main(&self) -> Revision {
        match self {
            Head::Live(kv) => kv.mod_revision,
            Head::Deleted(revision) => *revision,
            Head::Absent => 0,
        }
    }

    fn value(&self) -> &[u8] {
        match self {
            Head::Live(kv) => &kv.value,
            Head::Deleted(_) | Head::Absent => &[],
        }
    }

    /// The record, if it is there.
    pub fn into_live(self) -> Option<KeyValue> {
        match self {
            Head::Live(kv) => Some(kv),
            Head::Deleted(_) | Head::Absent => None,
        }
    }

    /// The revision of the key's last change, 0 if there was none or if it is a deletion up to `forgotten`. The same on
    /// every replica, whatever each has removed in the background.
    pub fn prev(&self, forgotten: Revision) -> Revision {
        match self {
            Head::Live(kv) => kv.mod_revision,
            Head::Deleted(revision) if *revision > forgotten => *revision,
            Head::Deleted(_) | Head::Absent => 0,
        }
    }
}

/// The hash of a key for cache and filter.
pub(crate) fn hash_of(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Records, shared by applier and readers.
pub(crate) struct HeadCache {
    shards: Vec<Mutex<Shard>>,
    shard_bytes_max: usize,
}

/// Slots are evicted by the clock algorithm: a hand goes round, spares each used slot once.
#[derive(Default)]
struct Shard {
    index: FxHashMap<u64, usize>,
    slots: Vec<Slot>,
    hand: usize,
    bytes: usize,
    /// The revision of the applier's last change to a key of this shard.
    newest: Revision,
}

/// The newest state of a key. It shares no memory, so the next version can overwrite it in place.
#[derive(Default)]
struct Slot {
    hash: u64,
    /// The key, then the value.
    bytes: Box<[u8]>,
    key_len: u32,
    main: Revision,
    create_revision: Revision,
    version: i64,
    lease: i64,
    is_live: bool,
    used: bool,
}

impl Slot {
    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + self.bytes.len()
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    fn head(&self) -> Head {
        if !self.is_live {
            return Head::Deleted(self.main);
        }
        Head::Live(KeyValue {
            key: Bytes::copy_from_slice(self.key()),
            value: Bytes::copy_from_slice(&self.bytes[self.key_len as usize..]),
            create_revision: self.create_revision,
            mod_revision: self.main,
            version: self.version,
            lease: self.lease,
        })
    }

    fn overwrite(&mut self, key: &[u8], head: &Head) {
        (self.main, self.key_len) = (head.main(), key.len() as u32);
        self.is_live = matches!(head, Head::Live(_));
        if let Head::Live(kv) = head {
            (self.create_revision, self.version, self.lease) = (kv.create_revision, kv.version, kv.lease);
        }
        if self.bytes.len() == key.len() + head.value().len() {
            self.bytes[..key.len()].copy_from_slice(key);
            self.bytes[key.len()..].copy_from_slice(head.value());
        } else {
            self.bytes = [key, head.value()].concat().into();
        }
    }
}

impl HeadCache {
    /// A cache of about `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        HeadCache {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            shard_bytes_max: bytes_max / SHARDS,
        }
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        self.shards[(hash >> 60) as usize % SHARDS]
            .lock()
            .expect("no holder of the lock panics")
    }

    /// The state of a key at `revision`, if it is cached. The applier asks for `Revision::MAX`.
    pub fn get(&self, key: &[u8], hash: u64, revision: Revision) -> Option<Head> {
        self.shard(hash)
            .get(hash, key)
            .filter(|head| head.main() <= revision)
    }

    /// Whether the newest state of a key is cached.
    pub fn contains(&self, key: &[u8], hash: u64) -> bool {
        let shard = self.shard(hash);
        shard
            .index
            .get(&hash)
            .is_some_and(|at| shard.slots[*at].key() == key)
    }

    /// Takes in a write of the applier. A deletion is always added, because the index has only live keys.
    pub fn update(&self, key: &[u8], hash: u64, head: &Head) {
        let mut shard = self.shard(hash);
        shard.newest = shard.newest.max(head.main());
        if matches!(head, Head::Deleted(_)) || shard.index.contains_key(&hash) {
            shard.set(hash, key, head, self.shard_bytes_max);
        }
    }

    /// Adds the newest state of a key in a view of `revision`, unless the key may have changed since.
    pub fn offer(&self, key: &[u8], hash: u64, head: &Head, revision: Revision) {
        let mut shard = self.shard(hash);
        if shard.newest <= revision {
            shard.set(hash, key, head, self.shard_bytes_max);
        }
    }

    /// Whether a record with this hash can be added without evicting another one.
    pub fn has_room(&self, hash: u64) -> bool {
        self.shard(hash).bytes + ENTRY_BYTES + RECORD_BYTES_MAX <= self.shard_bytes_max
    }

    /// Forgets everything; readers of views before `revision` add nothing from now on.
    pub fn clear(&self, revision: Revision) {
        for shard in &self.shards {
            let mut shard = shard.lock().expect("no holder of the lock panics");
            *shard = Shard {
                newest: revision,
                ..Shard::default()
            };
        }
    }
}

/// A copy that keeps no block of the store, and no batch of the log, in memory.
pub(crate) fn detached(kv: &KeyValue) -> KeyValue {
    let mut bytes = Vec::with_capacity(kv.key.len() + kv.value.len());
    bytes.extend_from_slice(&kv.key);
    bytes.extend_from_slice(&kv.value);
    let bytes = Bytes::from(bytes);
    KeyValue {
        key: bytes.slice(..kv.key.len()),
        value: bytes.slice(kv.key.len()..),
        ..*kv
    }
}

impl Shard {
    fn get(&mut self, hash: u64, key: &[u8]) -> Option<Head> {
        let slot = &mut self.slots[*self.index.get(&hash)?];
        slot.used = true;
        (slot.key() == key).then(|| slot.head())
    }

    fn set(&mut self, hash: u64, key: &[u8], head: &Head, bytes_max: usize) {
        // Of two keys with one hash, the later one is kept.
        let known = self.index.get(&hash).copied();
        if key.len() + head.value().len() > RECORD_BYTES_MAX.min(bytes_max / 4) {
            if let Some(at) = known {
                self.remove(at);
            }
            return;
        }
        let at = known.unwrap_or(self.slots.len());
        if known.is_none() {
            self.index.insert(hash, at);
            self.slots.push(Slot {
                hash,
                ..Slot::default()
            });
            self.bytes += ENTRY_BYTES;
        }
        let slot = &mut self.slots[at];
        self.bytes -= slot.memory_bytes();
        slot.overwrite(key, head);
        slot.used = known.is_some();
        self.bytes += slot.memory_bytes();
        while self.bytes > bytes_max {
            self.evict_one();
        }
    }

    fn evict_one(&mut self) {
        loop {
            if self.hand >= self.slots.len() {
                self.hand = 0;
            }
            let slot = &mut self.slots[self.hand];
            if !slot.used {
                break;
            }
            slot.used = false;
            self.hand += 1;
        }
        self.remove(self.hand);
    }

    fn remove(&mut self, at: usize) {
        let slot = self.slots.swap_remove(at);
        self.index.remove(&slot.hash);
        self.bytes -= slot.memory_bytes();
        if let Some(moved) = self.slots.get(at) {
            self.index.insert(moved.hash, at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &str, revision: Revision, value_bytes: usize) -> KeyValue {
        KeyValue {
            key: Bytes::copy_from_slice(key.as_bytes()),
            mod_revision: revision,
            value: vec![0; value_bytes].into(),
            ..KeyValue::default()
        }
    }

    fn live(key: &str, revision: Revision, value_bytes: usize) -> Head {
        Head::Live(record(key, revision, value_bytes))
    }

    fn set(cache: &HeadCache, name: &str, head: Head) {
        cache.update(name.as_bytes(), hash_of(name.as_bytes()), &head);
        cache.offer(name.as_bytes(), hash_of(name.as_bytes()), &head, Revision::MAX);
    }

    fn get(cache: &HeadCache, name: &str, revision: Revision) -> Option<Head> {
        cache.get(name.as_bytes(), hash_of(name.as_bytes()), revision)
    }

    fn offer(cache: &HeadCache, kv: &KeyValue, revision: Revision) {
        cache.offer(&kv.key, hash_of(&kv.key), &Head::Live(kv.clone()), revision);
    }

    #[test]
    fn a_reader_never_sees_what_is_younger_than_its_view() {
        let cache = HeadCache::new(1 << 20);
        set(&cache, "a", live("a", 7, 1));
        assert_eq!(get(&cache, "a", 6), None);
        assert_eq!(get(&cache, "a", 7), Some(live("a", 7, 1)));
        set(&cache, "a", Head::Deleted(9));
        assert_eq!(get(&cache, "a", 8), None);
        assert_eq!(get(&cache, "a", 9), Some(Head::Deleted(9)));
    }

    /// The applier changed the key and the entry was evicted; a reader that began before must not bring the old
    /// state in as the newest.
    #[test]
    fn a_reader_cannot_bring_in_a_stale_state() {
        let cache = HeadCache::new(1 << 20);
        set(&cache, "a", live("a", 7, 1));
        cache.shard(hash_of(b"a")).remove(0);
        offer(&cache, &record("a", 3, 1), 6);
        assert_eq!(get(&cache, "a", 9), None);
        offer(&cache, &record("a", 7, 1), 7);
        assert_eq!(get(&cache, "a", 9), Some(live("a", 7, 1)));
        cache.clear(10);
        offer(&cache, &record("a", 7, 1), 9);
        assert_eq!(get(&cache, "a", 11), None);
    }

    #[test]
    fn it_stays_within_its_budget_and_keeps_what_is_used() {
        let cache = HeadCache::new(SHARDS * 20_000);
        set(&cache, "hot", live("hot", 1, 10));
        for n in 1..5_000 {
            let name = format!("cold {n}");
            set(&cache, &name, live(&name, n, 300));
            assert!(get(&cache, "hot", n).is_some());
        }
        for shard in &cache.shards {
            let shard = shard.lock().expect("nobody panicked");
            assert!(shard.bytes <= 20_000 && shard.bytes > 15_000, "{}", shard.bytes);
            assert_eq!(
                shard.bytes,
                shard.slots.iter().map(Slot::memory_bytes).sum::<usize>()
            );
            assert_eq!(shard.index.len(), shard.slots.len());
            for (at, slot) in shard.slots.iter().enumerate() {
                assert_eq!(shard.index[&slot.hash], at);
            }
        }
        set(&cache, "hot", live("hot", 6_000, 19_000));
        assert_eq!(
            get(&cache, "hot", 6_000),
            None,
            "too large to keep: the old state goes all the same"
        );
    }

    #[test]
    fn a_put_updates_a_record_but_adds_none() {
        let cache = HeadCache::new(1 << 20);
        let put = |revision| cache.update(b"a", hash_of(b"a"), &live("a", revision, 1));
        put(5);
        assert_eq!(get(&cache, "a", 5), None);
        offer(&cache, &record("a", 5, 1), 5);
        put(6);
        assert_eq!(get(&cache, "a", 6), Some(live("a", 6, 1)));
    }

    #[test]
    fn of_two_keys_with_one_hash_the_later_one_is_kept() {
        let cache = HeadCache::new(1 << 20);
        cache.offer(b"a", 1, &live("a", 5, 1), 5);
        cache.update(b"b", 1, &live("b", 9, 1));
        assert_eq!(
            (cache.get(b"a", 1, 9), cache.get(b"b", 1, 9)),
            (None, Some(live("b", 9, 1)))
        );
    }
}
