//! Which sites have taken the writes of a store, one after the other. It tells whether one site has replaced another.

use kvorum_model::Revision;

use super::authors::{Author, Authors};
use super::{SiteId, UNKNOWN_BRANCH};

/// A site that has missed more switches than this counts as unrelated.
const REIGNS_MAX: usize = 64;

/// The time in which one site takes the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reign {
    /// See [`Reign::id_of`].
    pub id: u64,
    /// The last revision that the site had from the reign before.
    pub branch: Revision,
    /// It began after this Unix time, in ms.
    pub since_ms: u64,
}

impl Reign {
    /// The ID of the reign that this attempt of a site begins if it succeeds. The seal of a planned switch has the same number.
    pub fn id_of(site: SiteId, attempt: u32) -> u64 {
        u64::from(site) << 32 | u64::from(attempt)
    }

    /// The site in such an ID.
    pub fn site_of(id: u64) -> SiteId {
        (id >> 32) as SiteId
    }
}

/// Where a site's history comes from. Empty in a standby that has no data yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The newest ones, oldest first.
    pub(super) reigns: Vec<Reign>,
    /// A site that went back to old disks has two histories in one reign.
    pub(super) authors: Authors,
}

/// How another lineage relates to ours. After `branch`, the two sites may have different revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kinship {
    /// It ends with the same reign.
    Same,
    /// It goes on after our last reign.
    Later { branch: Revision },
    /// Ours goes on after its last reign.
    Earlier,
    /// Both go on after a reign that they share.
    Sibling { branch: Revision },
    /// They share no reign.
    Unrelated,
}

impl Lineage {
    /// The ID of the last reign; 0 for none.
    pub fn head(&self) -> u64 {
        self.reigns.last().map_or(0, |reign| reign.id)
    }

    /// The IDs of the reigns, oldest first.
    pub fn reign_ids(&self) -> impl Iterator<Item = u64> {
        self.reigns.iter().map(|reign| reign.id)
    }

    /// Whether it has no reign.
    pub fn is_empty(&self) -> bool {
        self.reigns.is_empty()
    }

    /// Whether it has the reign with this ID.
    pub fn contains(&self, id: u64) -> bool {
        self.reigns.iter().any(|reign| reign.id == id)
    }

    /// Whether one site has ever taken over from another.
    pub fn has_switched(&self) -> bool {
        self.reigns.len() > 1
    }

    /// Whether it is known to begin with this site. Only the first primary of a store takes over no revision.
    pub(super) fn begins_with(&self, site: SiteId) -> bool {
        let first = self.reigns.first();
        first.is_some_and(|reign| reign.branch == 0 && Reign::site_of(reign.id) == site)
    }

    /// Adds a reign at the end.
    pub fn push(&mut self, reign: Reign) {
        self.reigns.push(reign);
        self.reigns.drain(..self.reigns.len().saturating_sub(REIGNS_MAX));
    }

    /// Notes that the revisions after `revision` come from the term with this [mark](crate::TermMark) in the last reign.
    pub(crate) fn begin_term(&mut self, revision: Revision, mark: u64) {
        self.authors.push(Author {
            first: revision + 1,
            id: mark ^ self.head(),
        });
    }

    /// Whether the history of `other` has, or will have, all of a site with this lineage and revision.
    pub(crate) fn goes_on_in(&self, other: &Lineage, revision: Revision) -> bool {
        matches!(self.kinship(other), Kinship::Same | Kinship::Later { .. })
            && revision <= self.branch_with(other)
    }

    /// The last revision that sites with these two lineages have in common, if both have come so far.
    pub(crate) fn branch_with(&self, other: &Lineage) -> Revision {
        let Some(shared) = self.last_shared(other) else {
            return UNKNOWN_BRANCH;
        };
        let branches = [self, other].map(|lineage| lineage.branch_after(shared));
        let agreed = self.authors.agree_until(&other.authors);
        branches.into_iter().flatten().fold(agreed, Revision::min)
    }

    /// How `other` relates to this lineage.
    pub fn kinship(&self, other: &Lineage) -> Kinship {
        let Some(shared) = self.last_shared(other) else {
            return Kinship::Unrelated;
        };
        let branch = self.branch_with(other);
        match (self.head() == shared, other.head() == shared) {
            (true, true) => Kinship::Same,
            (true, false) => Kinship::Later { branch },
            (false, true) => Kinship::Earlier,
            (false, false) => Kinship::Sibling { branch },
        }
    }

    fn last_shared(&self, other: &Lineage) -> Option<u64> {
        self.reigns
            .iter()
            .map(|reign| reign.id)
            .rfind(|id| other.contains(*id))
    }

    /// The reigns that `other` lacks.
    pub(crate) fn beyond(&self, other: &Lineage) -> impl Iterator<Item = &Reign> {
        self.reigns
            .iter()
            .rev()
            .take_while(|reign| !other.contains(reign.id))
    }

    /// The lowest branch of the reigns after this one. A lagging standby that is forced may branch before its source did.
    fn branch_after(&self, id: u64) -> Option<Revision> {
        let later = self.reigns.iter().rev().take_while(|reign| reign.id != id);
        later.map(|reign| reign.branch).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(reigns: &[(u64, Revision)]) -> Lineage {
        let mut lineage = Lineage::default();
        for &(id, branch) in reigns {
            lineage.push(Reign {
                id,
                branch,
                since_ms: 0,
            });
            lineage.begin_term(branch, 0);
        }
        lineage
    }

    #[test]
    fn kinship_follows_from_the_last_shared_reign() {
        let first = lineage(&[(1, 0)]);
        let later = lineage(&[(1, 0), (2, 50), (3, 40)]);
        let sibling = lineage(&[(1, 0), (4, 45)]);
        assert_eq!(first.kinship(&first), Kinship::Same);
        assert_eq!(first.kinship(&later), Kinship::Later { branch: 40 });
        assert_eq!(later.kinship(&first), Kinship::Earlier);
        assert_eq!(sibling.kinship(&later), Kinship::Sibling { branch: 40 });
        assert_eq!(first.kinship(&lineage(&[(9, 0)])), Kinship::Unrelated);
        assert_eq!(Lineage::default().kinship(&first), Kinship::Unrelated);
    }

    #[test]
    fn old_disks_move_the_branch_back() {
        let first = lineage(&[(1, 0)]);
        let mut on_old_disks = first.clone();
        on_old_disks.begin_term(20, 7);
        assert!(first.goes_on_in(&on_old_disks, 20));
        assert!(!first.goes_on_in(&on_old_disks, 21));
        let (later, mut rival) = (lineage(&[(1, 0), (2, 50)]), on_old_disks.clone());
        rival.push(Reign {
            id: 3,
            branch: 60,
            since_ms: 0,
        });
        assert_eq!(on_old_disks.kinship(&later), Kinship::Later { branch: 20 });
        assert_eq!(rival.kinship(&later), Kinship::Sibling { branch: 20 });
    }

    #[test]
    fn only_the_newest_reigns_are_kept() {
        let reigns: Vec<_> = (1..=100).map(|id| (id, id as Revision)).collect();
        let long = lineage(&reigns);
        assert_eq!(long.reigns.len(), REIGNS_MAX);
        assert_eq!(
            lineage(&reigns[..99]).kinship(&long),
            Kinship::Later { branch: 100 }
        );
        assert_eq!(lineage(&reigns[..3]).kinship(&long), Kinship::Unrelated);
    }
}
