//! The oldest keys of a range, kept up to date by its events.
//!
//! No key can be created before an existing one. So the oldest keys stay the oldest, and the range is read again only when all
//! of them are deleted.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use kvorum_model::{Event, EventKind, KeyValue, RangeResponse, Revision};

/// Maximum number of keys in an [`Order`].
pub(super) const PLACES_MAX: usize = 4096;

/// A key in a queue. A key that is deleted and created again has another place. The oldest place is the least.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The key.
    pub key: Bytes,
}

impl Place {
    /// The place of a record.
    pub fn of(record: &KeyValue) -> Place {
        Place {
            create_revision: record.create_revision,
            // The record's key may share its memory with a whole block of the store.
            key: Bytes::copy_from_slice(&record.key),
        }
    }
}

/// The default knows nothing.
#[derive(Debug, Default)]
pub(super) struct Order {
    places: BTreeSet<Place>,
    /// The event of a deletion does not say when its key was created.
    create_revisions: HashMap<Bytes, Revision>,
    /// Whether the range has no other keys.
    is_whole: bool,
    revision: Revision,
}

impl Order {
    /// `oldest` has the oldest keys at `revision`.
    pub fn new(oldest: &RangeResponse, revision: Revision) -> Order {
        let mut order = Order {
            is_whole: !oldest.more,
            revision,
            ..Order::default()
        };
        oldest.kvs.iter().for_each(|record| order.insert(record));
        order
    }

    /// The last revision whose changes are included.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether [`Order::oldest`] is right. If not, the range must be read again.
    pub fn is_known(&self) -> bool {
        self.is_whole || !self.places.is_empty()
    }

    pub fn oldest(&self) -> Option<&Place> {
        self.places.first()
    }

    /// Applies the next event. The order is right again after the last event of a revision.
    pub fn apply(&mut self, Event { kind, kv, .. }: &Event) {
        self.revision = self.revision.max(kv.mod_revision);
        match kind {
            EventKind::Put if kv.create_revision == kv.mod_revision => {
                // The keys of one revision come in any order, so they are taken or left out together.
                let is_with_last = self
                    .places
                    .last()
                    .is_some_and(|last| last.create_revision == kv.create_revision);
                self.is_whole &= is_with_last || self.places.len() < PLACES_MAX;
                if self.is_whole {
                    self.insert(kv);
                }
            }
            EventKind::Put => {}
            EventKind::Delete => {
                if let Some((key, create_revision)) = self.create_revisions.remove_entry(&kv.key) {
                    self.places.remove(&Place { create_revision, key });
                }
            }
        }
    }

    fn insert(&mut self, record: &KeyValue) {
        let place = Place::of(record);
        self.create_revisions
            .insert(place.key.clone(), place.create_revision);
        self.places.insert(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, key: &str, create_revision: Revision, mod_revision: Revision) -> Event {
        let kv = KeyValue {
            key: key.to_owned().into(),
            create_revision,
            mod_revision,
            ..KeyValue::default()
        };
        Event {
            kind,
            kv,
            prev_kv: None,
        }
    }

    #[test]
    fn key_keeps_its_place_until_it_is_deleted() {
        use EventKind::{Delete, Put};
        let mut order = Order::new(&RangeResponse::default(), 1);
        for (event, oldest) in [
            (event(Put, "z", 2, 2), Some("z")),
            (event(Put, "a", 3, 3), Some("z")),
            (event(Put, "z", 2, 4), Some("z")),
            (event(Delete, "z", 0, 5), Some("a")),
            (event(Put, "z", 6, 6), Some("a")),
            (event(Delete, "z", 0, 7), Some("a")),
            (event(Delete, "a", 0, 8), None),
        ] {
            order.apply(&event);
            assert!(order.is_known());
            assert_eq!(
                order.oldest().map(|place| &place.key[..]),
                oldest.map(str::as_bytes)
            );
        }
    }

    #[test]
    fn long_queue_is_unknown_once_its_oldest_keys_are_deleted() {
        let mut order = Order::new(&RangeResponse::default(), 0);
        let kept = PLACES_MAX as Revision;
        for at in 1..=kept + 1 {
            order.apply(&event(EventKind::Put, &at.to_string(), at, at));
        }
        for at in 1..=kept {
            assert_eq!(order.oldest().map(|place| place.create_revision), Some(at));
            let revision = kept + 2 * at;
            order.apply(&event(EventKind::Delete, &at.to_string(), 0, revision));
            // It must not pass the key that was left out.
            order.apply(&event(
                EventKind::Put,
                &format!("late {at}"),
                revision + 1,
                revision + 1,
            ));
        }
        assert!(!order.is_known());
    }
}
