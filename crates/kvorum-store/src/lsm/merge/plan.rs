//! Chooses the tables of the next step. No function here reads a file.

use std::cmp::Reverse;

use super::job::Job;
use super::schedule::{CHEAP_BYTES, Extent, Prospect};
use crate::lsm::TABLE_BYTES_MAX;
use crate::lsm::shape::Shape;
use crate::lsm::space::Pressure;
use crate::lsm::tables::{Placed, Run, Stack, Tables, Zone};
use crate::lsm::values::{APART_BYTES_MIN, Values};

/// So many small neighbours in a run are joined.
const SMALL_TABLES: usize = 8;
/// A table is small below this part of the usual size: one in so many.
const SMALL_TABLE_PART: u64 = 4;
/// Large values count this many times less than the table itself towards the cost of a sweep, which does not copy them.
const VALUE_COST_PART: u64 = 8;
/// Nobody waits for a survey that can find at most this part of the store: one in so many bytes.
const NEGLIGIBLE_PART: u64 = 64;
/// No value is larger, unless the limit of a request was raised.
const USUAL_VALUE_BYTES_MAX: u64 = 2 << 20;

/// The next step that moves `runs` into the oldest of them, from the lowest keys upwards. It writes about `budget` bytes at most.
pub(super) fn merge_step(runs: &[Run], is_bottom: bool, budget: u64) -> Job {
    assert!(runs.len() >= 2, "a merge has two runs at least");
    // A step needs a table of each run. If those are too large, the newest runs wait.
    let fitting = (0..runs.len() - 1).find_map(|skipped| lowest_tables(&runs[skipped..], budget));
    let mut larger_budgets = (1..u64::BITS).map(|shift| budget.max(1).saturating_mul(1 << shift));
    let mut job = fitting
        .or_else(|| larger_budgets.find_map(|budget| lowest_tables(&runs[runs.len() - 2..], budget)))
        .expect("without a limit, a step takes all tables");
    if let Some(table) = job.inputs.iter().find(|table| must_be_split(table)) {
        return Job::in_place(vec![table.clone()]);
    }
    job.drops_tombstones = is_bottom;
    job
}

/// Returns `None` if the step would mostly copy the ends of its tables back into their runs.
fn lowest_tables(runs: &[Run], budget: u64) -> Option<Job> {
    let (oldest, newer) = runs.split_last()?;
    let start = newer.iter().map(|run| run.tables[0].file.first_key()).min()?;
    let mut candidates: Vec<&Placed> = runs.iter().flat_map(|run| run.starting_at(start)).collect();
    candidates.sort_by_key(|table| table.file.first_key());

    let mut inputs = Vec::new();
    let mut bytes = 0;
    let mut reach = start;
    let mut end = None;
    for table in candidates {
        let is_untouched = table.place.rank == oldest.rank && table.file.first_key() > reach;
        if is_untouched || bytes + table.file.live_bytes() > budget {
            end = Some(table.file.first_key());
            break;
        }
        bytes += table.file.live_bytes();
        reach = reach.max(table.file.last_key());
        inputs.push(table.clone());
    }
    let is_whole = |table: &&Placed| end.is_none_or(|end| table.file.last_key() < end);
    let whole_bytes: u64 = inputs
        .iter()
        .filter(is_whole)
        .map(|table| table.file.live_bytes())
        .sum();
    if end.is_some_and(|end| end <= start) || 4 * whole_bytes < bytes {
        return None;
    }
    inputs.sort_by_key(|table| Reverse(table.place.rank));
    Some(Job {
        rank: oldest.rank,
        end: end.map(Vec::from),
        ..Job::in_place(inputs)
    })
}

/// Tables of earlier releases are large, or cross zones. A copy of such a table consists of ordinary ones.
fn must_be_split(table: &Placed) -> bool {
    let is_large = table.file.table.metadata.file_size > 4 * TABLE_BYTES_MAX && table.file.entries() > 1;
    is_large || table.zones().count() > 1
}

/// The tables that are copied without their dead entries, best first.
pub(super) fn sweeps(tables: &Tables, pressure: Pressure) -> Vec<Job> {
    // The least gain, in parts of 1024. A table that is a quarter dead costs three bytes for each one that it frees.
    let gain_min = match pressure {
        Pressure::None => 256,
        Pressure::Tight => 64,
        Pressure::Short => 0,
    };
    let gains = tables
        .all()
        .iter()
        .filter_map(|table| Some((gain(table, pressure)?, table)));
    let mut due: Vec<(u64, &Placed)> = gains.filter(|(gain, _)| *gain >= gain_min).collect();
    due.sort_by_key(|(gain, _)| Reverse(*gain));
    due.into_iter()
        .map(|(_, table)| Job::in_place(vec![table.clone()]))
        .collect()
}

/// The dead part of a table, in parts of 1024. Entries count as well as bytes, because a range walks over each.
fn gain(table: &Placed, pressure: Pressure) -> Option<u64> {
    let all = table.file.summary.get()?.volume;
    let dead = table.file.garbage().dead.volume;

    // The dead entries may compress worse than the others, and only a sweep tells. A segment expires anyway.
    let (expected, possible) = (table.file.bytes_of(dead), table.file.bytes_at_most(dead));
    let in_table = match pressure {
        Pressure::None if table.place.expires_at.is_some() => expected,
        Pressure::None => expected.max(possible / 2),
        Pressure::Tight | Pressure::Short => possible,
    };

    let freed = in_table + dead.value_bytes;
    let cost = table.file.bytes + all.value_bytes / VALUE_COST_PART;
    (dead.entries > 0).then(|| (1024 * freed / cost).max(1024 * dead.entries / all.entries))
}

