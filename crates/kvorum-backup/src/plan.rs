//! The way to a moment: a base, the changes behind it, and where to stop.

use std::sync::Arc;

use crate::names::{Base, Changes, Point, time_text};
use crate::{Catalog, Error, Span};

/// A wall clock that differs by more than this from what cluster time suggests has jumped, in ms.
const JUMP_MS: u64 = 1000;

/// Where a replay stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// After this entry.
    Index(u64),
    /// After the entry that makes this revision.
    Revision(i64),
    /// Before the first entry behind `after` that was written later than `wall_ms`.
    Time {
        /// The index of an entry that was written by then.
        after: u64,
        /// In Unix ms.
        wall_ms: u64,
    },
}

/// How to restore one moment.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Where to stop.
    pub stop: Stop,
    /// What the user should know, one line each.
    pub notes: Vec<String>,
    pub(crate) base: Base,
    pub(crate) parts: u64,
    /// The bases before it in its span, oldest first.
    earlier: Vec<(Base, u64)>,
    /// Those of the whole span.
    pub(crate) changes: Arc<Vec<Changes>>,
    pub(crate) changes_bytes: Arc<Vec<u64>>,
}

impl Plan {
    /// The state of its base.
    pub fn start(&self) -> Point {
        self.base.point
    }

    /// The way to the same moment from the base before, for when this one is damaged.
    pub fn detour(mut self) -> Option<Plan> {
        (self.base, self.parts) = self.earlier.pop()?;
        Some(self)
    }
}

impl Span {
    /// From the newest base that is not `too_late`, or else from the first.
    fn plan(&self, stop: Stop, too_late: impl Fn(&Point) -> bool) -> Plan {
        let found = self.bases.iter().rposition(|(base, _)| !too_late(&base.point));
        let (earlier, later) = self.bases.split_at(found.unwrap_or(0));
        let (base, parts) = later[0];
        Plan {
            stop,
            notes: Vec::new(),
            base,
            parts,
            earlier: earlier.to_vec(),
            changes: self.changes.clone(),
            changes_bytes: self.changes_bytes.clone(),
        }
    }

    /// One plan for each base, up to the point after the next one. Together they read every object of the span.
    pub fn plans(&self) -> Vec<Plan> {
        let ends = self
            .bases()
            .skip(1)
            .map(|next| next.index)
            .chain([self.last().index]);
        let plan = |(base, end): (Point, u64)| {
            let stop = self.points.iter().find(|point| point.index > end);
            self.plan(Stop::Index(stop.map_or(end, |stop| stop.index)), |point| {
                point.index > base.index
            })
        };
        self.bases().zip(ends).map(plan).collect()
    }
}

impl Catalog {
    /// The plan for the newest moment.
    ///
    /// # Errors
    /// There is no complete base, or objects have been lost.
    pub fn plan_newest(&self) -> Result<Plan, Error> {
        let span = self
            .spans()
            .last()
            .ok_or_else(|| self.refusal("there is nothing to restore"))?;
        let (last, mut plan) = (span.last(), span.plan(Stop::Index(span.last().index), |_| false));
        let Some(newest) = self.newest().filter(|newest| newest.index > last.index) else {
            return Ok(plan);
        };
        // The head may be older than the last changes, so a hole can lie beyond it.
        if self.head.as_ref().is_some_and(|head| {
            head.is_whole() && (head.point.index > last.index || self.hole_after().is_some())
        }) {
            return Err(Error::Refused(format!(
                "the backup went up to {newest}, but an object after {last} is missing; restore that point in time with --at {}",
                last.revision
            )));
        }
        plan.notes.push(format!(
            "the cluster went on to {newest}, but the changes after {last} cannot be restored"
        ));
        Ok(plan)
    }

    /// The plan for the state right after a revision was written.
    ///
    /// # Errors
    /// It is not kept.
    pub fn plan_revision(&self, revision: i64) -> Result<Plan, Error> {
        let has_it = |span: &&Span| (span.first().revision..=span.last().revision).contains(&revision);
        let span = self.spans().iter().find(has_it);
        let span = span.ok_or_else(|| self.refusal(&format!("revision {revision} is not kept")))?;
        // A base at this very revision may have later entries that made no revision. It serves only if there is no earlier one.
        let first = span.first();
        let mut plan = span.plan(Stop::Revision(revision), |base| {
            base.revision >= revision && base.index > first.index
        });
        if first.revision == revision {
            plan.notes.push(format!(
                "nothing is kept right before the full backup at {first}, so users, roles and leases are those of that full backup; they may \
                 have changed after the revision was written"
            ));
        }
        Ok(plan)
    }

