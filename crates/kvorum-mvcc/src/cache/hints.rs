//! Where the newest versions of keys stand: hints that turn a search in the store into an exact look-up.
//!
//! A hint is the revision and the number within it of a change; the record that it leads to carries the same number.
//! No two keys share such a pair, so a record that agrees shows that the hint was made for this key, and as every
//! later change of the key would have replaced the hint, that it is the key's newest version. A hint that leads
//! nowhere costs one look-up. So hints may be dropped, and keys may share a hash.

use kvorum_model::Revision;

/// Hints that share a place; of those the one of the oldest change gives way.
const WAYS: usize = 8;

/// A change: a place in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub main: Revision,
    pub sub: u32,
}

/// Memory for the hint of one key. With half of the entries unused, few buckets overflow.
pub(super) const BYTES_PER_KEY: usize = 2 * size_of::<Entry>();

/// An entry of revision 0 is empty.
#[derive(Clone, Copy, Default)]
struct Entry {
    /// The low bits of the key's hash. The high bits chose the shard.
    hash: u32,
    sub: u32,
    main: Revision,
}

type Bucket = [Entry; WAYS];

/// A hash table that drops entries instead of growing by itself. Invariant: it has at most one entry for a hash.
pub(super) struct Hints {
    buckets: Vec<Bucket>,
}

impl Default for Hints {
    fn default() -> Self {
        Hints {
            buckets: vec![Bucket::default()],
        }
    }
}

impl Hints {
    /// Grows to `bytes`, if that is at least a quarter more than now. Returns whether it grew.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let buckets = bytes / size_of::<Bucket>();
        if buckets <= self.buckets.len() + self.buckets.len() / 4 {
            return false;
        }
        let old = std::mem::replace(&mut self.buckets, vec![Bucket::default(); buckets]);
        for &Entry { hash, sub, main } in old.iter().flatten().filter(|entry| entry.main > 0) {
            self.set(hash.into(), Hint { main, sub });
        }
        true
    }

    pub fn set(&mut self, hash: u64, Hint { main, sub }: Hint) {
        let (at, hash) = (self.bucket_of(hash), hash as u32);
        let entries = self.buckets[at].iter_mut();
        let same_or_oldest = entries.min_by_key(|entry| if entry.is_of(hash) { -1 } else { entry.main });
        *same_or_oldest.expect("a bucket has entries") = Entry { hash, sub, main };
    }

    /// Adds a hint only where one is missing.
    pub fn offer(&mut self, hash: u64, hint: Hint) {
        if self.get(hash).is_none() {
            self.set(hash, hint);
        }
    }

    pub fn get(&self, hash: u64) -> Option<Hint> {
        let mut entries = self.buckets[self.bucket_of(hash)].iter();
        let &Entry { main, sub, .. } = entries.find(|entry| entry.is_of(hash as u32))?;
        Some(Hint { main, sub })
    }

    fn bucket_of(&self, hash: u64) -> usize {
        ((u64::from(hash as u32) * self.buckets.len() as u64) >> 32) as usize
    }
}

impl Entry {
    fn is_of(&self, hash: u32) -> bool {
        self.main > 0 && self.hash == hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(main: u64) -> Hint {
        Hint {
            main: main as Revision,
            sub: 7,
        }
    }

    #[test]
    fn the_oldest_gives_way() {
        let mut hints = Hints::default();
        assert_eq!(hints.get(0), None);
        for n in 1..=WAYS as u64 + 1 {
            hints.set(n, hint(n));
        }
        assert_eq!((hints.get(1), hints.get(2)), (None, Some(hint(2))));
        hints.set(3, hint(19));
        hints.offer(3, hint(4));
        assert_eq!((hints.get(2), hints.get(3)), (Some(hint(2)), Some(hint(19))));
    }

    #[test]
    fn a_table_that_grows_with_the_keys_keeps_most_hints() {
        let mut hints = Hints::default();
        let hash = |n: u64| crate::cache::hash_of(&n.to_le_bytes());
        for n in 1..=10_000 {
            hints.grow_to(n as usize * BYTES_PER_KEY);
            hints.set(hash(n), hint(n));
        }
        let kept = (1..=10_000)
            .filter(|n| hints.get(hash(*n)) == Some(hint(*n)))
            .count();
        assert!(kept > 9_000, "{kept}");
    }
}
