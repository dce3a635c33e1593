//! The worker that keeps the tables few and free of garbage.
//!
//! It works in *steps*. Each step is small, reserves its space first, and ends with a commit ([`job`]). [`plan`] chooses its tables:
//!
//! - **Expiry** deletes the segments and the tables of changes that a compaction has passed. It reads nothing.
//! - **A sweep** copies a table without the entries that a [`survey`] has found dead. [`schedule`] says when to survey.
//! - **A retirement** turns a table of replaced versions into a segment, so that history is written only once.
//! - **A merge** moves a full tier of runs ([`tiers`]) into one run, a narrow range of keys at a time.
//!
//! Long work never holds up the newest runs: their merges run between its pieces.

mod job;
mod plan;
mod reclaim;
mod runs;
pub(super) mod schedule;
mod survey;
pub(super) mod tiers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::job::Job;
use self::runs::Merge;
use super::control::{Control, Worker, retry_after};
use super::fault::{Fault, caught};
use super::host::Bug;
use super::space::Pressure;
use super::{Shared, lock};

/// The pause after a full disk doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(32);
/// While the debt is pressing, merges get so many steps for each step against garbage.
const PRESSING_STEPS: usize = 8;

/// The numbers of the last durable notice, and of the last awaited one.
type Notices = [u64; 2];

fn notices(control: &Control) -> Notices {
    [control.schedule.durable.number, control.schedule.awaited]
}

pub(super) struct Merger {
    shared: Arc<Shared>,
    /// When the next round is due even without news.
    resume_at: Option<Instant>,
    /// Set if the last round found no space: the notices with which it began.
    failed_with: Option<Notices>,
    backoff: Duration,
    merges: Vec<Merge>,
    /// The compaction up to which changes were counted as suspects.
    counted: u64,
    surveyed_at: Instant,
    /// The entries that the last survey kept only because they hide dead ones.
    hiding_entries: u64,
}

impl Worker for Merger {
    fn due_in(&self, control: &Control, now: Instant) -> Duration {
        let has_news = match self.failed_with {
            // A compaction may free space, so it ends the pause. A flush does not.
            Some(known) => notices(control) != known || control.rewrite_ended < control.rewrite_wanted,
            None => control.merge,
        };
        if has_news {
            return Duration::ZERO;
        }
        self.resume_at
            .map_or(Duration::MAX, |at| at.saturating_duration_since(now))
    }

    fn turn(&mut self) {
        // The state is noted before the round, so that all that arrives during the round counts as news.
        let known = {
            let mut control = lock(&self.shared.control);
            (control.merge, control.is_merge_idle) = (false, false);
            notices(&control)
        };
        let result = caught("merging tables", || self.round());

        // Only a full disk lengthens the pause. The end of a view wakes nobody, so held files are polled.
        let backoff = std::mem::replace(&mut self.backoff, retry_after());
        self.failed_with = None;
        let pause = match &result {
            Ok(true) => Duration::ZERO,
            Ok(false) => self.time_to_survey(),
            Err(Fault::Held) => retry_after(),
            Err(Fault::NoSpace(why)) => {
                self.shared.note_failed_merge(why, backoff);
                self.failed_with = Some(known);
                self.backoff = (2 * backoff).min(BACKOFF_MAX);
                backoff
            }
            Err(Fault::Stopped) => return,
            Err(fault) => return self.shared.latch(fault),
        };
        self.resume_at = self.shared.host.now().checked_add(pause);

        // A delayed applier goes on at once if the merges fail, because its delay cannot help them.
        self.shared.announce(|control| {
            control.is_merge_failing = result.is_err();
            control.is_merge_idle = result.is_ok() && !pause.is_zero() && !control.merge;
        });
    }
}

impl Merger {
    pub fn new(shared: Arc<Shared>) -> Merger {
        let now = shared.host.now();
        Merger {
            shared,
            resume_at: Some(now),
            failed_with: None,
            backoff: retry_after(),
            merges: Vec::new(),
            counted: 0,
            surveyed_at: now,
            hiding_entries: 0,
        }
    }

