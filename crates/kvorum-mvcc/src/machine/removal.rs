//! Removal of compacted history, in the background and in bounded steps.
//!
//! Compaction at N makes unreadable every version that a change at or before N followed, and every deletion up to N
//! (below N, until the cluster's feature level allows more). A change's history record names the change before it, so
//! one walk over the records up to N finds them all: nothing is searched, and a step may be repeated. Records before N go, too; those of N stay, as a watch may begin
//! there, and are walked again by the next compaction.
//!
//! From the feature level `HISTORY_EXPIRES` on, the store on disk drops versions and changes by itself, which costs far less than deleting
//! each. A step then only deletes the checkpoints of a site, and moves the mark.
//!
//! The mark is this member's own. It and the removed records are all of the store that replicas may differ in.

use std::ops::Bound;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvorum_model::{EventKind, Revision};
use kvorum_store::history::Horizon;
use kvorum_store::{Batch, Store, StoreError, View};

use super::StateMachine;
use crate::features::HISTORY_EXPIRES;
use crate::follow::Following;
use crate::layout::{data_key, history_key, read_change};
use crate::records::Fields;
use crate::site::backlog::Span;
use crate::site::chain::{checkpoint_key, checkpoints};
use crate::state::REMOVAL_KEY;

/// Most records of one step, whatever the rate limit allows.
pub(super) const STEP_RECORDS_MAX: u64 = 1000;

/// How far removal has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Removal {
    /// The last compaction that is done.
    removed: Revision,
    /// The first change that is not walked over under the compaction at `target`.
    next: Position,
    /// The compaction that is going on, or the last one.
    target: Revision,
    /// When the allowance was last paid out, on the caller's clock.
    paid_ms: Option<u64>,
    /// Set if the store drops the history by itself: the last compaction with which it is done.
    expired: Option<Revision>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    main: Revision,
    sub: u32,
}

/// What a step is to write, and where it leads.
struct Step {
    /// The number of versions that it removes.
    versions: u64,
    writes: Vec<(Bytes, Option<Bytes>)>,
    walked: usize,
    removed: Revision,
    next: Position,
    target: Revision,
}

impl Removal {
    pub fn load(view: &impl View) -> Result<Removal, StoreError> {
        let Some(record) = view.get(&REMOVAL_KEY)? else {
            return Ok(Removal::default());
        };
        let mut fields = Fields(&record);
        let removed = fields.u64()? as Revision;
        let next = Position {
            main: fields.u64()? as Revision,
            sub: fields.u32()?,
        };
        fields.end()?;
        Ok(Removal {
            removed,
            next,
            target: next.main,
            paid_ms: None,
            expired: None,
        })
    }

    /// Compactions up to this revision are done.
    pub fn removed(&self) -> Revision {
        self.expired
            .map_or(self.removed, |expired| expired.min(self.removed))
    }

    pub fn is_pending(&self, compacted: Revision) -> bool {
        self.removed < compacted
    }

    /// How many records may go now: what the rate gives for the time since the last call, at most a step.
    pub fn allowance(&mut self, now_ms: u64, per_second: u64) -> usize {
        let elapsed_ms = self.paid_ms.map_or(1000, |paid| now_ms.saturating_sub(paid));
        let records = (elapsed_ms.saturating_mul(per_second) / 1000).min(STEP_RECORDS_MAX);
        if records > 0 {
            self.paid_ms = Some(now_ms);
        }
        records as usize
    }

    /// Plans a step over at most `records_max` records. The caller writes it, then calls [`Removal::done`].
    fn step(
        &self,
        view: &impl View,
        compacted: Revision,
        deletions_forgotten: Revision,
        records_max: usize,
    ) -> Result<Option<Step>, StoreError> {
        if !self.is_pending(compacted) || records_max == 0 {
            return Ok(None);
        }
        // The changes of the last target itself are walked over again: now they may go, too.
        let from = if compacted == self.target {
            self.next
        } else {
            self.next.min(first_of(self.target))
        };
        let mut step = Step {
            writes: Vec::new(),
            walked: 0,
            versions: 0,
            removed: compacted,
            next: from,
            target: compacted,
        };
        if self.expired.is_none() {
            self.delete_history(view, deletions_forgotten, records_max, &mut step)?;
        } else {
            // Only the checkpoints limit the size of this step.
            let last = checkpoints(view, from.main).nth(records_max).transpose()?;
            step.next = first_of(last.map_or(compacted, |last| last.revision.min(compacted)));
            if step.next.main < compacted {
                step.removed = self.removed;
            }
        }
        for checkpoint in checkpoints(view, from.main) {
            match checkpoint?.revision {
                revision if revision <= step.next.main => step.writes.push((checkpoint_key(revision), None)),
                _ => break,
            }
        }
        // In the store the mark never passes the target's first change: a restart knows no target.
        let mark = step.next.min(first_of(compacted));
        let mut record = Vec::with_capacity(20);
        record.extend_from_slice(&step.removed.to_le_bytes());
        record.extend_from_slice(&mark.main.to_le_bytes());
        record.extend_from_slice(&mark.sub.to_le_bytes());
        step.writes.push((REMOVAL_KEY, Some(record.into())));
        Ok(Some(step))
    }

