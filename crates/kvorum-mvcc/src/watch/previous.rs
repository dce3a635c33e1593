//! The records that events have replaced. The hub reads them, and only for watchers that ask, so the applier waits for no disk.

use std::sync::Arc;

use kvorum_model::{Event, Revision};
use kvorum_store::Store;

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
        self.answer_progress();
    }

    /// Requests the previous records that the watchers of a revision want; `None` if one is missing, or they are too large.
    fn request(&mut self, revision: &RevisionEvents, previous: &Previous) -> Option<Additions> {
        let mut additions = Additions::default();
        for (sub, event) in (0..).zip(revision.events.iter()) {
            let mut is_wanted = false;
            if lacks_previous(event) {
                self.each_wanting_previous(event, |_| is_wanted = true);
            }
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

    /// Makes the watchers that miss a previous record read the revision from history.
    pub(super) fn note_incomplete(&mut self, revision: &RevisionEvents) {
        self.last_incomplete = revision.revision;
        if self.with_previous.is_empty() {
            return;
        }
        for event in revision.events.iter().filter(|event| lacks_previous(event)) {
            let mut missing = Vec::new();
            self.each_wanting_previous(event, |id| missing.push(id));
            for id in missing {
                let watcher = self.watcher(id);
                (watcher.is_synced, watcher.next) = (false, revision.revision);
                self.lagging.insert(id);
            }
        }
    }

    /// Visits the synced watchers that get this event with its previous record.
    fn each_wanting_previous(&mut self, event: &Event, mut visit: impl FnMut(WatcherId)) {
        self.index.each(&event.kv.key, &mut |id| {
            let watcher = &self.streams[&id.stream].watchers[&id.watch];
            let is_meant = watcher.is_synced && watcher.next <= event.kv.mod_revision;
            if is_meant && watcher.prev_kv && watcher.wants(event.kind) {
                visit(id);
            }
        });
    }
}
