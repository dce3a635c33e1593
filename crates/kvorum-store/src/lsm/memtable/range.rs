//! Reads a range of a memtable in portions, while later batches are written.

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use lsm_tree::{InternalValue, SeqNo, UserKey};

use super::{Memtable, PORTION_MAX};

/// Number of entries that a range reads first. Most reads need only a few.
const PORTION_FIRST: usize = 4;

/// The newest entry below a read number of each key in a range, from both ends.
pub struct MemRange {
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
    pub fn new(memtable: Arc<Memtable>, range: &(Bound<UserKey>, Bound<UserKey>), number: SeqNo) -> Self {
        memtable.complete_order();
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
        let order = self.memtable.read_order();
        let start = order.rank(&self.from);
        let end = self.to.as_ref().map_or(order.len(), |to| order.rank(to));
        let count = self.portion.min(end.saturating_sub(start));
        self.portion = if start + count < end {
            (4 * count).min(PORTION_MAX)
        } else {
            0
        };
        let mut ids = Vec::with_capacity(count);
        order.each_from(if is_front { start } else { end - count }, |_, id| {
            if ids.len() == count {
                return ControlFlow::Break(());
            }
            ids.push(*id);
            ControlFlow::Continue(())
        });
        drop(order);
        let entries = self.memtable.read();
        match ids.as_slice() {
            [.., last] if is_front => self.from = successor(entries.key(*last)),
            [first, ..] => self.to = Some(entries.key(*first).to_vec()),
            [] => return VecDeque::new(),
        }
        entries.gather(&ids, self.number).into()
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
