//! Requests the values that a range will come to, once the range has had to wait for the disk.
//!
//! Values lie in the order of their writes, so the system cannot guess the next one. A range that finds its values in the page cache
//! requests nothing, and one whose reader skips most values requests few.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use lsm_tree::{InternalValue, ValueType};

use super::Pointer;
use super::window::Window;

/// At most this many values are requested for each one that was read.
const REQUESTS_PER_READ: usize = 4;
/// Limits of one group of requests. The log may have to wait behind it.
const REQUESTS_MAX: usize = 32;
const REQUESTED_BYTES_MAX: usize = 1 << 20;
/// Limits of the search for their pointers.
const ENTRIES_MAX: usize = 256;
const ENTRY_BYTES_MAX: usize = 256 << 10;

type Entry = lsm_tree::Result<InternalValue>;

/// What the reads of one range's values share.
#[derive(Default)]
pub(in crate::lsm) struct Reads {
    /// The number of reads since the range's last requests, and whether one of them has needed the disk.
    count: AtomicUsize,
    has_waited: AtomicBool,
    pub(super) window: Mutex<Window>,
}

impl Reads {
    pub(in crate::lsm) fn note(&self, has_waited: bool) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.has_waited.fetch_or(has_waited, Ordering::Relaxed);
    }
}

/// The entries of a range. Only the front end reads ahead.
pub(in crate::lsm) struct ReadAhead<I> {
    entries: I,
    /// Taken from the front of `entries`, and their values requested.
    queue: VecDeque<Entry>,
    /// Made with the first value that lies in a file.
    reads: Option<Arc<Reads>>,
}

impl<I: DoubleEndedIterator<Item = Entry>> ReadAhead<I> {
    pub(in crate::lsm) fn new(entries: I) -> Self {
        ReadAhead {
            entries,
            queue: VecDeque::new(),
            reads: None,
        }
    }

    /// Where a read of one of its values is to be noted.
    pub(in crate::lsm) fn reads(&mut self) -> Arc<Reads> {
        self.reads.get_or_insert_default().clone()
    }

    pub(in crate::lsm) fn next(&mut self, request: impl FnMut(Pointer)) -> Option<Entry> {
        if let Some(reads) = &self.reads
            && self.queue.is_empty()
            && reads.has_waited.swap(false, Ordering::Relaxed)
        {
            let earned = reads.count.swap(0, Ordering::Relaxed) * REQUESTS_PER_READ;
            self.fill_queue(earned.min(REQUESTS_MAX), request);
        }
        self.queue.pop_front().or_else(|| self.entries.next())
    }

    pub(in crate::lsm) fn next_back(&mut self) -> Option<Entry> {
        self.entries.next_back().or_else(|| self.queue.pop_back())
    }

    fn fill_queue(&mut self, requests_max: usize, mut request: impl FnMut(Pointer)) {
        let (mut requests, mut requested_bytes, mut entry_bytes) = (0, 0, 0);
        for entry in self.entries.by_ref().take(ENTRIES_MAX) {
            let Ok(found) = self.queue.push_back_mut(entry) else {
                return;
            };
            entry_bytes += found.key.user_key.len() + found.value.len();
            if found.key.value_type == ValueType::Indirection
                && let Some(pointer) = Pointer::decode(&found.value)
            {
                request(pointer);
                requests += 1;
                requested_bytes += pointer.record_bytes as usize;
            }
            if requests >= requests_max
                || requested_bytes >= REQUESTED_BYTES_MAX
                || entry_bytes >= ENTRY_BYTES_MAX
            {
                return;
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const VALUES: u64 = 3_000;

    fn range(record_bytes: u32) -> ReadAhead<impl DoubleEndedIterator<Item = Entry>> {
        ReadAhead::new((0..VALUES).map(move |number| {
            let pointer = Pointer {
                number,
                value_bytes: record_bytes,
                record_bytes,
            };
            Ok(InternalValue::from_components(
                number.to_be_bytes(),
                pointer.encode(&[0; 32]),
                1,
                ValueType::Indirection,
            ))
        }))
    }

    fn number(entry: Entry) -> u64 {
        Pointer::decode(&entry.unwrap().value).unwrap().number
    }

    /// Reads every `nth` value. Returns the waits for a value that was not requested, all requests, and the most at once.
    fn read(record_bytes: u32, nth: u64, is_cached: bool) -> (u64, u64, usize) {
        let (mut range, mut requested, mut waits, mut group_max) =
            (range(record_bytes), BTreeSet::new(), 0, 0);
        for expected in 0..VALUES {
            let before = requested.len();
            let entry = range.next(|pointer| assert!(requested.insert(pointer.number)));
            assert_eq!(entry.map(number), Some(expected));
            group_max = group_max.max(requested.len() - before);
            if expected % nth == 0 {
                let has_waited = !is_cached && !requested.contains(&expected);
                range.reads().note(has_waited);
                waits += u64::from(has_waited);
            }
        }
        (waits, requested.len() as u64, group_max)
    }

    #[test]
    fn a_range_waits_once_for_many_values() {
        let (waits, _, group_max) = read(5_000, 1, false);
        assert!(waits < VALUES / 30, "{waits}");
        assert_eq!(group_max, REQUESTS_MAX);
        assert_eq!(read(512 << 10, 1, false).2, 2);
    }

    #[test]
    fn cached_values_are_not_requested_and_skipped_ones_rarely() {
        assert_eq!(read(5_000, 1, true), (0, 0, 0));
        assert_eq!(read(5_000, 100, false).1, VALUES / 100 * REQUESTS_PER_READ as u64);
    }

    #[test]
    fn the_back_end_gets_what_the_front_has_requested() {
        let mut range = range(5_000);
        range.reads().note(true);
        assert_eq!(range.next(drop).map(number), Some(0));
        assert!(!range.queue.is_empty());
        assert!(
            std::iter::from_fn(|| range.next_back())
                .map(number)
                .eq((1..VALUES).rev())
        );
        assert!(range.next(drop).is_none());
    }
}
