//! Finds out whether a location holds this member's history, and how far.

use std::cmp::Reverse;

use kvorum_model::history::Claim;
use kvorum_raft::{Entry, EntryKind};

use super::Member;
use crate::archive::Head;
use crate::lineage::{Mark, excludes};
use crate::names::{Changes, Point};
use crate::{Archive, Catalog, Error};

/// So many of the newest objects are searched for a command.
const OBJECTS_MAX: usize = 16;

/// What the entries of one object say about their history.
#[derive(PartialEq, Eq)]
pub(super) enum Evidence {
    Own,
    Foreign,
    /// There is no command among them. The entries of an election may be equal in two histories.
    Inconclusive,
}

/// The member must have applied entries at these indexes.
pub(super) fn weigh(member: &dyn Member, stored: &[Entry]) -> Evidence {
    let log = member.lineage().into_summary();
    let differs = |entry: &Entry| {
        let own = member.entries(entry.index, entry.index, 1);
        excludes(&log, entry.index, Claim::Term(entry.term))
            || own.is_ok_and(|own| own.first() != Some(entry))
    };
    // Equal commands have equal predecessors: a command has its origin and its time.
    let command = stored.iter().rposition(|entry| entry.kind == EntryKind::Command);
    if stored[command.unwrap_or(0)..].iter().any(differs) {
        return Evidence::Foreign;
    }
    command.map_or(Evidence::Inconclusive, |_| Evidence::Own)
}

/// Whether the location has other entries than this member's after index `known`, up to `applied`. That needs no leader.
pub(super) fn has_foreign_changes(
    archive: &Archive,
    member: &dyn Member,
    known: u64,
    applied: u64,
) -> Result<bool, Error> {
    let catalog = archive.recent_catalog()?;
    let overlaps = |changes: &&Changes| changes.last > known && changes.first <= applied;
    for changes in catalog.changes.keys().rev().filter(overlaps).take(OBJECTS_MAX) {
        let mut stored = match archive.entries(changes) {
            // The writer reports it when it reads back.
            Err(Error::Damaged { .. }) => continue,
            stored => stored?,
        };
        stored.retain(|entry| entry.index <= applied);
        match weigh(member, &stored) {
            Evidence::Inconclusive => {}
            evidence => return Ok(evidence == Evidence::Foreign),
        }
    }
    Ok(false)
}

/// A comparison of what was read from the location with a state that the member has confirmed afterwards.
pub(super) struct Comparison<'a> {
    pub archive: &'a Archive,
    pub member: &'a dyn Member,
    pub own: Point,
}

impl Comparison<'_> {
    fn excludes_point(&self, point: &Point) -> bool {
        point.index > self.own.index || point.index == self.own.index && point.digest != self.own.digest
    }

    pub fn excludes_head(&self, head: &Head) -> Result<bool, Error> {
        let log = self.member.lineage().into_summary();
        let differs = |claim: Claim<Mark>| excludes(&log, head.point.index, claim);
        Ok(self.excludes_point(&head.point)
            || head.ledger.term.is_some_and(|term| differs(Claim::Term(term)))
            || head
                .ledger
                .mark
                .is_some_and(|mark| differs(Claim::Mark(Some(mark))))
            || self.excludes_changes(head.last.as_slice())?)
    }

    /// Objects may lie beyond the head, and the head may be lost.
    pub fn excludes_catalog(&self, catalog: &Catalog) -> Result<bool, Error> {
        if let Some(head) = &catalog.head
            && self.excludes_head(head)?
        {
            return Ok(true);
        }
        // Objects overlap, so the one that begins last need not end last.
        let mut newest: Vec<Changes> = catalog.changes.keys().copied().collect();
        newest.sort_by_key(|changes| Reverse(changes.last));
        newest.truncate(OBJECTS_MAX);
        Ok(catalog.newest().is_some_and(|point| self.excludes_point(&point))
            || self.excludes_changes(&newest)?)
    }

    fn excludes_changes(&self, newest_first: &[Changes]) -> Result<bool, Error> {
        for changes in newest_first {
            if changes.last > self.own.index {
                return Ok(true);
            }
            let stored = match self.archive.entries(changes) {
                // The writer reports it when it reads back.
                Err(Error::Damaged { .. }) => continue,
                stored => stored?,
            };
            match weigh(self.member, &stored) {
                Evidence::Inconclusive => {}
                evidence => return Ok(evidence == Evidence::Foreign),
            }
        }
        Ok(false)
    }
}

/// The head from which a writer goes on; `None` if nothing can be restored and there is no head.
pub(super) fn tip(catalog: &Catalog, own: &Point) -> Option<Head> {
    let base = catalog.spans().last().and_then(|span| span.bases().next_back());
    let of_base = |point: Point| Head {
        point,
        since: point.index,
        base: Some(point.index),
        ..Head::default()
    };
    let mut tip = catalog.head.clone().or(base.map(of_base))?;
    for changes in catalog.changes.keys() {
        if changes.first <= tip.tail() + 1 && changes.last > tip.tail() {
            tip.last = Some(*changes);
            if let Some(end) = changes.end {
                tip.point = end;
                // They describe the head's point, and an election may lie between the two.
                tip.ledger.term = None;
                tip.ledger.mark = None;
            }
        }
    }
    // A base beyond all that was compared may be of another history. No later moment may depend on it.
    let listed = catalog.changes.keys().map(|changes| changes.last).max();
    let compared = listed.max(catalog.head.as_ref().map(Head::tail));
    if let Some(base) = base.filter(|base| Some(base.index) > compared && base.index < own.index) {
        tip.since = tip.since.max(base.index + 1);
    }
    Some(tip)
}
