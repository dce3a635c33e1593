//! Where watchers stand in the sequence of revisions.
//!
//! Watchers that need the same revision next form a *cohort*, and that revision is its *position*. A cohort advances as
//! a whole, so a revision costs nothing for the watchers that it does not concern. The cohort at the *present*, the
//! revision after the hub's, is synced. Those before it lag, and those after it wait for their start revision.
//!
//! Cohorts that meet are merged. The smaller one moves, so a watcher moves only when its cohort at least doubles.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::Revision;

use super::index::{Index, Interest};
use super::{StreamId, WatcherId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct CohortId(u64);

#[derive(Debug, Default)]
struct Cohort {
    id: CohortId,
    members: BTreeSet<WatcherId>,
    index: Index,
    /// The streams whose progress requests wait for this cohort. Each has a member in it.
    asking: BTreeSet<StreamId>,
}

/// How a watcher reads history. Only watchers that read it in the same way can share a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    pub with_previous: bool,
    /// See [`super::Hub::leave_large_revisions`].
    pub leaves_large: bool,
}

impl Reading {
    pub const ALL: [Reading; 4] = [
        Reading {
            with_previous: false,
            leaves_large: false,
        },
        Reading {
            with_previous: false,
            leaves_large: true,
        },
        Reading {
            with_previous: true,
            leaves_large: false,
        },
        Reading {
            with_previous: true,
            leaves_large: true,
        },
    ];

    /// The number of the lane for watchers that read in this way.
    pub fn lane(self) -> usize {
        2 * usize::from(self.with_previous) + usize::from(self.leaves_large)
    }
}

/// The cohorts of one [`Reading`].
///
/// Invariants: no cohort is empty. `positions`, `lagging` and `lagging_watchers` agree with `cohorts`, so a cohort changes
/// its members and its position only between [`Lane::take`] and [`Lane::put`].
#[derive(Debug, Default)]
pub(super) struct Lane {
    present: Revision,
    cohorts: BTreeMap<Revision, Cohort>,
    last_cohort: CohortId,
    positions: BTreeMap<CohortId, Revision>,
    cohort_of: BTreeMap<WatcherId, CohortId>,
    /// How many watchers a stream has in a cohort; never 0.
    shares: BTreeMap<(StreamId, CohortId), usize>,
    /// The positions of the lagging cohorts, by their first members.
    lagging: BTreeMap<WatcherId, Revision>,
    lagging_watchers: usize,
    /// The streams whose progress requests have stopped waiting for a cohort.
    released: Vec<StreamId>,
}

impl Lane {
    pub fn new(present: Revision) -> Self {
        Lane {
            present,
            ..Lane::default()
        }
    }

    pub fn watchers(&self) -> usize {
        self.cohort_of.len()
    }

    pub fn lagging_watchers(&self) -> usize {
        self.lagging_watchers
    }

    /// The index of the cohort at `position`.
    pub fn index(&self, position: Revision) -> Option<&Index> {
        self.cohorts.get(&position).map(|cohort| &cohort.index)
    }

    /// The watchers of the cohort at `position`.
    pub fn members(&self, position: Revision) -> Vec<WatcherId> {
        let cohort = self.cohorts.get(&position);
        cohort.map_or_else(Vec::new, |cohort| cohort.members.iter().copied().collect())
    }

    /// The first watcher of the cohort at `position`, and the number of its watchers.
    pub fn first_and_size(&self, position: Revision) -> (WatcherId, usize) {
        let cohort = &self.cohorts[&position];
        (cohort.first_member(), cohort.members.len())
    }

    pub fn position_of(&self, id: WatcherId) -> Option<Revision> {
        self.cohort_of.get(&id).map(|cohort| self.positions[cohort])
    }

    /// The positions of a stream's watchers, each once, in no particular order.
    pub fn positions_of(&self, stream: StreamId) -> impl Iterator<Item = Revision> {
        let shares = self
            .shares
            .range((stream, CohortId(0))..=(stream, self.last_cohort));
        shares.map(move |((_, cohort), _)| self.positions[cohort])
    }

    /// The positions of the lagging cohorts in ascending order. `from` must not be after the present.
    pub fn lagging_from(&self, from: Revision) -> impl DoubleEndedIterator<Item = Revision> {
        self.cohorts
            .range(from..self.present)
            .map(|(position, _)| *position)
    }

