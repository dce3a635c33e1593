//! Decides which runs are merged for their overlap.
//!
//! Neighbouring runs of about one size form a *tier*. When a tier has [`FAN_IN`] runs, they become one run of the next tier. So an entry is
//! rewritten once each time the store grows twelvefold, and a read meets a few runs for each tier.

use std::ops::Range;

use crate::lsm::pace::Debt;
use crate::lsm::tables::{Run, Stack, Tables};

pub(in crate::lsm) const FAN_IN: usize = 12;
/// A tier ends with the newest run that has this part of the size of its largest one: one in so many.
const TIER_RATIO: u64 = 4;
/// All runs below this part of a table count as equally small.
const SMALL_RUN_PART: u64 = 16;
/// Segments are not merged until they have so many runs. Most expire before that, and only a read of the whole history opens all.
const SEGMENT_RUNS: usize = if cfg!(test) { 16 } else { 1024 };

/// Divides runs into tiers. `sizes` are newest first, and the result is oldest first.
fn tiers(mut sizes: &[u64]) -> Vec<Range<usize>> {
    let mut tiers = Vec::new();
    while let Some(largest) = sizes.iter().max() {
        let newer = sizes
            .iter()
            .take_while(|size| *size * TIER_RATIO < *largest)
            .count();
        tiers.push(newer..sizes.len());
        sizes = &sizes[..newer];
    }
    tiers
}

fn full_tiers(runs: &[Run], table_bytes: u64) -> impl Iterator<Item = &[Run]> {
    let sizes: Vec<u64> = runs
        .iter()
        .map(|run| run.bytes.max(table_bytes / SMALL_RUN_PART))
        .collect();
    let full = tiers(&sizes).into_iter().filter(|tier| tier.len() >= FAN_IN);
    full.map(|tier| &runs[tier])
}

/// How many runs of a stack may be overdue; `None` if it needs no merge, whatever its tiers are.
fn surplus(tables: &Tables, stack: Stack) -> Option<usize> {
    let allowed = if stack == Stack::Segments {
        SEGMENT_RUNS
    } else {
        FAN_IN
    };
    tables.runs(stack).len().checked_sub(allowed)
}

/// The runs from `rank_min` on that are merged next: the oldest ones of the newest full tier.
pub(super) fn due(tables: &Tables, stack: Stack, rank_min: u64, table_bytes: u64) -> Option<&[Run]> {
    surplus(tables, stack)?;
    let runs = tables.runs(stack);
    let runs = &runs[..runs.partition_point(|run| run.rank >= rank_min)];
    let tier = full_tiers(runs, table_bytes).last()?;
    Some(&tier[tier.len() - FAN_IN..])
}

pub(in crate::lsm) fn debt(tables: &Tables, table_bytes: u64) -> Debt {
    let mut debt = Debt::default();
    for stack in Stack::all() {
        let Some(surplus) = surplus(tables, stack) else {
            continue;
        };
        let mut overdue_runs = 0;
        for tier in full_tiers(tables.runs(stack), table_bytes) {
            overdue_runs += tier.len() - FAN_IN;
            let due = tier.iter().rev().take(FAN_IN + surplus);
            debt.bytes += due.map(|run| run.bytes).sum::<u64>();
        }
        debt.overdue_runs = debt.overdue_runs.max(overdue_runs.min(surplus));
    }
    debt
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::Random;

    use super::*;

    #[test]
    fn a_small_run_between_large_ones_belongs_to_their_tier() {
        assert_eq!(tiers(&[10, 8, 100, 1, 90, 2000]), [5..6, 2..5, 0..2]);
    }

    #[test]
    fn runs_and_rewrites_grow_with_the_logarithm_of_the_store() {
        let mut random = Random::new(1);
        let mut sizes = Vec::new();
        let mut rewritten = 0;
        for _ in 0..10_000 {
            sizes.insert(0, 1 + random.below(100));
            while let Some(tier) = tiers(&sizes).into_iter().rfind(|tier| tier.len() >= FAN_IN) {
                let merged: u64 = sizes.drain(tier.end - FAN_IN..tier.end).sum();
                sizes.insert(tier.end - FAN_IN, merged);
                rewritten += merged;
            }
            assert!(sizes.len() < 4 * FAN_IN, "{sizes:?}");
        }
        assert!(rewritten < 4 * sizes.iter().sum::<u64>());
    }
}