    /// Adds the deletions for at most `records_max` changes to a step, and moves it past them.
    fn delete_history(
        &self,
        view: &impl View,
        deletions_forgotten: Revision,
        records_max: usize,
        step: &mut Step,
    ) -> Result<(), StoreError> {
        let (from, compacted) = (step.next, step.target);
        let changes = view.range(
            Bound::Included(history_key(from.main, from.sub)),
            Bound::Excluded(history_key(compacted + 1, 0)),
        );
        for item in changes {
            let (key, record) = item?;
            let change = read_change(&key, &record)?;
            if step.walked >= records_max {
                step.removed = self.removed;
                break;
            }
            step.walked += 1;
            step.next = Position {
                main: change.main,
                sub: change.sub + 1,
            };
            if change.prev > 0 {
                step.writes.push((data_key(&change.key, change.prev), None));
                step.versions += 1;
            }
            if change.main < compacted {
                step.writes.push((key, None));
            }
            if change.kind == EventKind::Delete && change.main <= deletions_forgotten {
                step.writes.push((data_key(&change.key, change.main), None));
                step.versions += 1;
            }
        }
        Ok(())
    }

    /// The step is written; how many records it walked over.
    fn done(&mut self, step: Step) -> usize {
        (self.removed, self.next, self.target) = (step.removed, step.next, step.target);
        step.walked
    }
}

impl<S: Store> StateMachine<S> {
    /// Keeps for the standbys what a batch has compacted. The batch is written, and not published yet.
    #[cold]
    pub(super) fn extend_backlog(&self) -> Result<(), StoreError> {
        let before = self.shared.published();
        let core = &self.core;
        // A failover compacts too, but no changes lead across its jump of revisions.
        let reign = copied_reign(before.following.as_deref());
        let has_compacted = before.state.compacted != core.state.compacted;
        if has_compacted && reign.is_some() && reign == copied_reign(core.following.as_deref()) {
            let span = Span::new(
                self.store.view(),
                &core.timeline.times,
                before.state.compacted,
                core.state.compacted,
            )?;
            self.shared.backlog.push(span);
        }
        Ok(())
    }

    /// Takes one step of the removal, and shows it to readers. Returns how many records it walked over.
    pub(super) fn remove(&mut self, records_max: usize) -> Result<usize, StoreError> {
        let compacted = self.core.state.compacted;
        let removed_before = self.shared.published().removed;
        let mut walked = 0;
        let forgotten = self.core.deletions_forgotten();
        if let Some(mut step) = self
            .removal
            .step(&self.core.view, compacted, forgotten, records_max)?
        {
            self.store.write(Batch {
                writes: std::mem::take(&mut step.writes),
                mark: self.core.state.index,
            })?;
            self.core.tally.versions_removed += step.versions;
            walked = self.removal.done(step);
            if self.removal.expired.is_none() && !self.removal.is_pending(compacted) {
                self.store.reclaim()?;
            }
        } else if self.removal.removed() == removed_before {
            return Ok(0);
        }
        self.core.tally.removal_steps += 1;
        self.core.tally.has_removed_all = self.removal.removed() > removed_before;
        self.publish();
        Ok(walked)
    }

    /// Tells the store which history it may drop by itself, and learns how far it has come.
    pub(super) fn report_horizon(&mut self) {
        self.store.allow_level(self.core.cluster.feature_level);
        if !self.core.cluster.has(HISTORY_EXPIRES) {
            return;
        }
        let horizon = Horizon {
            compacted: self.core.state.compacted as u64,
            revision: self.core.state.revision as u64,
        };
        let is_awaited = self.shared.is_removal_awaited.swap(false, Ordering::AcqRel);
        if let Some(expired) = self.store.expire(horizon, is_awaited) {
            // A store that has just been opened does not know the compactions that it had finished before.
            let known = self.removal.expired.unwrap_or(self.removal.removed);
            self.removal.expired = Some(known.max(expired.compacted as Revision));
            self.core.tally.versions_removed += expired.versions;
        }
    }
}

/// The reign of a site from which other sites may be copying.
fn copied_reign(following: Option<&Following>) -> Option<u64> {
    let site = following?.site.as_ref()?;
    (site.role.is_source() && !site.others.is_empty()).then(|| site.lineage.head())
}

fn first_of(main: Revision) -> Position {
    Position { main, sub: 0 }
}