/// Joins small neighbours, as sweeps and small flushes leave them.
pub(super) fn join(tables: &Tables, table_bytes: u64) -> Option<Job> {
    let is_small = |table: &Placed| {
        table.file.bytes < table_bytes / SMALL_TABLE_PART
            && table
                .file
                .summary
                .get()
                .is_some_and(|summary| summary.volume.raw_bytes < table_bytes / 2)
            && !must_be_split(table)
    };
    let runs = Stack::all().flat_map(|stack| tables.runs(stack));
    let mut neighbours = runs.flat_map(|run| run.tables.windows(SMALL_TABLES));
    let small = neighbours.find(|tables| tables.iter().all(is_small))?;
    Some(Job::in_place(small.to_vec()))
}

/// Copies a table of an earlier release whose long keys take too much memory.
pub(super) fn reindex(tables: &Tables) -> Option<Job> {
    let table = tables
        .all()
        .iter()
        .find(|table| table.file.has_oversized_top_index())?;
    Some(Job::in_place(vec![table.clone()]))
}

/// The tables that a compaction makes unnecessary as a whole.
pub(super) fn expired(tables: &Tables, compacted: u64) -> impl Iterator<Item = &Placed> {
    tables
        .all()
        .iter()
        .filter(move |table| match table.place.expires_at {
            Some(expires_at) => expires_at <= compacted,
            None => *table.file.revisions().end() < compacted && has_only_plain_changes(tables, table),
        })
}

/// Whether a table has only changes, which neither hide other entries nor are hidden.
fn has_only_plain_changes(tables: &Tables, table: &Placed) -> bool {
    let is_other_overlapping = |run: &Run| run.rank != table.place.rank && run.overlaps(&table.file);
    table.is_within(Zone::Changes)
        && table.file.table.tombstone_count() == 0
        && !tables
            .runs(Stack::Of(Zone::Changes))
            .iter()
            .any(is_other_overlapping)
}

/// The tables that a survey must read to find all garbage. History above the compaction has none, except for the copied versions in segments.
pub(super) fn surveyed(
    tables: &Tables,
    compacted: u64,
    with_all_segments: bool,
) -> impl Iterator<Item = &Placed> {
    tables.all().iter().filter(move |table| {
        let is_history = match table.place.expires_at {
            Some(_) => !with_all_segments,
            None => has_only_plain_changes(tables, table),
        };
        !is_history || *table.file.revisions().start() <= compacted
    })
}

pub(super) fn extent(tables: &Tables, compacted: u64) -> Extent {
    let mut extent = Extent::default();
    for table in surveyed(tables, compacted, false) {
        extent.entries += table.file.entries();
        extent.bytes += table.file.bytes;
    }
    extent
}

/// Estimates what a survey can find if so many entries have died. It assumes that they lie in the files with the largest entries.
pub(super) fn prospect(tables: &Tables, values: &Values, compacted: u64, mut suspects: u64) -> Prospect {
    let of_tables = surveyed(tables, compacted, false).map(|table| Extent {
        entries: table.file.entries(),
        bytes: table.file.bytes,
    });
    let of_values = values.files().map(|file| Extent {
        entries: file.listing.values,
        bytes: file.listing.bytes,
    });
    let entry_bytes = |file: &Extent| file.bytes / file.entries.max(1);
    let mut files: Vec<Extent> = of_tables.chain(of_values).collect();
    files.sort_by_cached_key(|file| Reverse(entry_bytes(file)));
    let mut garbage_bytes = 0;
    for file in &files {
        let dead = suspects.min(file.entries);
        garbage_bytes += dead * entry_bytes(file);
        suspects -= dead;
    }
    Prospect {
        garbage_bytes,
        store_bytes: tables.bytes() + values.bytes(),
    }
}

/// Whether a compaction between two revisions passes so little of a large store that no caller should wait for a survey.
pub(super) fn is_minor_compaction(tables: &Tables, after: u64, through: u64) -> bool {
    extent(tables, through).is_too_large_for(changes_between(tables, after, through))
}

/// Whether such a compaction frees next to nothing, even if each of its changes has replaced a value of the largest size. `suspects`
/// covers the changes whose tables have already expired.
pub(super) fn is_negligible_compaction(shape: &Shape, after: u64, through: u64, suspects: u64) -> bool {
    let runs = shape.tables.runs(Stack::Of(Zone::Changes));
    let passed = runs.iter().flat_map(|run| run.tables.iter()).filter(|table| {
        let (first, last) = table.file.revisions().into_inner();
        first <= through && last > after
    });
    let in_tables: u64 = passed.map(|table| table.file.entries()).sum();
    let mut changes = suspects + in_tables;
    let mut bytes: u64 = 0;
    for memtable in &shape.memtables {
        changes += memtable.len() as u64;
        bytes += memtable.size();
    }
    bytes += changes * (APART_BYTES_MIN as u64) + shape.values.bytes().min(changes * USUAL_VALUE_BYTES_MAX);
    bytes * NEGLIGIBLE_PART <= shape.bytes() && extent(&shape.tables, through).bytes > CHEAP_BYTES
}

/// Estimates how many changes a compaction passes when it moves between two revisions. Each may have replaced a version.
pub(super) fn changes_between(tables: &Tables, after: u64, through: u64) -> u64 {
    let tables = tables
        .runs(Stack::Of(Zone::Changes))
        .iter()
        .flat_map(|run| run.tables.iter());
    let passed = tables.map(|table| {
        let (first, last) = table.file.revisions().into_inner();
        let revisions = (last.min(through) + 1).saturating_sub(first.max(after + 1));
        let share = revisions as f64 / (last.saturating_sub(first) as f64 + 1.0);
        (share * table.file.entries() as f64) as u64
    });
    passed.sum()
}
