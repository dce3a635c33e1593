//! The tables of a store at one moment, and their order.
//!
//! The keys are divided into [`Zone`]s. Each zone has a *stack* of *runs*. The tables of a run do not overlap, and share a *rank*. Of two entries
//! with one key, the one of higher rank is newer.
//!
//! One more stack holds the *segments*: tables that are needed only for versions that were replaced. A read of a later revision skips a
//! segment, and a compaction that passes it deletes its file. No entry of a segment is ever overwritten or deleted by another one.

pub(super) mod cursor;
mod read;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) use self::read::{Interval, Needed};
use super::table::TableFile;
use crate::history::{CHANGE, VERSION};

/// A range of keys whose tables are merged only with each other. Changes arrive in key order and need no merge, and the small records
/// around the versions are overwritten all the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Zone {
    Low,
    Versions,
    Middle,
    Changes,
    High,
}

impl Zone {
    pub const ALL: [Zone; 5] = [Zone::Low, Zone::Versions, Zone::Middle, Zone::Changes, Zone::High];

    pub fn of(key: &[u8]) -> Zone {
        match key.first().copied().unwrap_or(0) {
            VERSION => Zone::Versions,
            CHANGE => Zone::Changes,
            byte if byte < VERSION => Zone::Low,
            byte if byte < CHANGE => Zone::Middle,
            _ => Zone::High,
        }
    }

    pub fn between(first: Zone, last: Zone) -> impl Iterator<Item = Zone> + Clone {
        Zone::ALL
            .into_iter()
            .filter(move |zone| (first..=last).contains(zone))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stack {
    Of(Zone),
    Segments,
}

impl Stack {
    pub fn all() -> impl Iterator<Item = Stack> {
        Zone::ALL.into_iter().map(Stack::Of).chain([Stack::Segments])
    }
}

/// Where a table stands among the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub rank: u64,
    /// Set for a segment: no read at this revision or a later one needs it.
    pub expires_at: Option<u64>,
}

#[derive(Clone)]
pub(super) struct Placed {
    pub file: Arc<TableFile>,
    pub place: Place,
}

impl Placed {
    /// The zones that it reaches into. Only tables of releases before 0.5.0 have several, and are then in the stack of each.
    pub fn zones(&self) -> impl Iterator<Item = Zone> + Clone + use<> {
        Zone::between(Zone::of(self.file.first_key()), Zone::of(self.file.last_key()))
    }

    pub fn is_within(&self, zone: Zone) -> bool {
        self.zones().eq([zone])
    }
}

pub(super) struct Run {
    pub rank: u64,
    /// In key order. There is at least one.
    pub tables: Arc<[Placed]>,
    pub bytes: u64,
    revisions: RangeInclusive<u64>,
    /// The latest expiry of its tables, or `u64::MAX` if they are no segments.
    expires_at: u64,
}

impl Run {
    fn new(tables: &[&Placed]) -> Run {
        assert!(
            tables.is_sorted_by(|left, right| left.file.last_key() < right.file.first_key()),
            "the tables of a run do not overlap"
        );
        let revisions = tables.iter().map(|table| table.file.revisions());
        let first = revisions
            .clone()
            .fold(u64::MAX, |first, own| first.min(*own.start()));
        let last = revisions.fold(0, |last, own| last.max(*own.end()));
        let expiries = tables.iter().filter_map(|table| table.place.expires_at);
        Run {
            rank: tables[0].place.rank,
            tables: tables.iter().copied().cloned().collect(),
            bytes: tables.iter().map(|table| table.file.bytes).sum(),
            revisions: first..=last,
            expires_at: expiries.max().unwrap_or(u64::MAX),
        }
    }

    /// The tables that end at this key or after it.
    pub fn starting_at(&self, key: &[u8]) -> &[Placed] {
        &self.tables[self.tables.partition_point(|table| table.file.last_key() < key)..]
    }

