//! The records that events have replaced. The hub reads them, and only for watchers that ask, so the applier waits for no disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use kvorum_model::{Event, Revision};
use kvorum_store::Store;

use super::index::Index;
use super::lane::Reading;
use super::{Hub, WatcherId};
use crate::events::{RevisionEvents, event_bytes, lacks_previous};
use crate::read::{ReadView, RequestedEvent};

/// A revision with more bytes of previous records stays incomplete. Its watchers read it from history, in parts.
const REVISION_BYTES_MAX: usize = 4 << 20;
/// Revisions wait for each other until this many bytes of previous records are requested.
const REQUESTED_BYTES: usize = 512 << 10;

type Request = dyn Fn(&Event, u32) -> Option<RequestedEvent> + Send + Sync;

/// The events of one revision that get a previous record, with their positions, and the bytes that this adds.
#[derive(Default)]
struct Additions {
    events: Vec<(u32, RequestedEvent)>,
    bytes: usize,
}

impl Additions {
    /// `None` if there is nothing to add, or a read fails.
    fn completed(self, revision: &RevisionEvents) -> Option<RevisionEvents> {
        let mut events = (!self.events.is_empty()).then(|| revision.events.to_vec())?;
        for (sub, event) in self.events {
            events[sub as usize] = event.read().ok()?;
        }
        Some(RevisionEvents {
            revision: revision.revision,
            events: events.into(),
        })
    }
}

/// Reads the previous records for the events of one batch. It keeps a view open, so publish or drop it soon.
#[derive(Clone)]
pub struct Previous {
    through: Revision,
    request: Arc<Request>,
}

impl std::fmt::Debug for Previous {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Previous").field(&self.through).finish()
    }
}

impl Previous {
    /// Take `view` right after the batch is applied. No compaction has removed a record that the batch has replaced then.
    pub fn of<S: Store>(view: ReadView<S>) -> Self {
        Previous {
            through: view.revision(),
            // After an error the watcher reads from history, which reports it.
            request: Arc::new(move |event, sub| view.request_previous(event, sub).ok().flatten()),
        }
    }
}

impl Hub {
    /// Like [`Hub::publish`], and first reads the previous records that watchers want. `previous` is in the order of its batches.
    /// May block.
    pub fn publish_with_previous(&mut self, revisions: &[RevisionEvents], previous: &[Previous]) {
        self.round += 1;
        let Some(last) = revisions.last() else { return };
        let (mut waiting, mut bytes) = (Vec::new(), 0);
        for revision in revisions {
            let at = previous.partition_point(|batch| batch.through < revision.revision);
            let additions = previous.get(at).and_then(|batch| self.request(revision, batch));
            let additions = additions.unwrap_or_default();
            bytes += additions.bytes;
            if bytes == 0 {
                self.publish_one(revision, last.revision);
                continue;
            }
            waiting.push((revision, additions));
            if bytes >= REQUESTED_BYTES || revision.revision == last.revision {
                for (revision, additions) in waiting.drain(..) {
                    let completed = additions.completed(revision);
                    self.publish_one(completed.as_ref().unwrap_or(revision), last.revision);
                }
                bytes = 0;
            }
        }
        self.answer_released();
    }

    /// Requests the previous records that the watchers of a revision want; `None` if one is missing, or they are too large.
    fn request(&self, revision: &RevisionEvents, previous: &Previous) -> Option<Additions> {
        let present = self.revision() + 1;
        let synced = Reading::ALL.map(|reading| self.wanting_previous(reading, present));
        let mut additions = Additions::default();
        for (sub, event) in (0..).zip(revision.events.iter()) {
            let is_wanted = lacks_previous(event)
                && synced
                    .iter()
                    .flatten()
                    .any(|index| index.wants(&event.kv.key, event.kind));
            if !is_wanted {
                continue;
            }
            let requested = (previous.request)(event, sub)?;
            additions.bytes += requested.bytes() - event_bytes(event);
            if additions.bytes > REVISION_BYTES_MAX {
                return None;
            }
            additions.events.push((sub, requested));
        }
        Some(additions)
    }

    /// The synced watchers that miss a previous record in a new revision. They must read it from history.
    pub(super) fn missing_previous(
        &self,
        reading: Reading,
        revision: &RevisionEvents,
    ) -> BTreeSet<WatcherId> {
        let mut missing = BTreeSet::new();
        if let Some(index) = self.wanting_previous(reading, revision.revision) {
            for event in revision.events.iter().filter(|event| lacks_previous(event)) {
                index.each(&event.kv.key, event.kind, |id| {
                    missing.insert(id);
                });
            }
        }
        missing
    }

    /// The index of the cohort at `position`, if its watchers want previous records.
    fn wanting_previous(&self, reading: Reading, position: Revision) -> Option<&Index> {
        self.lanes[reading.lane()]
            .index(position)
            .filter(|_| reading.with_previous)
    }
}