    /// The plans from the later bases at the revision of `plan`, oldest first, for when its way is damaged. They give the same
    /// keys, but perhaps later users and leases. A moment that is not a revision has none.
    pub fn substitutes(&self, plan: &Plan) -> Vec<Plan> {
        let mut plans = Vec::new();
        for span in self.spans() {
            for &(base, parts) in &span.bases {
                if plan.stop == Stop::Revision(base.point.revision) && base.point.index > plan.start().index {
                    plans.push(Plan {
                        base,
                        parts,
                        earlier: Vec::new(),
                        ..span.plan(plan.stop, |_| false)
                    });
                }
            }
        }
        plans
    }

    /// The plan for a time in Unix ms, by the leader's clock.
    ///
    /// # Errors
    /// It is not kept, or the clock has shown it more than once.
    pub fn plan_time(&self, wall_ms: u64) -> Result<Plan, Error> {
        // The points after which the clock passes the time, and whether it runs through it. Otherwise it jumps, or no member runs.
        let mut passes: Vec<(&Span, Point, bool)> = Vec::new();
        let mut has_jumped = false;
        for span in self.spans() {
            for pair in span
                .points
                .windows(2)
                .filter(|pair| pair.iter().all(|point| point.wall_ms > 0))
            {
                let (before, after) = (pair[0], pair[1]);
                has_jumped |= after.wall_ms.saturating_add(JUMP_MS) < before.wall_ms;
                if (before.wall_ms..after.wall_ms).contains(&wall_ms) {
                    let passed_ms = after.cluster_ms.saturating_sub(before.cluster_ms);
                    passes.push((
                        span,
                        before,
                        wall_ms - before.wall_ms <= passed_ms.saturating_add(JUMP_MS),
                    ));
                }
            }
            passes.extend((span.last().wall_ms == wall_ms).then(|| (span, span.last(), true)));
        }
        if passes.iter().any(|(.., runs)| *runs) {
            passes.retain(|(.., runs)| *runs);
        }
        let time = time_text(wall_ms);
        let (span, before) = match passes[..] {
            [] => {
                return self
                    .plan_quiet_time(wall_ms)
                    .ok_or_else(|| self.refusal(&format!("{time} is not kept")));
            }
            [(span, before, _)] => (span, before),
            [(_, first, _), .., (_, last, _)] => {
                return Err(Error::Refused(format!(
                    "the leader's clock went back and showed {time} more than once, after revision {} and after revision {}; \
                     give a revision",
                    first.revision, last.revision
                )));
            }
        };
        let after = before.index;
        let mut plan = span.plan(Stop::Time { after, wall_ms }, |base| base.index > after);
        if has_jumped {
            plan.notes.push(
                "the leader's clock has jumped back, so times may be wrong; check the revision".to_owned(),
            );
        }
        Ok(plan)
    }

    /// An idle writer stores its head rarely, so the newest moment also stands for the time up to the next head.
    fn plan_quiet_time(&self, wall_ms: u64) -> Option<Plan> {
        let last = self.spans().last()?.last();
        let is_quiet = wall_ms.checked_sub(last.wall_ms)? <= self.head.as_ref()?.ledger.quiet_ms;
        let mut plan = self
            .plan_newest()
            .ok()
            .filter(|plan| is_quiet && plan.notes.is_empty())?;
        plan.notes.push(format!(
            "nothing was stored after {last}: the cluster was idle, or its backup had stopped"
        ));
        Some(plan)
    }

    fn refusal(&self, what: &str) -> Error {
        let spans: Vec<String> = self.spans().iter().map(Span::to_string).collect();
        Error::Refused(match spans.is_empty() {
            true => format!(
                "{what}: the location has no complete full backup; its upload has not ended, or a part is missing"
            ),
            false => format!("{what}; the backup has {}", spans.join(", and ")),
        })
    }
}
