//! Finds the tables that a read needs. A run or table is skipped if its keys or its revisions cannot matter.

use std::ops::{Bound, Range, RangeBounds, RangeInclusive};

use lsm_tree::merge::BoxedIterator;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{InternalValue, SeqNo, UserKey, ValueType};

use super::{Run, Stack, Tables, Zone};
use crate::history::revision_of;
use crate::lsm::table::TableFile;
use crate::lsm::values::Pointer;

pub(in crate::lsm) type Interval = (Bound<UserKey>, Bound<UserKey>);

/// The versions that a range must not leave out.
pub(in crate::lsm) struct Needed {
    /// A read at one of these revisions sees them.
    pub revisions: RangeInclusive<u64>,
    /// They were written at this revision or later.
    pub since: u64,
}

impl Needed {
    pub const ALL: Needed = Needed {
        revisions: 0..=u64::MAX,
        since: 0,
    };
}

impl Tables {
    /// The runs that may have keys of a zone for a read at revision `from` or later, newest first.
    fn runs_with_segments(&self, zone: Zone, from: u64) -> impl Iterator<Item = &Run> {
        let segments = (zone == Zone::Versions && from < self.segments_expire_at).then_some(&self.segments);
        self.runs(Stack::Of(zone))
            .iter()
            .chain(segments.into_iter().flatten())
    }

    /// The newest entry of a key.
    pub fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = Builder::get_hash(key);
        let revision = revision_of(key);
        let may_have = |own: &RangeInclusive<u64>| revision.is_none_or(|revision| own.contains(&revision));
        for run in self.runs_with_segments(Zone::of(key), 0) {
            if may_have(&run.revisions)
                && let Some(table) = run.starting_at(key).first()
                && table.file.first_key() <= key
                && may_have(&table.file.revisions())
                && let Some(entry) = table.file.table.get(key, SeqNo::MAX, hash)?
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// One source for each run that reaches into an interval, and may have needed versions.
    pub fn sources(&self, keys: &Interval, needed: &Needed) -> Vec<BoxedIterator<'static>> {
        let Needed { revisions, since } = needed;
        let runs = zones_of(keys).flat_map(|zone| self.runs_with_segments(zone, *revisions.start()));
        runs.filter(|run| run.matters_at(revisions))
            .filter_map(|run| run.source(keys, *since))
            .collect()
    }

    /// The first entry among the versions of one name up to revision `at`. `found` is the first one in the memtables.
    ///
    /// The runs with the newest revisions are searched first, so the first hit usually rules out all others.
    pub fn first_version(
        &self,
        keys: &Interval,
        at: u64,
        mut found: Option<InternalValue>,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let revision = |entry: &InternalValue| revision_of(&entry.key.user_key);
        for run in self.runs_at(at) {
            let best = found.as_ref().and_then(revision);
            if Some(*run.revisions.end()) > best
                && let Some(entry) = run.first(keys)?
                && revision(&entry) > best
            {
                found = Some(entry);
            }
        }
        Ok(found)
    }

    /// The runs with versions that a read at a revision may see. Those of the zone keep their order, because a newer one may overwrite
    /// an entry. Segments come between them, by their last revisions.
    fn runs_at(&self, at: u64) -> impl Iterator<Item = &Run> {
        let matters = move |run: &&Run| run.matters_at(&(at..=at));
        let mut zone = self
            .runs(Stack::Of(Zone::Versions))
            .iter()
            .filter(matters)
            .peekable();
        let mut segments = (self.segments_by_revision.iter().rev())
            .take_while(move |_| at < self.segments_expire_at)
            .map(|position| &self.segments[*position])
            .filter(matters)
            .peekable();
        std::iter::from_fn(move || {
            let last_in_zone = zone.peek().map(|run| *run.revisions.end());
            let newer = segments.next_if(|run| Some(*run.revisions.end()) > last_in_zone);
            newer.or_else(|| zone.next())
        })
    }
}

impl Run {
    fn matters_at(&self, revisions: &RangeInclusive<u64>) -> bool {
        let has_expired = self.expires_at != u64::MAX && self.expires_at <= *revisions.start();
        self.revisions.start() <= revisions.end() && !has_expired
    }

    /// The entries in an interval, without the tables that end before revision `since`. The tables are opened one after the other.
    /// A [`Pointer`] gets the type `Indirection`.
    fn source(&self, keys: &Interval, since: u64) -> Option<BoxedIterator<'static>> {
        let positions = self.positions(keys);
        if positions.is_empty() || *self.revisions.end() < since {
            return None;
        }
        let (tables, keys) = (self.tables.clone(), keys.clone());
        let entries = positions
            .map(move |at| tables[at].file.clone())
            .filter(move |file| *file.revisions().end() >= since)
            .flat_map(move |file| file.table.range(bounds_within(&file, &keys)));
        Some(Box::new(entries.map(|mut entry| {
            if let Ok(entry) = &mut entry {
                mark_pointer(entry);
            }
            entry
        })))
    }

    /// The first entry of [`Run::source`]. It does not search the table for the end of the interval.
    fn first(&self, keys: &Interval) -> lsm_tree::Result<Option<InternalValue>> {
        let Some(position) = self.positions(keys).next() else {
            return Ok(None);
        };
        let onwards: Interval = (keys.0.clone(), Bound::Unbounded);
        let mut first = self.tables[position]
            .file
            .table
            .range(onwards)
            .next()
            .transpose()?;
        if let Some(entry) = &mut first {
            mark_pointer(entry);
        }
        Ok(first.filter(|entry| keys.contains(&entry.key.user_key)))
    }

    fn positions(&self, (from, to): &Interval) -> Range<usize> {
        let start = self.tables.partition_point(|table| match from {
            Bound::Included(key) => table.file.last_key() < &key[..],
            Bound::Excluded(key) => table.file.last_key() <= &key[..],
            Bound::Unbounded => false,
        });
        let end = self.tables.partition_point(|table| match to {
            Bound::Included(key) => table.file.first_key() <= &key[..],
            Bound::Excluded(key) => table.file.first_key() < &key[..],
            Bound::Unbounded => true,
        });
        start..end
    }
}

/// The bounds of an interval that lie within a table. `lsm-tree` searches each block for each bound that it gets.
fn bounds_within(file: &TableFile, (from, to): &Interval) -> Interval {
    let within = |bound: &Bound<UserKey>| match bound {
        Bound::Included(key) | Bound::Excluded(key)
            if (file.first_key()..=file.last_key()).contains(&&key[..]) =>
        {
            bound.clone()
        }
        _ => Bound::Unbounded,
    };
    (within(from), within(to))
}

#[inline]
fn mark_pointer(entry: &mut InternalValue) {
    if Pointer::decode(&entry.value).is_some() {
        entry.key.value_type = ValueType::Indirection;
    }
}

fn zones_of((from, to): &Interval) -> impl Iterator<Item = Zone> {
    let first = match from {
        Bound::Included(key) | Bound::Excluded(key) => Zone::of(key),
        Bound::Unbounded => Zone::Low,
    };
    let last = match to {
        Bound::Excluded(key) if key.len() == 1 => Zone::of(&[key[0].saturating_sub(1)]),
        Bound::Included(key) | Bound::Excluded(key) => Zone::of(key),
        Bound::Unbounded => Zone::High,
    };
    Zone::between(first, last)
}
