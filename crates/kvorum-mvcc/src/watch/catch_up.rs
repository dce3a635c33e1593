//! Reads for lagging cohorts: from the ring of recent events if it has what they need, else from history.
//! A watcher of a few keys takes a shortcut ([`super::by_key`]).

use std::collections::BTreeSet;

use kvorum_model::{Event, Revision};
use kvorum_store::Store;

use super::lane::Reading;
use super::{CatchUpBudget, Hub, WatcherId};
use crate::events::event_bytes;
use crate::read::{ReadError, ReadView, Reader, Wanted};

/// The number of changes that a seek in the store takes from the budget.
const SEEK_CHANGES: usize = 16;

/// One cohort's turn to read.
pub(super) struct Turn {
    pub reading: Reading,
    pub position: Revision,
    pub budget: CatchUpBudget,
    remaining: CatchUpBudget,
}

impl Turn {
    pub fn spend(&mut self, changes: usize, bytes: usize) {
        self.remaining.changes = self.remaining.changes.saturating_sub(changes);
        self.remaining.bytes = self.remaining.bytes.saturating_sub(bytes);
    }

    fn is_over(&self) -> bool {
        self.remaining.changes == 0 || self.remaining.bytes == 0
    }
}

impl Hub {
    /// Serves watchers that lag and whose streams have room, within the budget: from the ring, else from history,
    /// which must be that of the state machine whose revisions were published. True: more can be done at once.
    pub fn catch_up<S: Store>(
        &mut self,
        reader: &Reader<S>,
        budget: CatchUpBudget,
    ) -> Result<bool, ReadError> {
        if !self.can_catch_up() {
            return Ok(false);
        }
        let view = reader.view();

        // A new watcher may not start below the compaction, even if the ring still holds the events.
        for (id, start) in std::mem::take(&mut self.unchecked_starts) {
            if start < view.compacted() {
                self.cancel_compacted(id, view.compacted());
            }
        }
        self.answer_released();

        let newest = self.revision();
        for reading in Reading::ALL {
            let lane = reading.lane();
            let Some(position) = self.schedules[lane].begin_turn(&self.lanes[lane], newest) else {
                continue;
            };
            let mut turn = Turn {
                reading,
                position,
                budget,
                remaining: budget,
            };
            self.take_turn(&mut turn, &view)?;
            // If only single watchers have moved, newcomers at this position must not hold up the sweep.
            self.schedules[lane].end_turn(turn.position.max(position + 1));
            self.answer_released();
        }
        Ok(self.can_catch_up())
    }

    /// Whether watchers lag that do not wait for room on their streams: call [`Hub::catch_up`].
    pub fn can_catch_up(&self) -> bool {
        self.lanes.iter().any(|lane| lane.lagging_watchers() > 0)
    }

    /// Advances a cohort or some of its watchers, or cancels it if its history is gone.
    fn take_turn<S: Store>(&mut self, turn: &mut Turn, view: &ReadView<S>) -> Result<(), ReadError> {
        let lane = turn.reading.lane();
        self.round += 1;
        while turn.position <= self.revision() && self.lanes[lane].index(turn.position).is_some() {
            let lacks_previous = turn.reading.with_previous && turn.position <= self.last_incomplete;
            if turn.position >= self.ring.first() && !lacks_previous {
                self.read_ring(turn, view.compacted());
            } else if turn.position >= view.compacted() {
                if !self.read_by_key(turn, view)? {
                    self.read_history(turn, view)?;
                }
            } else {
                for id in self.lanes[lane].members(turn.position) {
                    self.cancel_compacted(id, view.compacted());
                }
                turn.position += 1;
                turn.spend(1, 0);
            }
            if turn.is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Delivers one revision from the ring.
    fn read_ring(&mut self, turn: &mut Turn, compacted: Revision) {
        let found = self.ring.get(turn.position).expect("the ring has no gaps");
        let mut events = found.events.clone();
        // History has lost these previous records, and an event must not depend on where it comes from.
        if turn.position <= compacted {
            events = events.iter().map(without_previous).collect();
        }
        turn.spend(events.len(), 0);
        self.deliver_next(turn, &events);
    }

    /// Delivers one page of history. It ends at the next cohort at the latest, so that both continue as one.
    fn read_history<S: Store>(&mut self, turn: &mut Turn, view: &ReadView<S>) -> Result<(), ReadError> {
        let lane = &self.lanes[turn.reading.lane()];
        let index = lane.index(turn.position).expect("the turn has a cohort");
        // Readers may see revisions that are not published here yet: those come by `publish`.
        let next_cohort = lane.lagging_from(turn.position + 1).next();
        let last = next_cohort.map_or(self.revision(), |position| position - 1);

        let wanted = if turn.reading.with_previous {
            Wanted::WithPrevious
        } else {
            Wanted::Yes
        };
        let revision_bytes_max = if turn.reading.leaves_large {
            self.revision_bytes_max
        } else {
            usize::MAX
        };
        let limits = (turn.remaining.changes, turn.remaining.bytes);
        let mut changes = SEEK_CHANGES;
        let (page, large) = view.history_until_large(
            turn.position..=last,
            limits,
            revision_bytes_max,
            |key, kind, _| {
                changes += 1;
                if index.wants(key, kind) {
                    wanted
                } else {
                    Wanted::No
                }
            },
        )?;
        turn.spend(changes, page.events.iter().map(event_bytes).sum());

        for events in page
            .events
            .chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision)
        {
            self.skip_to(turn, events[0].kv.mod_revision);
            self.deliver_next(turn, events);
        }
        self.skip_to(turn, large.unwrap_or(page.through + 1));

        if large.is_some() {
            self.deliver_large(view, turn.reading, turn.position)?;
            turn.position += 1;
            // Further events of this round would join a message that stands before the large revision.
            turn.remaining.changes = 0;
        }
        Ok(())
    }

    /// Passes over revisions that concern no watcher of the cohort.
    fn skip_to(&mut self, turn: &mut Turn, position: Revision) {
        if position > turn.position {
            self.lanes[turn.reading.lane()].advance(turn.position, position);
            turn.position = position;
        }
    }

    fn deliver_next(&mut self, turn: &mut Turn, events: &[Event]) {
        self.room.copies_bytes = 0;
        self.deliver(
            turn.reading,
            turn.position,
            events,
            self.revision(),
            BTreeSet::new(),
        );
        turn.position += 1;
    }

    fn cancel_compacted(&mut self, id: WatcherId, compacted: Revision) {
        self.remove(id);
        let stream = self
            .streams
            .get_mut(&id.stream)
            .expect("a known watcher's stream is there");
        stream.cancel_compacted(id.watch, compacted);
        self.ready.insert(id.stream);
        self.answer_progress(id.stream);
    }
}

fn without_previous(event: &Event) -> Event {
    Event {
        prev_kv: None,
        ..event.clone()
    }
}
