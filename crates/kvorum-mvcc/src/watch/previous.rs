//! The records that events have replaced. The hub reads them, and only for watchers that ask, so the applier waits for no disk.

use std::sync::Arc;

use kvorum_model::{Event, KeyValue, Revision};

use super::{Hub, WatcherId};
use crate::events::{RevisionEvents, lacks_previous};
use crate::read::{ReadView, kv_bytes};
use crate::store::Store;

/// A revision with more bytes of previous records stays incomplete. Its watchers read it from history, in parts.
const REVISION_BYTES_MAX: usize = 4 << 20;

type Read = dyn Fn(Revision, u32, &[u8]) -> Option<KeyValue> + Send + Sync;

/// Reads the previous records for the events of one batch. It keeps a view open, so publish or drop it soon.
#[derive(Clone)]
pub struct Previous {
    through: Revision,
    read: Arc<Read>,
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
            read: Arc::new(move |revision, sub, key| view.replaced_by(revision, sub, key).ok().flatten()),
        }
    }
}

impl Hub {
    /// Like [`Hub::publish`], and first reads the previous records that watchers want. `previous` is in the order of its batches.
    /// May block.
    pub fn publish_with_previous(&mut self, revisions: &[RevisionEvents], previous: &[Previous]) {
        self.round += 1;
        let Some(last) = revisions.last() else { return };
        for revision in revisions {
            let at = previous.partition_point(|batch| batch.through < revision.revision);
            let completed = previous.get(at).and_then(|batch| self.completed(revision, batch));
            self.publish_one(completed.as_ref().unwrap_or(revision), last.revision);
        }
        self.answer_progress();
    }

    /// The revision with the previous records that its watchers want; `None` if there is nothing to add, or too much.
    fn completed(&mut self, revision: &RevisionEvents, previous: &Previous) -> Option<RevisionEvents> {
        let (mut completed, mut bytes) = (None::<Vec<_>>, 0);
        for (sub, event) in (0..).zip(revision.events.iter()) {
            let mut is_wanted = false;
            if lacks_previous(event) {
                self.each_wanting_previous(event, |_| is_wanted = true);
            }
            if !is_wanted {
                continue;
            }
            let record = (previous.read)(revision.revision, sub, &event.kv.key)?;
            bytes += kv_bytes(&record);
            if bytes > REVISION_BYTES_MAX {
                return None;
            }
            completed.get_or_insert_with(|| revision.events.to_vec())[sub as usize].prev_kv = Some(record);
        }
        Some(RevisionEvents {
            revision: revision.revision,
            events: completed?.into(),
        })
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