    pub fn overlaps(&self, file: &TableFile) -> bool {
        let next = self.starting_at(file.first_key()).first();
        next.is_some_and(|table| table.file.first_key() <= file.last_key())
    }
}

#[derive(Default)]
pub(super) struct Tables {
    all: Vec<Placed>,
    zones: [Vec<Run>; Zone::ALL.len()],
    segments: Vec<Run>,
    /// The positions in `segments`, by their last revisions.
    segments_by_revision: Vec<usize>,
    /// No read at this revision or a later one needs any segment.
    segments_expire_at: u64,
    bytes: u64,
}

impl Tables {
    pub fn new(mut all: Vec<Placed>) -> Tables {
        fn order(table: &Placed) -> (bool, Reverse<u64>, &[u8]) {
            let Place { rank, expires_at } = table.place;
            (expires_at.is_some(), Reverse(rank), table.file.first_key())
        }
        all.sort_by(|left, right| order(left).cmp(&order(right)));
        let runs = |tables: Vec<&Placed>| {
            let runs = tables.chunk_by(|left, right| left.place.rank == right.place.rank);
            runs.map(Run::new).collect()
        };
        let (tree, segments) = all.split_at(all.partition_point(|table| table.place.expires_at.is_none()));
        let of_zone = |zone| {
            tree.iter()
                .filter(move |table| table.zones().any(|own| own == zone))
        };
        let expiries = segments.iter().filter_map(|table| table.place.expires_at);
        let segments: Vec<Run> = runs(segments.iter().collect());
        let mut segments_by_revision = Vec::from_iter(0..segments.len());
        segments_by_revision.sort_by_key(|at| segments[*at].revisions.end());
        Tables {
            zones: Zone::ALL.map(|zone| runs(of_zone(zone).collect())),
            segments,
            segments_by_revision,
            segments_expire_at: expiries.fold(0, u64::max),
            bytes: all.iter().map(|table| table.file.bytes).sum(),
            all,
        }
    }

    /// These tables without `removed`, and then with `added`.
    pub fn with(&self, removed: &[Arc<TableFile>], added: Vec<Placed>) -> Tables {
        let removed: BTreeSet<u64> = removed.iter().map(|file| file.id()).collect();
        let kept = self
            .all
            .iter()
            .filter(|table| !removed.contains(&table.file.id()));
        let mut all: Vec<Placed> = kept.cloned().collect();
        assert_eq!(
            all.len() + removed.len(),
            self.all.len(),
            "a table is replaced only once"
        );
        all.extend(added);
        Tables::new(all)
    }

    /// Each table once: by falling rank and then by key, with the segments last.
    pub fn all(&self) -> &[Placed] {
        &self.all
    }

    /// The runs of a stack, newest first.
    pub fn runs(&self, stack: Stack) -> &[Run] {
        match stack {
            Stack::Of(zone) => &self.zones[zone as usize],
            Stack::Segments => &self.segments,
        }
    }

    /// The number of runs in the zone that has the most.
    pub fn depth(&self) -> usize {
        self.zones.iter().map(Vec::len).fold(0, usize::max)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Places the tables of a flush. In each zone they become a run of `new_rank`, unless they continue the newest run. So keys
    /// that arrive in order are never merged.
    pub fn place_flushed(&self, files: &[Arc<TableFile>], new_rank: u64) -> Vec<Placed> {
        let zone = |file: &TableFile| Zone::of(file.first_key());
        let mut placed = Vec::new();
        for files in files.chunk_by(|left, right| zone(left) == zone(right)) {
            let newest = self.runs(Stack::Of(zone(&files[0]))).first();
            let continued = newest.filter(|run| run.starting_at(files[0].first_key()).is_empty());
            let place = Place {
                rank: continued.map_or(new_rank, |run| run.rank),
                expires_at: None,
            };
            placed.extend(files.iter().cloned().map(|file| Placed { file, place }));
        }
        placed
    }
}
