//! A place in the Raft log of a site. It shows whether that site has lost entries since, also those that take no revision.

use super::SiteId;
use crate::term_marks::TermMark;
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

/// What a site remembers of its applied entries.
pub(crate) struct Trail<'a> {
    pub site: SiteId,
    pub applied: u64,
    pub terms: &'a Terms,
    pub marks: &'a [TermMark],
}

impl Trail<'_> {
    /// The position of the last applied entry.
    pub fn end(&self) -> Position {
        self.at(self.applied)
    }

    /// Whether this site cannot vouch for a position of its own: it has another entry there, none, or has forgotten that term.
    pub fn lacks(&self, position: Position) -> bool {
        position.site == self.site && (position.index > self.applied || self.at(position.index) != position)
    }

    fn at(&self, index: u64) -> Position {
        let mark = self.marks.iter().rfind(|mark| mark.index <= index);
        Position {
            site: self.site,
            index,
            term: self.terms.at(index).unwrap_or(0),
            mark: mark.map_or(0, |mark| mark.hash),
        }
    }
}
