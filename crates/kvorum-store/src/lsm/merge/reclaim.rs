//! The merge thread's work against garbage: expiry, surveys, sweeps and retirements.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::job::Job;
use super::survey::{Finding, Retirement, Survey};
use super::{Merger, plan, unless_full};
use crate::history::Horizon;
use crate::lsm::commit::Edit;
use crate::lsm::fault::Fault;
use crate::lsm::pace::Pacer;
use crate::lsm::space::Pressure;
use crate::lsm::tables::{Place, Placed, Stack, Zone};
use crate::lsm::{Shared, lock};

/// A survey lets newer runs be merged after so many keys.
const SURVEY_PIECE_KEYS: usize = if cfg!(test) { 64 } else { 16 << 10 };

impl Shared {
    /// Whether a new compaction counts as done once it is durable, because a survey would not be worth the wait.
    pub(in crate::lsm) fn is_done_without_survey(&self, compacted: u64) -> bool {
        let shape = lock(&self.structure).shape();
        let control = lock(&self.control);
        let schedule = &control.schedule;
        let (surveyed, suspects) = (schedule.surveyed.compacted(), schedule.suspects);
        let may_neglect =
            schedule.has_baseline() && !schedule.is_surveying && self.pressure() == Pressure::None;
        drop(control);
        plan::is_minor_compaction(&shape.tables, surveyed, compacted)
            || may_neglect && plan::is_negligible_compaction(&shape, surveyed, compacted, suspects)
    }
}

impl Merger {
    /// Deletes the tables that a durable compaction has passed.
    pub(super) fn expire(&mut self, compacted: u64) -> Result<(), Fault> {
        let tables = self.shared.tables();
        let counted = std::mem::replace(&mut self.counted, compacted);
        lock(&self.shared.control).schedule.suspects += plan::changes_between(&tables, counted, compacted);
        let mut edit = Edit::default();
        let mut versions = 0;
        for table in plan::expired(&tables, compacted) {
            if table.place.expires_at.is_some() {
                versions += table.file.entries() - table.file.garbage().dead.volume.entries;
            }
            edit.removed.push(table.file.clone());
        }
        drop(tables);
        if !edit.removed.is_empty() {
            self.shared.replace_tables(edit)?;
            lock(&self.shared.control).schedule.expired_versions += versions;
        }
        Ok(())
    }

    /// Takes one step of the sweeps that are due. Returns false if there are none.
    pub(super) fn sweep(&mut self, pressure: Pressure) -> Result<bool, Fault> {
        let mut jobs = plan::sweeps(&self.shared.tables(), pressure);
        // A large table of an earlier release must not hold up the smaller ones that make room for it.
        let step_bytes = self.shared.step_bytes();
        jobs.sort_by_cached_key(|job| job.bytes().max(step_bytes));

        // A copy of a held table frees nothing yet, so it waits until no other sweep is due.
        let held = self.shared.held_files();
        let frees_space = |job: &Job| job.copied_files().all(|file| !held.contains(&file));
        if jobs.iter().any(frees_space) {
            jobs.retain(frees_space);
        }
        let has_swept = self.step(&mut jobs.into())?;
        if has_swept && self.hiding_entries > 0 {
            let schedule = &mut lock(&self.shared.control).schedule;
            schedule.suspects += std::mem::take(&mut self.hiding_entries);
            schedule.is_stale = true;
        }
        Ok(has_swept)
    }

    pub(super) fn time_to_survey(&self) -> Duration {
        let (tables, values) = lock(&self.shared.structure).files();
        let extent = plan::extent(&tables, self.counted);
        let suspects = lock(&self.shared.control).schedule.suspects;
        let prospect = plan::prospect(&tables, &values, self.counted, suspects);
        let pause = lock(&self.shared.control)
            .schedule
            .pause(extent, prospect, self.shared.pressure());
        pause.map_or(Duration::MAX, |pause| {
            pause.saturating_sub(self.shared.host.now() - self.surveyed_at)
        })
    }

