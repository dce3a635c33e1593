//! Revisions with more events than a stream should hold, such as the deletion of a large prefix. The hub only finds out whom they
//! concern. Each stream then reads its events from history while it sends them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use kvorum_model::{Error, Event, Revision};
use kvorum_store::Store;

use super::lane::Reading;
use super::{Hub, StreamId, WatcherId};
use crate::read::{ReadError, ReadView, Wanted};

type Read = dyn Fn(RangeInclusive<u32>, usize) -> Result<(Vec<Event>, u32), ReadError> + Send + Sync;

/// The events of one revision for one watcher. There is at least one. It keeps no view open; a clone reads them again.
#[derive(Clone)]
pub struct LargeRevision {
    /// The numbers of the changes that are not read yet. The last one is wanted.
    rest: RangeInclusive<u32>,
    read: Arc<Read>,
    /// The number of all its events.
    pub events: usize,
    /// The size of their keys together.
    pub key_bytes: usize,
}

/// Where the events of one watcher are among the changes of a revision.
struct Span {
    first: u32,
    last: u32,
    events: usize,
    key_bytes: usize,
}

impl std::fmt::Debug for LargeRevision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LargeRevision").field(&self.rest).finish()
    }
}

impl LargeRevision {
    /// Whether all events are read.
    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next events, until they take `bytes_max`. May block.
    ///
    /// # Errors
    /// The store fails, or a compaction has reached the revision meanwhile.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<Event>, ReadError> {
        let (events, next) = (self.read)(self.rest.clone(), bytes_max)?;
        self.rest = next..=*self.rest.end();
        Ok(events)
    }
}

impl Hub {
    /// Leaves the revisions from history whose events take more than `bytes_max` to this stream; the limit is the same for all
    /// such streams. The stream gets a [`super::WatchOutput::Events`] without events for each, which stands for the next item of
    /// [`Hub::take_large`]. Its `fragment` says whether the watcher accepts fragments. Call this before the stream has watchers.
    pub fn leave_large_revisions(&mut self, id: StreamId, bytes_max: usize) {
        self.revision_bytes_max = bytes_max;
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.reads_large = true;
        }
    }

    /// The large revisions in the output that [`Hub::take`] has just returned, in order.
    pub fn take_large(&mut self, id: StreamId) -> Vec<LargeRevision> {
        let stream = self.streams.get_mut(&id);
        stream
            .map(|stream| std::mem::take(&mut stream.large))
            .unwrap_or_default()
    }

    /// Gives a large revision to the watchers that it concerns in the cohort at that revision, and advances the cohort.
    pub(super) fn deliver_large<S: Store>(
        &mut self,
        view: &ReadView<S>,
        reading: Reading,
        revision: Revision,
    ) -> Result<(), ReadError> {
        let (mut spans, mut sub) = (BTreeMap::<WatcherId, Span>::new(), 0);
        let Some(index) = self.lanes[reading.lane()].index(revision) else {
            return Ok(());
        };
        view.history(revision, 1, 0, |key, kind, _| {
            index.each(key, kind, |id| {
                let span = spans.entry(id).or_insert(Span {
                    first: sub,
                    last: sub,
                    events: 0,
                    key_bytes: 0,
                });
                span.last = sub;
                span.events += 1;
                span.key_bytes += key.len();
            });
            sub += 1;
            Wanted::No
        })?;

        // A compaction at the revision itself removes its previous records, and so changes its events.
        let compacted_max = (revision - 1).max(view.compacted());
        let header = self.revision();
        let mut left_behind = BTreeSet::new();
        for (id, span) in spans {
            let stream = self
                .streams
                .get_mut(&id.stream)
                .expect("a known watcher's stream is there");
            if !stream.admits(id.watch, self.options.stream_bytes_max) {
                left_behind.insert(id);
                continue;
            }
            let (reader, wanted) = (view.reader(), stream.watchers[&id.watch].filter());
            let read = move |subs, bytes_max| match reader.view() {
                view if view.compacted() > compacted_max => Err(Error::Compacted.into()),
                view => view.changes(revision, subs, bytes_max, &wanted),
            };
            let large = LargeRevision {
                rest: span.first..=span.last,
                read: Arc::new(read),
                events: span.events,
                key_bytes: span.key_bytes,
            };
            stream.give_large(id.watch, header, large);
            self.ready.insert(id.stream);
        }
        self.advance(reading, revision, left_behind);
        Ok(())
    }
}
