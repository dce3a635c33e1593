//! The keys of one node of the tree.
//!
//! A key is stored in three parts: the *prefix* that all keys of the node have, the *head* with its next seven bytes, and the *tail*.
//! Heads are numbers that order as their keys do, so most searches compare no strings, and read few cache lines.

use std::cmp::Ordering;
use std::ops::Range;

/// The buffer grows by at least this many bytes. Doubling would leave a quarter of the memory unused.
const GROWTH_BYTES: usize = 128;
/// The heads that fill a cache line. The lists of heads and ends grow by as many.
const LINE_HEADS: usize = 8;
pub(crate) const HEAD_BYTES: usize = 7;

/// The first bytes of a key after the prefix, padded with zeros, and then their number. That number is 8 if a tail follows.
pub(crate) type Head = u64;

/// Keys in ascending order.
#[derive(Debug, Default)]
pub(super) struct SortedKeys {
    /// The prefix, then the tail of each key.
    bytes: Vec<u8>,
    prefix_len: usize,
    heads: Vec<Head>,
    /// The end of each tail in `bytes`.
    ends: Vec<u32>,
}

impl SortedKeys {
    #[inline]
    pub fn len(&self) -> usize {
        self.heads.len()
    }

    /// About the size of the keys without prefix compression, in bytes.
    #[inline]
    pub fn key_bytes(&self) -> usize {
        self.bytes.len() - self.prefix_len + self.len() * (self.prefix_len + HEAD_BYTES)
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.heads.capacity() * size_of::<Head>()
            + self.ends.capacity() * size_of::<u32>()
    }

    #[inline]
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    /// Appends what a key has after the prefix.
    #[inline]
    pub fn push_suffix(&self, at: usize, out: &mut Vec<u8>) {
        let head = self.heads[at].to_be_bytes();
        let head_end = out.len() + usize::from(head[HEAD_BYTES]).min(HEAD_BYTES);
        // A copy of a fixed size needs no call.
        out.extend_from_slice(&head);
        out.truncate(head_end);
        if usize::from(head[HEAD_BYTES]) > HEAD_BYTES {
            out.extend_from_slice(self.tail(at));
        }
    }

    pub fn key(&self, at: usize) -> Vec<u8> {
        let mut key = self.prefix().to_vec();
        self.push_suffix(at, &mut key);
        key
    }

    #[inline]
    fn tail(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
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
        let Some((prefix, suffix)) = key.split_at_checked(self.prefix_len) else {
            return Err(self.edge_for(key));
        };
        // The heads come first, so that the processor fetches them and the prefix at the same time.
        let (head, tail) = split(suffix);
        let mut low = self.heads_below(head);
        if !is_equal(prefix, self.prefix()) {
            return Err(self.edge_for(key));
        }
        if self.heads.get(low) != Some(&head) {
            return Err(low);
        }
        if tail.is_empty() {
            return Ok(low);
        }
        let mut high = self.heads_below(head + 1);
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.tail(middle), tail) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The position of the first key with the head of this one. It compares no strings.
    #[inline]
    pub fn near(&self, key: &[u8]) -> usize {
        self.heads_below(split(key.get(self.prefix_len..).unwrap_or_default()).0)
    }

    /// Reads a number from each cache line with which a search begins.
    #[inline]
    pub fn fetch_heads(&self) -> u64 {
        let lines = self.heads.iter().step_by(LINE_HEADS).chain(self.heads.last());
        lines.fold(self.bytes.first().copied().unwrap_or(0).into(), |sum, head| {
            sum ^ head
        })
    }

    /// Reads a byte of the tail of a key, if it has one.
    #[inline]
    pub fn fetch_tail(&self, at: usize) -> u64 {
        match usize::from(self.heads[at].to_be_bytes()[HEAD_BYTES]) > HEAD_BYTES {
            true => self.tail(at)[0].into(),
            false => 0,
        }
    }

    /// The position for a key that lacks the prefix.
    fn edge_for(&self, key: &[u8]) -> usize {
        if key < self.prefix() { 0 } else { self.len() }
    }

    /// Counts in place of a binary search, whose reads would each wait for the one before.
    #[inline]
    fn heads_below(&self, head: Head) -> usize {
        let (lines, _) = self.heads.as_chunks::<LINE_HEADS>();
        let lines_below = lines.iter().filter(|line| line[LINE_HEADS - 1] < head).count();
        let start = lines_below * LINE_HEADS;
        let line = self.heads[start..].iter().take(LINE_HEADS);
        start + line.filter(|other| **other < head).count()
    }

