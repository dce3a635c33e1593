//! The oldest keys of each queue in which a request waits at this member.
//!
//! The store orders keys by name, so finding the oldest key scans the whole queue. But no key can join ahead of an existing
//! one. A list of the oldest keys therefore serves every waiter in it, however old the list is: the waiter is first when
//! the keys before it are deleted. So one scan serves many hand-overs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kvorum_proto::mvccpb::KeyValue;

/// Maximum number of keys in the list of one queue.
pub(super) const LISTED_MAX: i64 = 16_384;
/// A waiter with more keys before it lists the queue again, instead of reading each of them.
const AHEAD_MAX: usize = 32;

/// A key in a queue. A key that is deleted and created again has another place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub key: Bytes,
    pub create_revision: i64,
}

impl Place {
    pub fn of(record: &KeyValue) -> Place {
        Place {
            // The record's key may share its memory with a whole block of the store.
            key: Bytes::copy_from_slice(&record.key),
            create_revision: record.create_revision,
        }
    }
}

/// The fronts of all queues, by prefix. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Fronts(Arc<Mutex<BTreeMap<Bytes, ListedQueue>>>);

#[derive(Debug, Default)]
struct ListedQueue {
    waiters: usize,
    /// The oldest key comes first. Some keys may have been deleted, but no live key before the last one is missing.
    places: VecDeque<Place>,
}

/// A waiter's handle to the front of its queue. The list is freed with the last handle.
pub(super) struct Front<'a> {
    fronts: &'a Fronts,
    prefix: Bytes,
    own: Place,
}

impl Fronts {
    pub fn enter(&self, prefix: Bytes, own: Place) -> Front<'_> {
        self.lock().entry(prefix.clone()).or_default().waiters += 1;
        Front {
            fronts: self,
            prefix,
            own,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, ListedQueue>> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

impl Front<'_> {
    /// All keys that may still be ahead of the waiter; `None` if the waiter is not near the start of the list.
    pub fn ahead(&self) -> Option<Vec<Place>> {
        self.with_places(|places| {
            let position = places
                .iter()
                .take(AHEAD_MAX + 1)
                .position(|place| *place == self.own)?;
            Some(places.range(..position).cloned().collect())
        })
    }

    /// Replaces the list by the oldest keys of the queue, in order.
    pub fn replace(&self, oldest: VecDeque<Place>) {
        self.with_places(|places| *places = oldest);
    }

    /// Records that all older keys than the waiter's are deleted.
    pub fn advance(&self) {
        self.with_places(|places| {
            let older = places.partition_point(|place| place.create_revision < self.own.create_revision);
            places.drain(..older);
        });
    }

    fn with_places<T>(&self, access: impl FnOnce(&mut VecDeque<Place>) -> T) -> T {
        let mut queues = self.fronts.lock();
        let queue = queues.get_mut(&self.prefix).expect("a handle keeps its queue");
        access(&mut queue.places)
    }
}

impl Drop for Front<'_> {
    fn drop(&mut self) {
        let mut queues = self.fronts.lock();
        let queue = queues.get_mut(&self.prefix).expect("a handle keeps its queue");
        queue.waiters -= 1;
        if queue.waiters == 0 {
            queues.remove(&self.prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(create_revision: i64) -> Place {
        let key = format!("q/{create_revision}").into();
        Place { key, create_revision }
    }

    #[test]
    fn after_one_scan_each_hand_over_reads_one_key() {
        let fronts = Fronts::default();
        let waiters: Vec<_> = (2..1000).map(|n| fronts.enter("q/".into(), place(n))).collect();
        waiters[0].replace((1..1000).map(place).collect());
        for (holder, waiter) in (1..).zip(waiters) {
            assert_eq!(waiter.ahead(), Some(vec![place(holder)]));
            waiter.advance();
        }
        assert!(fronts.lock().is_empty());
    }

    #[test]
    fn list_serves_only_the_waiters_near_its_start() {
        let fronts = Fronts::default();
        let last = fronts.enter("q/".into(), place(99));
        for (first, end, expected) in [(98, 99, None), (66, 100, None), (67, 100, Some(AHEAD_MAX))] {
            last.replace((first..end).map(place).collect());
            assert_eq!(last.ahead().map(|ahead| ahead.len()), expected);
        }
    }
}
