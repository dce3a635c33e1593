//! Lets a lagging watcher of a few keys leave its cohort, and read the versions of those keys instead of the whole history.
//!
//! Nobody knows in advance how many versions a range has. So an attempt may cost at most the watcher's share of the cohort's
//! scan. After each failure the watcher tries fewer revisions at a time, until only the scan is left.

use kvorum_model::{Event, Revision};
use kvorum_store::{Store, StoreError, work};

use super::catch_up::Turn;
use super::stream::Delivery;
use super::{Hub, WatcherId};
use crate::events::event_bytes;
use crate::read::ReadView;

/// A new watcher reads at most so many revisions at a time. A search visits each run of the store that has some of them.
pub(super) const SPAN_MAX: Revision = 1 << 18;
const SPAN_DIVISOR: Revision = 4;
/// Opening a range costs about as much as walking over so many records.
const SEARCH_RECORDS: u64 = if cfg!(test) { 1 } else { 128 };
/// Walking over a version costs about as much as reading so many changes.
const CHANGES_PER_RECORD: u64 = if cfg!(test) { 1 } else { 2 };

impl Hub {
    /// Makes one attempt for the first watcher of the turn's cohort. Returns false if the cohort should scan the history.
    pub(super) fn read_by_key<S: Store>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<S>,
    ) -> Result<bool, StoreError> {
        let (id, cohort_size) = self.lanes[turn.reading.lane()].first_and_size(turn.position);
        let stream = &self.streams[&id.stream];
        let watcher = &stream.watchers[&id.watch];
        let last = self.revision().min(turn.position + watcher.key_span - 1);
        if last < turn.position || last > view.revision() || turn.position <= view.compacted() {
            return Ok(false);
        }
        let changes = view.estimate_changes(turn.position..=last)?;
        let share_records = changes / (CHANGES_PER_RECORD * cohort_size as u64);
        if share_records < SEARCH_RECORDS {
            return Ok(false);
        }
        turn.spend(SEARCH_RECORDS as usize, 0);
        if !stream.admits(id.watch, self.options.stream_bytes_max) {
            // What it read now would be dropped.
            self.move_alone(id, turn.position, true);
            return Ok(true);
        }

        // A revision that is too large for a queue exceeds these limits, and so is left to the scan.
        let limits = (
            share_records.min(turn.budget.changes as u64),
            turn.budget.bytes.min(self.revision_bytes_max),
        );
        let walked_before = work::walked();
        let range = &watcher.interest.range;
        let events = view.events_by_key(range, turn.position..=last, limits, watcher.filter())?;
        let bytes = events.iter().flatten().map(event_bytes).sum();
        turn.spend((work::walked() - walked_before) as usize, bytes);

        match events {
            Some(events) => {
                let refused = self.give_alone(id, &events);
                self.move_alone(id, refused.unwrap_or(last + 1), refused.is_some());
            }
            None => self.set_key_span(id, (last + 1 - turn.position) / SPAN_DIVISOR),
        }
        Ok(true)
    }

    /// Queues whole revisions for one watcher. Returns the first revision that finds no room.
    fn give_alone(&mut self, id: WatcherId, events: &[Event]) -> Option<Revision> {
        let (header, bytes_max) = (self.revision(), self.options.stream_bytes_max);
        let stream = self
            .streams
            .get_mut(&id.stream)
            .expect("a known watcher's stream is there");
        for revision in events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision) {
            let delivery = Delivery::of(revision, header, self.round);
            self.room.copies_bytes = 0;
            for event in revision {
                if !stream.give(id.watch, event, delivery, bytes_max, &mut self.room) {
                    return Some(event.kv.mod_revision);
                }
            }
            self.ready.insert(id.stream);
        }
        None
    }

    fn set_key_span(&mut self, id: WatcherId, span: Revision) {
        let stream = self.streams.get_mut(&id.stream);
        let watcher = stream.and_then(|stream| stream.watchers.get_mut(&id.watch));
        watcher.expect("a cohort's watcher is there").key_span = span;
    }
}
