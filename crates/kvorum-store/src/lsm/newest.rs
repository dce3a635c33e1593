//! Joins the ranges of memtables and runs into one, which has the newest entry of each key.
//!
//! Every list, hash and snapshot passes each of its entries through here. The merger of `lsm-tree` moves whole entries within a heap that
//! serves both ends. This heap moves pointers, and orders only the front. A step from the back looks at all sources.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use lsm_tree::merge::BoxedIterator;
use lsm_tree::{InternalValue, Result};

/// The newest entry of each key in key order, from both ends. Deletions are among them, and cost as much as other entries.
/// The caller must stop at the first error.
pub(super) struct Newest {
    /// The sources before the first step, so that opening a range reads nothing.
    unread: Vec<BoxedIterator<'static>>,
    heap: BinaryHeap<Box<Source>>,
}

/// The remaining entries of one memtable or run.
struct Source {
    first: InternalValue,
    middle: BoxedIterator<'static>,
    /// Only a step from the back sets this.
    last: Option<InternalValue>,
}

impl Newest {
    /// The keys of each source ascend, and the entries of one key come newest first.
    pub fn of(sources: Vec<BoxedIterator<'static>>) -> Newest {
        Newest {
            heap: BinaryHeap::with_capacity(sources.len()),
            unread: sources,
        }
    }

    #[inline]
    fn begin(&mut self) -> Result<()> {
        while let Some(mut middle) = self.unread.pop() {
            if let Some(first) = middle.next().transpose()? {
                self.heap.push(Box::new(Source {
                    first,
                    middle,
                    last: None,
                }));
            }
        }
        Ok(())
    }

    #[inline]
    fn step_from_front(&mut self) -> Result<Option<InternalValue>> {
        self.begin()?;
        let Some(newest) = self.take_first()? else {
            return Ok(None);
        };
        while let Some(next) = self.heap.peek()
            && next.first.key.user_key == newest.key.user_key
        {
            self.take_first()?;
        }
        Ok(Some(newest))
    }

    #[inline(always)] // a call would copy the entry once more
    fn take_first(&mut self) -> Result<Option<InternalValue>> {
        let Some(mut source) = self.heap.peek_mut() else {
            return Ok(None);
        };
        Ok(Some(
            match source.middle.next().or_else(|| source.last.take().map(Ok)) {
                Some(next) => std::mem::replace(&mut source.first, next?),
                None => PeekMut::pop(source).first,
            },
        ))
    }

    /// From the back, the entries of one key come oldest first.
    fn step_from_back(&mut self) -> Result<Option<InternalValue>> {
        self.begin()?;
        let mut sources = std::mem::take(&mut self.heap).into_vec();
        let mut newest: Option<InternalValue> = None;
        loop {
            for source in sources.iter_mut().filter(|source| source.last.is_none()) {
                source.last = source.middle.next_back().transpose()?;
            }
            let last_key = |at: &usize| &sources[*at].last.as_ref().unwrap_or(&sources[*at].first).key;
            let is_same_key = |at: &usize| {
                newest
                    .iter()
                    .all(|older| older.key.user_key == last_key(at).user_key)
            };
            let Some(at) = (0..sources.len()).max_by_key(last_key).filter(is_same_key) else {
                self.heap = sources.into();
                return Ok(newest);
            };
            newest = sources[at]
                .last
                .take()
                .or_else(|| Some(sources.swap_remove(at).first));
        }
    }
}

impl Iterator for Newest {
    type Item = Result<InternalValue>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.step_from_front().transpose()
    }
}

impl DoubleEndedIterator for Newest {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step_from_back().transpose()
    }
}

/// The source whose entry comes first is the greatest, and so the top of the heap.
impl Ord for Source {
    fn cmp(&self, other: &Self) -> Ordering {
        other.first.key.cmp(&self.first.key)
    }
}

impl PartialOrd for Source {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Source {}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::{BTreeMap, BTreeSet};

    use kvorum_testkit::Random;
    use lsm_tree::ValueType;

    use super::*;

    fn entry((key, Reverse(number)): (u8, Reverse<u64>)) -> Result<InternalValue> {
        Ok(InternalValue::from_components(
            [key],
            [],
            number,
            ValueType::Value,
        ))
    }

    /// A table of an earlier release can have several entries of a key, and a segment shares entries with its copy.
    #[test]
    fn both_ends_yield_the_newest_entry_of_each_key_once() {
        for seed in 0..kvorum_testkit::scaled(300) {
            let mut random = Random::new(seed);
            let mut model = BTreeMap::new();
            let mut sources: Vec<BoxedIterator<'static>> = Vec::new();
            for _ in 0..random.below(7) {
                let written: BTreeSet<_> = (0..random.below(12))
                    .map(|_| (random.below(15) as u8, Reverse(random.below(5))))
                    .collect();
                for &(key, Reverse(number)) in &written {
                    let newest = model.entry(key).or_insert(number);
                    *newest = number.max(*newest);
                }
                sources.push(Box::new(written.into_iter().map(entry)));
            }
            let mut newest = Newest::of(sources);
            for _ in 0..model.len() + 2 {
                let (found, expected) = match random.one_in(2) {
                    true => (newest.next(), model.pop_first()),
                    false => (newest.next_back(), model.pop_last()),
                };
                let key = found.map(|entry| entry.unwrap().key);
                assert_eq!(
                    key.map(|key| (key.user_key[0], key.seqno)),
                    expected,
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn an_error_of_a_source_reaches_either_end() {
        for failing in 0..3 {
            let newest = || {
                let entries = (0..3).map(move |key| match key == failing {
                    true => Err(lsm_tree::Error::Unrecoverable),
                    false => entry((key, Reverse(0))),
                });
                Newest::of(vec![Box::new(entries)])
            };
            assert!(newest().any(|entry| entry.is_err()));
            assert!(newest().rev().any(|entry| entry.is_err()));
        }
    }
}
