//! A place in the Raft log of a site. It shows whether that site has lost entries since, also those that take no revision.

use kvorum_model::history::{Answer, Claim, Summary, TermMark};
use kvorum_store::Store;

use super::SiteId;
use crate::read::ReadView;
use crate::terms::Terms;

/// An applied entry of a site. The default names none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The site.
    pub site: SiteId,
    /// The index of the entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The hash of the last [`TermMark`] up to it. Old disks may elect a leader for the same term again.
    pub mark: u64,
}

impl<S: Store> ReadView<S> {
    /// The position of the last applied entry; cheap.
    pub fn position(&self) -> Position {
        let (_, index) = self.applied();
        Position {
            site: self.cluster().uuid as SiteId,
            index,
            term: self.terms().at(index).unwrap_or(0),
            mark: self.term_marks().last().map_or(0, |mark| mark.hash),
        }
    }

    /// Whether this state has provably applied the entry at `position`.
    pub fn has_applied(&self, position: Position) -> bool {
        let trail = self.trail();
        position.site == trail.site && !trail.lacks(position)
    }

    pub(crate) fn trail(&self) -> Trail {
        let site = self.cluster().uuid as SiteId;
        Trail::new(site, self.applied(), self.terms(), self.term_marks())
    }
}

/// What a site remembers of its applied entries.
pub(crate) struct Trail {
    site: SiteId,
    /// The marks are hashes, as in a [`Position`].
    log: Summary<u64>,
}

impl Trail {
    pub fn new(
        site: SiteId,
        (applied_term, applied_index): (u64, u64),
        terms: &Terms,
        marks: &[TermMark],
    ) -> Trail {
        let log = Summary {
            applied_index,
            applied_term,
            terms: terms.runs().collect(),
            marks: marks.iter().map(|mark| (mark.index, mark.hash)).collect(),
            marks_from: Some(TermMark::complete_from(marks)),
        };
        Trail { site, log }
    }

    /// Whether this site cannot vouch for a position of its own: it has another entry there, none, or has forgotten that term.
    pub fn lacks(&self, position: Position) -> bool {
        let lacks = |claim: Claim<u64>| match self.log.compare(position.index, claim) {
            Answer::Has => false,
            // The standby has copied the entry from this site, so a log that ends before it has lost it.
            Answer::HasAnother | Answer::NotYet => true,
            // The standby may have the only copy, so it stops, unless its position names nothing that could be lost.
            Answer::NoLongerKnown => !matches!(claim, Claim::Term(0) | Claim::Mark(None)),
        };
        let mark = (position.mark != 0).then_some(position.mark);
        position.site == self.site && (lacks(Claim::Term(position.term)) || lacks(Claim::Mark(mark)))
    }
}
