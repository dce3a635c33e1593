//! Which lagging cohort reads next. Three rules take turns, so each gets a third of the reads whatever the others do.

use kvorum_model::Revision;

use super::lane::Lane;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Rule {
    /// Sweeps through history like an elevator, and collects each cohort on its way. A watcher that arrives behind the
    /// sweep waits for the next one. So every watcher makes progress, and any number of them share one pass.
    #[default]
    Sweep,
    /// Serves the cohort that is closest to the present, so that a short way never waits for a whole sweep.
    Nearest,
    /// Serves the oldest stream. A watcher with many events drops out of the sweep whenever its stream is full, and
    /// newcomers would otherwise limit it to one queue of events per sweep.
    OldestStream,
}

/// The turns of one lane.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    rule: Rule,
    sweep_position: Revision,
    /// The hub's revision when the sweep began. The sweep ends there, even if writers are faster than it is.
    sweep_end: Revision,
}

impl Schedule {
    /// The position of the cohort whose turn it is, if any lags. `newest` is the hub's revision.
    pub fn begin_turn(&mut self, lane: &Lane, newest: Revision) -> Option<Revision> {
        match self.rule {
            Rule::Sweep => {
                let ahead = lane.lagging_from(self.sweep_position).next();
                if ahead.is_some_and(|position| position <= self.sweep_end) {
                    return ahead;
                }
                self.sweep_position = 0;
                self.sweep_end = newest;
                lane.lagging_from(0).next()
            }
            Rule::Nearest => lane.lagging_from(0).next_back(),
            Rule::OldestStream => lane.lagging_on_oldest_stream(),
        }
    }

    /// Ends the turn, in which the cohort has reached `position`.
    pub fn end_turn(&mut self, position: Revision) {
        if self.rule == Rule::Sweep {
            self.sweep_position = position;
        }
        self.rule = match self.rule {
            Rule::Sweep => Rule::Nearest,
            Rule::Nearest => Rule::OldestStream,
            Rule::OldestStream => Rule::Sweep,
        };
    }
}