    /// The position of a lagging watcher on the oldest stream that has one.
    pub fn lagging_on_oldest_stream(&self) -> Option<Revision> {
        self.lagging.values().next().copied()
    }

    pub fn join(&mut self, id: WatcherId, interest: &Interest, position: Revision) {
        let mut cohort = self.take(position).unwrap_or_else(|| {
            self.last_cohort.0 += 1;
            Cohort {
                id: self.last_cohort,
                ..Cohort::default()
            }
        });
        cohort.index.insert(interest, id);
        self.enroll(id, &mut cohort);
        self.put(position, cohort);
    }

    pub fn leave(&mut self, id: WatcherId, interest: &Interest) {
        let cohort_id = self.cohort_of.remove(&id).expect("the watcher is in this lane");
        let position = self.positions[&cohort_id];
        let mut cohort = self.take(position).expect("a cohort is at its position");
        cohort.index.remove(interest, id);
        cohort.members.remove(&id);

        let share = self
            .shares
            .get_mut(&(id.stream, cohort_id))
            .expect("each member is counted");
        *share -= 1;
        if *share == 0 {
            self.shares.remove(&(id.stream, cohort_id));
            self.released.extend(cohort.asking.take(&id.stream));
        }
        self.put(position, cohort);
    }

    /// Moves the cohort at `from`, if there is one. It has been given everything before `to`.
    pub fn advance(&mut self, from: Revision, to: Revision) {
        let Some(mut cohort) = self.take(from) else { return };
        if let Some(mut other) = self.take(to) {
            if other.members.len() > cohort.members.len() {
                std::mem::swap(&mut cohort, &mut other);
            }
            for id in other.members {
                self.shares.remove(&(id.stream, other.id));
                self.enroll(id, &mut cohort);
            }
            cohort.index.absorb(other.index);
            cohort.asking.extend(other.asking);
        }
        self.put(to, cohort);
    }

    /// Moves the present forward. The cohorts that it passes lag.
    pub fn set_present(&mut self, present: Revision) {
        let before = std::mem::replace(&mut self.present, present);
        for (position, cohort) in self.cohorts.range_mut(before..=present) {
            if *position == present {
                self.released.extend(std::mem::take(&mut cohort.asking));
            } else {
                self.lagging.insert(cohort.first_member(), *position);
                self.lagging_watchers += cohort.members.len();
            }
        }
    }

    /// Makes a progress request wait if a watcher of its stream is not synced, and says whether it does. The stream then
    /// comes back from [`Lane::pop_released`], so that waiting requests cost nothing per revision.
    pub fn hold_progress(&mut self, stream: StreamId) -> bool {
        let unsynced = self
            .positions_of(stream)
            .find(|position| *position != self.present);
        let Some(position) = unsynced else { return false };
        let cohort = self
            .cohorts
            .get_mut(&position)
            .expect("a cohort is at its position");
        cohort.asking.insert(stream);
        true
    }

    /// A stream whose progress request must be checked again.
    pub fn pop_released(&mut self) -> Option<StreamId> {
        self.released.pop()
    }

    fn enroll(&mut self, id: WatcherId, cohort: &mut Cohort) {
        cohort.members.insert(id);
        self.cohort_of.insert(id, cohort.id);
        *self.shares.entry((id.stream, cohort.id)).or_default() += 1;
    }

    fn take(&mut self, position: Revision) -> Option<Cohort> {
        let cohort = self.cohorts.remove(&position)?;
        self.positions.remove(&cohort.id);
        if position < self.present {
            self.lagging.remove(&cohort.first_member());
            self.lagging_watchers -= cohort.members.len();
        }
        Some(cohort)
    }

    fn put(&mut self, position: Revision, mut cohort: Cohort) {
        if cohort.members.is_empty() {
            return;
        }
        if position < self.present {
            self.lagging.insert(cohort.first_member(), position);
            self.lagging_watchers += cohort.members.len();
        }
        if position == self.present {
            self.released.extend(std::mem::take(&mut cohort.asking));
        }
        self.positions.insert(cohort.id, position);
        self.cohorts.insert(position, cohort);
    }
}

impl Cohort {
    fn first_member(&self) -> WatcherId {
        *self.members.first().expect("no cohort is empty")
    }
}