    #[inline]
    pub fn insert(&mut self, at: usize, key: &[u8]) {
        if self.heads.is_empty() {
            self.bytes = key.to_vec();
            self.prefix_len = key.len();
        } else if !key
            .get(..self.prefix_len)
            .is_some_and(|start| is_equal(start, self.prefix()))
        {
            *self = self.repacked(0..self.len(), common_len(self.prefix(), key));
        }
        if self.heads.len() == self.heads.capacity() {
            self.heads.reserve_exact(LINE_HEADS);
            self.ends.reserve_exact(LINE_HEADS);
        }
        let (head, tail) = split(&key[self.prefix_len..]);
        let start = self.start(at);
        self.heads.insert(at, head);
        self.ends.insert(at, start as u32);
        if tail.is_empty() {
            return;
        }
        let end = self.bytes.len();
        if self.bytes.capacity() - end < tail.len() {
            self.bytes.reserve_exact(tail.len().max(GROWTH_BYTES));
        }
        self.bytes.extend_from_slice(tail);
        if start < end {
            self.bytes.copy_within(start..end, start + tail.len());
            self.bytes[start..start + tail.len()].copy_from_slice(tail);
        }
        for end in &mut self.ends[at..] {
            *end += tail.len() as u32;
        }
    }

    #[inline]
    pub fn remove(&mut self, at: usize) {
        let removed = self.bytes.drain(self.start(at)..self.ends[at] as usize).len();
        self.heads.remove(at);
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
            let prefix_len = common_len(&self.key(part.start), &self.key(part.end - 1));
            self.repacked(part, prefix_len)
        });
        *self = lower;
        upper
    }

    /// A copy of some keys, which have their first `prefix_len` bytes in common.
    fn repacked(&self, part: Range<usize>, prefix_len: usize) -> SortedKeys {
        let mut key = self.key(part.start);
        let tail_bytes = self.start(part.end) - self.start(part.start);
        let unshared_bytes = self.prefix_len.saturating_sub(prefix_len);
        let capacity = part.len().next_multiple_of(LINE_HEADS);
        let mut copy = SortedKeys {
            bytes: Vec::with_capacity(prefix_len + tail_bytes + part.len() * unshared_bytes),
            prefix_len,
            heads: Vec::with_capacity(capacity),
            ends: Vec::with_capacity(capacity),
        };
        copy.bytes.extend_from_slice(&key[..prefix_len]);
        for at in part {
            key.truncate(self.prefix_len);
            self.push_suffix(at, &mut key);
            let (head, tail) = split(&key[prefix_len..]);
            copy.bytes.extend_from_slice(tail);
            copy.heads.push(head);
            copy.ends.push(copy.bytes.len() as u32);
        }
        copy.bytes.shrink_to_fit();
        copy
    }
}

/// The head and the tail of what follows the prefix.
#[inline]
pub(crate) fn split(suffix: &[u8]) -> (Head, &[u8]) {
    if let Some(first) = suffix.first_chunk() {
        let head = Head::from_be_bytes(*first) & !0xff;
        return (head | (HEAD_BYTES as Head + 1), &suffix[HEAD_BYTES..]);
    }
    let mut head = suffix.len() as Head;
    for (at, byte) in suffix.iter().enumerate() {
        head |= Head::from(*byte) << (8 * (HEAD_BYTES - at));
    }
    (head, &[])
}

fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Like `a == b` for slices of one length. Prefixes are short, and a call of `memcmp` would take longer than they do.
#[inline]
fn is_equal(a: &[u8], b: &[u8]) -> bool {
    let (Some(a_last), Some(b_last)) = (a.last_chunk::<8>(), b.last_chunk::<8>()) else {
        return a.iter().zip(b).all(|(a, b)| a == b);
    };
    let mut words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    a_last == b_last && words.all(|(a, b)| a == b)
}

/// Like `a.cmp(b)`, without a call.
#[inline]
fn compare(mut a: &[u8], mut b: &[u8]) -> Ordering {
    while let (Some((a_word, a_rest)), Some((b_word, b_rest))) =
        (a.split_first_chunk(), b.split_first_chunk())
    {
        if a_word != b_word {
            return u64::from_be_bytes(*a_word).cmp(&u64::from_be_bytes(*b_word));
        }
        (a, b) = (a_rest, b_rest);
    }
    a.iter().cmp(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_testkit::Random;

    /// The tree's own test has nodes of one line. Zeros and lengths around the head's are what a padding could confuse.
    #[test]
    fn a_full_node_finds_what_a_binary_search_finds() {
        for seed in 0..kvorum_testkit::scaled(200) {
            let mut random = Random::new(seed);
            let (mut keys, mut model) = (SortedKeys::default(), Vec::<Vec<u8>>::new());
            while model.len() < 64 {
                let length = random.below(11);
                let suffix = (0..length).map(|_| [0, 0, 0, 0, 0, 1, 8, 0xff][random.below(8) as usize]);
                let key: Vec<u8> = b"prefix".iter().copied().chain(suffix).collect();
                assert_eq!(keys.find(&key), model.binary_search(&key));
                if let Err(at) = model.binary_search(&key) {
                    keys.insert(at, &key);
                    model.insert(at, key);
                }
            }
            assert!((0..64).map(|at| keys.key(at)).eq(model));
        }
    }
}
