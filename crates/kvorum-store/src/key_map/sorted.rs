//! The keys of one node of the tree.

use std::cmp::Ordering;
use std::ops::Range;

/// The buffer grows by at least this many bytes. Doubling would leave a quarter of the memory unused.
const GROWTH_BYTES: usize = 256;

/// Keys in ascending order, in one buffer. Their common prefix is stored once, so a search reads few cache lines.
#[derive(Debug, Default)]
pub(super) struct SortedKeys {
    /// The prefix, then the suffix of each key.
    bytes: Vec<u8>,
    prefix_len: usize,
    /// The end of each suffix in `bytes`.
    ends: Vec<u32>,
}

impl SortedKeys {
    #[inline]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Size of the keys without prefix compression, in bytes.
    #[inline]
    pub fn key_bytes(&self) -> usize {
        self.bytes.len() + self.len() * self.prefix_len - self.prefix_len
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    #[inline]
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    #[inline]
    pub fn suffix(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    pub fn key(&self, at: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(at)].concat()
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        match at {
            0 => self.prefix_len,
            _ => self.ends[at - 1] as usize,
        }
    }

    /// The position of a key, or the position at which to insert it.
    #[inline]
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len() });
        };
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.suffix(middle), suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    #[inline]
    pub fn insert(&mut self, at: usize, key: &[u8]) {
        if self.ends.is_empty() {
            (self.bytes, self.prefix_len) = (key.to_vec(), key.len());
        } else if !key.starts_with(self.prefix()) {
            *self = self.repacked(0..self.len(), common_len(self.prefix(), key));
        }
        let (start, end, suffix) = (self.start(at), self.bytes.len(), &key[self.prefix_len..]);
        if self.bytes.capacity() - end < suffix.len() {
            self.bytes.reserve_exact(suffix.len().max(GROWTH_BYTES));
        }
        self.bytes.extend_from_slice(suffix);
        if start < end {
            self.bytes.copy_within(start..end, start + suffix.len());
            self.bytes[start..start + suffix.len()].copy_from_slice(suffix);
        }
        self.ends.insert(at, start as u32);
        for end in &mut self.ends[at..] {
            *end += suffix.len() as u32;
        }
    }

    #[inline]
    pub fn remove(&mut self, at: usize) {
        let removed = self.bytes.drain(self.start(at)..self.ends[at] as usize).len();
        self.ends.remove(at);
        for end in &mut self.ends[at..] {
            *end -= removed as u32;
        }
    }

    /// Appends keys that are all greater than these.
    pub fn extend(&mut self, upper: &SortedKeys) {
        for at in 0..upper.len() {
            self.insert(self.len(), &upper.key(at));
        }
    }

    /// Moves the keys from `at` on to a new list. Both parts must have keys. Each gets its longest common prefix.
    pub fn split_off(&mut self, at: usize) -> SortedKeys {
        let [lower, upper] = [0..at, at..self.len()].map(|part| {
            let common = common_len(self.suffix(part.start), self.suffix(part.end - 1));
            self.repacked(part, self.prefix_len + common)
        });
        *self = lower;
        upper
    }

    /// A copy of some keys, which have their first `prefix_len` bytes in common.
    fn repacked(&self, part: Range<usize>, prefix_len: usize) -> SortedKeys {
        let unshared = self.prefix().get(prefix_len..).unwrap_or_default();
        let skipped = prefix_len.saturating_sub(self.prefix_len);
        let suffix_bytes = self.start(part.end) - self.start(part.start);
        let mut bytes = self.key(part.start);
        bytes.truncate(prefix_len);
        bytes.reserve_exact(suffix_bytes + part.len() * unshared.len() - part.len() * skipped);
        let ends = part.map(|at| {
            bytes.extend_from_slice(unshared);
            bytes.extend_from_slice(&self.suffix(at)[skipped..]);
            bytes.len() as u32
        });
        let ends = ends.collect();
        SortedKeys {
            bytes,
            prefix_len,
            ends,
        }
    }
}

fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Like `a.cmp(b)`. Most suffixes differ in their first bytes, which are compared without a call of `memcmp`.
#[inline]
fn compare(a: &[u8], b: &[u8]) -> Ordering {
    match (a.first_chunk(), b.first_chunk()) {
        (Some(a), Some(b)) if a != b => u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b)),
        _ => a.cmp(b),
    }
}
