//! When each revision was written, by the leader's wall clock.
//!
//! Entries carry cluster time, which stands still while no member runs. So a leader writes its wall clock into the log at the
//! start of its term, and whenever the two clocks drift apart. The difference turns the time of each later entry into a wall
//! time. Only people use these times: no lease and no compaction depends on them.
//!
//! ```text
//! m w            → the wall clock minus cluster time, in ms
//! m r | revision → the wall time of this revision, and of the following ones without a record
//! ```
//!
//! Invariants: marks ascend strictly in revision and in time. They are a function of the applied entries.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_model::Revision;
use kvorum_store::{StoreError, View};

use crate::layout::{META, corrupt};
use crate::records::{Fields, Write, id_key, prefixed};

const OFFSET_KEY: Bytes = Bytes::from_static(&[META, b'w']);
pub(crate) const MARK: u8 = b'r';
/// Revisions within one such interval share a mark, in ms.
const RESOLUTION_MS: u64 = 10;
/// Behind so many newer marks, one mark is kept for each interval of so many ms.
const COARSER: [(usize, u64); 3] = [(8 * UNIT, 1000), (40 * UNIT, 60_000), (56 * UNIT, 3_600_000)];
const MARKS_MAX: usize = 64 * UNIT;
const UNIT: usize = if cfg!(test) { 1 } else { 1024 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: Revision,
    time_ms: u64,
}

/// The marks, shared by the applier and the readers.
#[derive(Debug, Default)]
pub(crate) struct Times(Mutex<VecDeque<Mark>>);

impl Times {
    fn marks(&self) -> MutexGuard<'_, VecDeque<Mark>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time of a revision; `None` if it is older than all marks.
    pub fn of(&self, revision: Revision) -> Option<u64> {
        let marks = self.marks();
        let after = marks.partition_point(|mark| mark.revision <= revision);
        Some(marks[after.checked_sub(1)?].time_ms)
    }

    /// The time of the first of these revisions, and of each later one whose time differs.
    pub fn between(&self, revisions: RangeInclusive<Revision>) -> Vec<(Revision, u64)> {
        let (first, marks) = (*revisions.start(), self.marks());
        let after = marks.partition_point(|mark| mark.revision <= first);
        let times = marks
            .range(after.saturating_sub(1)..)
            .map(|mark| (mark.revision.max(first), mark.time_ms));
        times
            .take_while(|(revision, _)| revisions.contains(revision))
            .collect()
    }

    /// A copy of the times of these revisions, which later compactions leave alone.
    pub fn excerpt(&self, revisions: RangeInclusive<Revision>) -> Times {
        let times = self.between(revisions).into_iter();
        let marks = times.map(|(revision, time_ms)| Mark { revision, time_ms });
        Times(Mutex::new(marks.collect()))
    }

    /// The newest revision at a time, or `Revision::MAX` after the last mark; `None` if that is not known.
    pub fn revision_at(&self, time_ms: u64) -> Option<Revision> {
        let marks = self.marks();
        let after = marks.partition_point(|mark| mark.time_ms <= time_ms);
        let revision = marks.get(after).map_or(Revision::MAX, |mark| mark.revision - 1);
        // Before the first write of all, the store was empty.
        (after > 0 || revision == 1).then_some(revision)
    }

    /// The time of the oldest mark.
    pub fn first_ms(&self) -> Option<u64> {
        Some(self.marks().front()?.time_ms)
    }
}

/// The applier's side of the marks.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    pub times: Arc<Times>,
    /// `None` until a leader has written its wall clock.
    offset_ms: Option<i64>,
    /// The end of the interval of the last mark.
    due_ms: u64,
}