    /// Surveys all tables that may have garbage, and marks it. Only with `is_exact` does that include what a restart has forgotten
    /// about the segments.
    pub(super) fn find_garbage(&mut self, is_exact: bool) -> Result<(), Fault> {
        // The notice is read before the tables, so they hold all of its batches.
        let notice = lock(&self.shared.control).schedule.durable;
        self.expire(notice.compacted())?;
        let with_all_segments = {
            let schedule = &mut lock(&self.shared.control).schedule;
            (schedule.is_surveying, schedule.is_stale, schedule.suspects) = (true, false, 0);
            is_exact && !schedule.knows_segments
        };
        let tables: Vec<Placed> =
            plan::surveyed(&self.shared.tables(), notice.compacted(), with_all_segments)
                .cloned()
                .collect();
        let newest = self.shared.new_rank();
        let Survey {
            findings,
            expired_versions,
            ..
        } = self.survey(&tables, notice.horizon, newest)?;
        for (table, finding) in tables.iter().zip(&findings) {
            table.file.set_garbage(finding.garbage.clone());
        }
        self.hiding_entries = findings
            .iter()
            .map(|finding| finding.garbage.hiding.entries)
            .sum();
        self.surveyed_at = self.shared.host.now();
        self.shared.count_garbage();
        self.shared.announce(|control| {
            let schedule = &mut control.schedule;
            schedule.is_surveying = false;
            schedule.surveyed = notice;
            schedule.knows_segments |= with_all_segments;
            schedule.expired_versions += expired_versions;
        });
        self.retire(tables.into_iter().zip(findings), newest)
    }

    /// Surveys only the versions in the runs from `rank_min` on, and retires the tables that are mostly replaced.
    pub(super) fn retire_from(&mut self, rank_min: u64) -> Result<(), Fault> {
        let Some(horizon) = lock(&self.shared.control).schedule.durable.horizon else {
            return Ok(());
        };
        let all = self.shared.tables();
        let versions = all
            .runs(Stack::Of(Zone::Versions))
            .iter()
            .flat_map(|run| run.tables.iter());
        let (tables, older): (Vec<Placed>, _) =
            versions.cloned().partition(|table| table.place.rank >= rank_min);
        let unseen = older.into_iter().map(|table| *table.file.revisions().end()).max();
        drop(all);

        // This survey cannot mark garbage, as it lacks the older runs. It leaves compacted history to the expiry of the segments.
        let horizon = Horizon {
            compacted: 0,
            ..horizon
        };
        let newest = self.shared.new_rank();
        let findings = self.survey(&tables, Some(horizon), newest)?.findings;
        // A table that shares a revision with an older run may have overwritten an entry there, after a crash within that revision.
        let found = tables.into_iter().zip(findings);
        self.retire(
            found.filter(|(_, finding)| Some(finding.summary.first_revision) > unseen),
            newest,
        )
    }

    /// Reads `tables`, whose ranks are below `newest`. They stay as they are meanwhile.
    fn survey<'t>(
        &mut self,
        tables: &'t [Placed],
        horizon: Option<Horizon>,
        newest: u64,
    ) -> Result<Survey<'t>, Fault> {
        let mut survey = Survey::new(tables, horizon)?;
        let shared = self.shared.clone();
        let mut pacer = Pacer::new(&shared);
        while survey.advance(SURVEY_PIECE_KEYS, &mut pacer)? {
            self.serve_newer_runs(newest)?;
        }
        for (table, finding) in tables.iter().zip(&survey.findings) {
            let known = table.file.summary.get_or_init(|| finding.summary);
            assert!(
                known.agrees_with(finding.summary),
                "a table holds what its version file says: {known:?}, but {:?}",
                finding.summary
            );
        }
        Ok(survey)
    }

    /// `found` is in the order of a survey. A retirement frees nothing at once, so it is left out if space is scarce.
    fn retire(
        &mut self,
        found: impl DoubleEndedIterator<Item = (Placed, Finding)>,
        newest: u64,
    ) -> Result<(), Fault> {
        // The tables of one run stay one run, and older runs get lower ranks.
        let mut ranks = BTreeMap::new();
        let mut jobs = VecDeque::new();
        for (table, finding) in found.rev().filter(|(table, _)| table.place.expires_at.is_none()) {
            if let expires_at @ Some(_) = finding.expiry() {
                let rank = *ranks
                    .entry(table.place.rank)
                    .or_insert_with(|| self.shared.new_rank());
                let retirement = Some(Retirement {
                    place: Place { rank, expires_at },
                    current: finding.current,
                });
                jobs.push_back(Job {
                    retirement,
                    ..Job::in_place(vec![table])
                });
            }
        }
        // The new runs of segments must not be merged while they grow.
        let newest = ranks.into_values().fold(newest, u64::max);
        while !self.shared.is_short() && unless_full(self.step(&mut jobs))? {
            self.serve_newer_runs(newest)?;
        }
        Ok(())
    }
}