    /// Gives each kind of work one turn. Returns whether there was any.
    fn round(&mut self) -> Result<bool, Fault> {
        self.rewrite_if_wanted()?;
        self.shared.settle()?;
        let mut has_worked = false;
        let mut failure = None;
        // One kind of work may free the space that another one lacks.
        for work in [
            Self::sweep_if_due,
            Self::survey_if_due,
            Self::merge_if_due,
            Self::join_if_due,
            Self::reindex_if_due,
        ] {
            match work(self) {
                Ok(was_due) => has_worked |= was_due,
                Err(fault @ Fault::NoSpace(_)) => failure = Some(fault),
                Err(Fault::Held) => failure = failure.or(Some(Fault::Held)),
                Err(fault) => return Err(fault),
            }
        }
        failure.filter(|_| !has_worked).map_or(Ok(has_worked), Err)
    }

    fn sweep_if_due(&mut self) -> Result<bool, Fault> {
        let compacted = lock(&self.shared.control).schedule.durable.compacted();
        self.expire(compacted)?;
        self.sweep(self.shared.pressure())
    }

    fn survey_if_due(&mut self) -> Result<bool, Fault> {
        if !self.time_to_survey().is_zero() {
            return Ok(false);
        }
        // The garbage that is known goes first, unless there is no space for that.
        let is_awaited = lock(&self.shared.control).schedule.is_awaited();
        if !is_awaited && unless_full(self.sweep(self.shared.pressure()))? {
            return Ok(true);
        }
        self.find_garbage(is_awaited || self.shared.is_short())?;
        Ok(true)
    }

    fn merge_if_due(&mut self) -> Result<bool, Fault> {
        let has_merged = self.merge_from(0)?;
        for _ in 1..PRESSING_STEPS {
            if self.shared.debt().is_pressing() {
                self.merge_from(0)?;
            }
        }
        Ok(has_merged)
    }

    fn join_if_due(&mut self) -> Result<bool, Fault> {
        let job = plan::join(&self.shared.tables(), self.shared.table_bytes());
        self.step(&mut job.into_iter().collect())
    }

    fn reindex_if_due(&mut self) -> Result<bool, Fault> {
        if self.shared.host.has_bug(Bug::SmallBlocksForLongKeys) {
            return Ok(false);
        }
        let job = plan::reindex(&self.shared.tables());
        self.step(&mut job.into_iter().collect())
    }

    fn rewrite_if_wanted(&mut self) -> Result<(), Fault> {
        let control = lock(&self.shared.control);
        let wanted = control.rewrite_wanted;
        if control.rewrite_ended == wanted {
            return Ok(());
        }
        drop(control);
        let is_done = unless_full(self.rewrite().map(|()| true))?;
        self.shared.announce(|control| {
            control.rewrite_ended = wanted;
            if is_done {
                control.rewrite_done = wanted;
            }
        });
        Ok(())
    }

    /// Removes all garbage, and merges the present runs of each zone into one.
    fn rewrite(&mut self) -> Result<(), Fault> {
        self.shared.settle()?;
        let newest = self.shared.new_rank();
        // Each pass removes the entries that hid the garbage of the last. The longest such chain is a deleted name, above an
        // entry that has overwritten another one.
        for _ in 0..3 {
            self.find_garbage(true)?;
            let is_last = self.hiding_entries == 0;
            while self.sweep(Pressure::Short)? {
                self.serve_newer_runs(newest)?;
            }
            if is_last {
                break;
            }
        }
        self.merge_all(newest)
    }

    /// Runs as many of the first jobs as fit into one step. Returns false if there are none.
    fn step(&self, jobs: &mut VecDeque<Job>) -> Result<bool, Fault> {
        if jobs.is_empty() {
            return Ok(false);
        }
        let mut left = Some(self.shared.step_bytes());
        let fitting = jobs.iter().take_while(|job| {
            left = left.and_then(|left| left.checked_sub(job.bytes()));
            left.is_some()
        });
        let count = fitting.count().max(1);
        self.shared.run_step(jobs.drain(..count).collect())?;
        Ok(true)
    }
}

/// For work that can wait: a full disk counts as nothing done.
fn unless_full(result: Result<bool, Fault>) -> Result<bool, Fault> {
    match result {
        Err(Fault::NoSpace(_) | Fault::Held) => Ok(false),
        result => result,
    }
}