impl Timeline {
    pub fn load(view: &impl View) -> Result<Timeline, StoreError> {
        let mut marks: VecDeque<Mark> = VecDeque::new();
        for item in prefixed(view, &[META, MARK]) {
            let (key, record) = item?;
            let mark = Mark {
                revision: Revision::from_be_bytes(Fields(&key[2..]).array()?),
                time_ms: Fields(&record).u64()?,
            };
            if marks.back().is_some_and(|last| last.time_ms >= mark.time_ms) {
                return Err(corrupt("the times of revisions are out of order"));
            }
            marks.push_back(mark);
        }
        Ok(Timeline {
            offset_ms: offset_ms(view)?,
            due_ms: marks.back().map_or(0, |last| end_of_interval(last.time_ms)),
            times: Arc::new(Times(Mutex::new(marks))),
        })
    }

    /// The leader's wall clock showed `wall_ms` at cluster time `time_ms`. Marks after that time become one mark, because
    /// they came from a clock that was ahead.
    pub fn set_clock(&mut self, wall_ms: u64, time_ms: u64, writes: &mut Vec<Write>) {
        let offset_ms = wall_ms.wrapping_sub(time_ms) as i64;
        self.offset_ms = Some(offset_ms);
        writes.push((OFFSET_KEY, Some(offset_ms.to_le_bytes().to_vec().into())));
        let mut marks = self.times.marks();
        let later = marks.partition_point(|mark| mark.time_ms < wall_ms);
        if let Some(first) = marks.get_mut(later) {
            first.time_ms = wall_ms;
            writes.push(first.record());
            writes.extend(marks.drain(later + 1..).map(|mark| (mark.key(), None)));
            self.due_ms = end_of_interval(wall_ms);
        }
    }

    /// An entry of cluster time `time_ms` has made a revision.
    #[inline]
    pub fn note(&mut self, revision: Revision, time_ms: u64, compacted: Revision, writes: &mut Vec<Write>) {
        if let Some(offset_ms) = self.offset_ms {
            self.note_at(
                revision,
                time_ms.wrapping_add_signed(offset_ms),
                compacted,
                writes,
            );
        }
    }

    /// A revision was made at this wall time.
    #[inline]
    pub fn note_at(
        &mut self,
        revision: Revision,
        time_ms: u64,
        compacted: Revision,
        writes: &mut Vec<Write>,
    ) {
        if time_ms >= self.due_ms {
            self.add(Mark { revision, time_ms }, compacted, writes);
        }
    }

    /// Adds a mark and removes at most three, so that no entry pays for a whole compaction.
    fn add(&mut self, mark: Mark, compacted: Revision, writes: &mut Vec<Write>) {
        self.due_ms = end_of_interval(mark.time_ms);
        writes.push(mark.record());
        let mut marks = self.times.marks();
        marks.push_back(mark);
        let redundant = COARSER.iter().find_map(|(newer, interval_ms)| {
            let at = marks.len().checked_sub(newer + 1).filter(|at| *at > 0)?;
            (marks[at].time_ms / interval_ms == marks[at - 1].time_ms / interval_ms).then_some(at)
        });
        writes.extend(
            redundant
                .and_then(|at| marks.remove(at))
                .map(|mark| (mark.key(), None)),
        );
        for _ in 0..2 {
            if marks.len() > MARKS_MAX || marks.get(1).is_some_and(|next| next.revision <= compacted) {
                writes.extend(marks.pop_front().map(|mark| (mark.key(), None)));
            }
        }
    }
}

/// The wall clock minus cluster time; `None` until a leader has written its wall clock.
pub(crate) fn offset_ms(view: &impl View) -> Result<Option<i64>, StoreError> {
    let record = view.get(&OFFSET_KEY)?;
    record.map(|record| Fields(&record).i64()).transpose()
}

fn end_of_interval(time_ms: u64) -> u64 {
    (time_ms / RESOLUTION_MS * RESOLUTION_MS).saturating_add(RESOLUTION_MS)
}

impl Mark {
    fn key(&self) -> Bytes {
        id_key(MARK, self.revision as u64)
    }

    fn record(&self) -> Write {
        (self.key(), Some(self.time_ms.to_le_bytes().to_vec().into()))
    }
}
