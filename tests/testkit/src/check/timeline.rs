//! The timeline: every change of the store, as one watcher of all keys received it. It gives the state at each revision.
//!
//! [`crate::check::replay`] derives the changes from the answers, so it needs a history of all writes, in a few simple forms.
//! The timeline also covers range deletes, reads inside writing transactions, and keys that the server writes for locks
//! and leases. The watcher is not trusted: each answer is compared with the timeline, so a wrong event contradicts the
//! answer of its write.
//!
//! | check | question |
//! |---|---|
//! | [`Timeline::new`] | is every revision there, and do create revisions and versions follow from the changes? |
//! | [`Timeline::check_calls`] | is each answer exact at the revision of its header, and has each change a writer? |
//! | [`Timeline::check_watcher`] | did another watcher receive exactly the changes of its range? |
//! | [`Timeline::check_holds`] | did each lock have one holder at a time, and did the holder keep its key? |

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

use crate::check::{Checker, Event, Failure, KeyRange, Kv, Received, Watcher};

mod calls;
mod holds;

pub use calls::{Call, Found, Read, Step};
pub use holds::Hold;

/// The revision of an empty store.
const FIRST: u64 = 1;

/// All changes of a store that was empty at revision 1.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    changes: BTreeMap<u64, Vec<Event>>,
    /// The versions of each key by revision. `None` is a deletion.
    keys: BTreeMap<Bytes, BTreeMap<u64, Option<Kv>>>,
}

fn violation(message: String) -> Failure {
    Failure::violation(Checker::Replay, message)
}

/// The record that a put at `revision` makes of `previous`.
fn after_put(previous: Option<&Kv>, key: &Bytes, value: &Bytes, revision: u64) -> Kv {
    Kv {
        key: key.clone(),
        value: value.clone(),
        create_revision: previous.map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: previous.map_or(1, |kv| kv.version + 1),
    }
}

impl Timeline {
    /// Builds the timeline from the events of all keys from revision 2 on.
    ///
    /// # Errors
    /// A violation if a revision is missing or out of order, or an event does not follow from the earlier ones.
    pub fn new(events: &[Event]) -> Result<Timeline, Failure> {
        let mut timeline = Timeline::default();
        for group in events.chunk_by(|one, other| one.revision() == other.revision()) {
            let (revision, before) = (group[0].revision(), timeline.revision());
            if revision != before + 1 {
                return Err(violation(format!(
                    "revision {revision} follows revision {before}"
                )));
            }
            for event in group {
                let versions = timeline.keys.entry(event.key().clone()).or_default();
                let previous = versions.values().next_back().and_then(Option::as_ref);
                let (follows, record) = match event {
                    Event::Put(kv) => (*kv == after_put(previous, &kv.key, &kv.value, revision), Some(kv)),
                    Event::Delete { .. } => (previous.is_some(), None),
                };
                if !follows || versions.contains_key(&revision) {
                    return Err(
                        violation(format!("{event:?} cannot follow {previous:?}")).on_key(event.key())
                    );
                }
                versions.insert(revision, record.cloned());
            }
            timeline.changes.insert(revision, group.to_vec());
        }
        Ok(timeline)
    }

    /// The last revision.
    pub fn revision(&self) -> u64 {
        self.changes
            .keys()
            .next_back()
            .map_or(FIRST, |revision| *revision)
    }

    /// The records of `range` at `revision`, in key order.
    pub fn state(&self, range: &KeyRange, revision: u64) -> Vec<Kv> {
        let from = (Bound::Included(&range.start), Bound::Unbounded);
        let keys = self.keys.range::<Bytes, _>(from);
        keys.take_while(|(key, _)| range.contains(key))
            .filter_map(|(_, versions)| versions.range(..=revision).next_back()?.1.clone())
            .collect()
    }

    /// The record of `range` with the lowest create revision at `revision`: the holder of a lock, or a leader.
    pub fn oldest(&self, range: &KeyRange, revision: u64) -> Option<Kv> {
        let records = self.state(range, revision).into_iter();
        records.min_by_key(|kv| kv.create_revision)
    }

    /// The changes of `range` in `revisions`.
    fn events(&self, range: &KeyRange, revisions: RangeInclusive<u64>) -> Vec<&Event> {
        let changes = revisions.filter_map(|revision| self.changes.get(&revision));
        changes
            .flatten()
            .filter(|event| range.contains(event.key()))
            .collect()
    }

    /// Checks that a watcher received the changes of its range in order, each once, with no revision split between two
    /// messages or sent after a progress mark that covers it.
    ///
    /// # Errors
    /// A violation that names the first wrong message.
    pub fn check_watcher(&self, watcher: &Watcher) -> Result<(), Failure> {
        let complete = watcher.complete_to.map(Received::Progress);
        let mut next = watcher.start_revision;
        for received in watcher.received.iter().chain(&complete) {
            let (events, last) = match received {
                Received::Events(events) => (&events[..], events.last().map_or(0, Event::revision)),
                Received::Progress(revision) => (&[][..], *revision),
            };
            let due = self.events(&watcher.range, next..=last.min(self.revision()));
            if last > self.revision() || !due.iter().copied().eq(events) {
                let id = watcher.id;
                let message =
                    format!("watcher {id} received {received:?}, but from revision {next} on {due:?} is due");
                return Err(Failure::violation(Checker::Watch, message));
            }
            next = next.max(last + 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
