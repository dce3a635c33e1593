//! The merge thread's work against overlap. Several merges may be under way, and the smallest gets the next step.

use std::ops::RangeInclusive;

use super::{Merger, plan, tiers, unless_full};
use crate::lsm::fault::Fault;
use crate::lsm::tables::{Run, Stack, Tables, Zone};

/// If retirements have emptied so many of a tier's oldest runs, only those are merged. The newer ones will soon be replaced, too.
const RETIRED_RUNS_MIN: usize = tiers::FAN_IN / 3;

/// Neighbouring runs that are being merged into the oldest of them. A restart forgets this, and finds ordinary runs.
pub(super) struct Merge {
    stack: Stack,
    ranks: RangeInclusive<u64>,
}

impl Merge {
    fn runs<'a>(&self, tables: &'a Tables) -> &'a [Run] {
        let runs = tables.runs(self.stack);
        let newer = runs.partition_point(|run| run.rank > *self.ranks.end());
        &runs[newer..runs.partition_point(|run| run.rank >= *self.ranks.start())]
    }
}

impl Merger {
    /// Takes one step of a merge among the runs from `rank_min` on. Returns false if none is due.
    pub(super) fn merge_from(&mut self, rank_min: u64) -> Result<bool, Fault> {
        self.forget_finished(&self.shared.tables());
        let mut has_begun = false;
        for stack in Stack::all() {
            has_begun |= self.begin_if_due(stack, rank_min)?;
        }
        let tables = self.shared.tables();
        self.forget_finished(&tables);
        let bytes = |merge: &&Merge| merge.runs(&tables).iter().map(|run| run.bytes).sum::<u64>();
        let mut allowed: Vec<&Merge> = self
            .merges
            .iter()
            .filter(|merge| *merge.ranks.start() >= rank_min)
            .collect();
        allowed.sort_by_key(bytes);
        drop(tables);

        // A merge that waits for held files must not hold up the others.
        let mut result = Ok(has_begun);
        for merge in allowed {
            result = self.advance(merge).map(|()| true);
            if !matches!(result, Err(Fault::Held)) {
                break;
            }
        }
        result
    }

    fn advance(&self, merge: &Merge) -> Result<(), Fault> {
        let tables = self.shared.tables();
        let is_bottom = tables
            .runs(merge.stack)
            .iter()
            .all(|run| run.rank >= *merge.ranks.start());
        let job = plan::merge_step(merge.runs(&tables), is_bottom, self.shared.step_bytes());
        drop(tables);
        self.shared.run_step(vec![job])
    }

    /// Long work calls this between its pieces, with the highest rank that it relies on.
    pub(super) fn serve_newer_runs(&mut self, newest: u64) -> Result<(), Fault> {
        unless_full(self.merge_from(newest + 1)).map(drop)
    }

    /// Merges the runs of each zone that are below `newest` into one.
    pub(super) fn merge_all(&mut self, newest: u64) -> Result<(), Fault> {
        self.merges = Vec::from(Zone::ALL.map(|zone| Merge {
            stack: Stack::Of(zone),
            ranks: 0..=newest,
        }));
        while self.merges.iter().any(|merge| *merge.ranks.end() == newest) {
            self.merge_from(0).inspect_err(|_| self.merges.clear())?;
            // This takes minutes in a large store, and compactions go on meanwhile.
            unless_full(self.sweep_if_due())?;
            unless_full(self.survey_if_due())?;
        }
        Ok(())
    }

    fn forget_finished(&mut self, tables: &Tables) {
        self.merges.retain(|merge| merge.runs(tables).len() > 1);
    }

    fn begin_if_due(&mut self, stack: Stack, rank_min: u64) -> Result<bool, Fault> {
        let busy = self.merges.iter().filter(|merge| merge.stack == stack);
        let rank_min = busy.map(|merge| merge.ranks.end() + 1).fold(rank_min, u64::max);
        let tables = self.shared.tables();
        let Some(runs) = tiers::due(&tables, stack, rank_min, self.shared.table_bytes()) else {
            return Ok(false);
        };
        // The rank and size of each run, oldest first.
        let mut runs: Vec<(u64, u64)> = runs.iter().rev().map(|run| (run.rank, run.bytes)).collect();
        drop(tables);

        let (oldest, _) = runs[0];
        if stack == Stack::Of(Zone::Versions) {
            self.retire_from(oldest)?;
            let tables = self.shared.tables();
            let is_emptied = |&(rank, bytes): &(u64, u64)| {
                let run = tables.runs(stack).iter().find(|run| run.rank == rank);
                run.is_none_or(|run| run.bytes <= bytes / 2)
            };
            if let Some(last) = runs
                .iter()
                .rposition(is_emptied)
                .filter(|last| *last >= RETIRED_RUNS_MIN)
            {
                runs.truncate(last + 1);
            }
        }
        let (newest, _) = runs[runs.len() - 1];
        self.merges.push(Merge {
            stack,
            ranks: oldest..=newest,
        });
        Ok(true)
    }
}
