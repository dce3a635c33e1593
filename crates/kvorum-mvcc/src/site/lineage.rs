//! Which sites have taken the writes of a store, one after the other. It tells whether one site has replaced another.

use kvorum_model::Revision;

use super::{Position, SiteId};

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
    /// Where the site before was at the branch. If that one has lost this position, the two part earlier.
    pub copied: Position,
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

/// The newest reigns, oldest first. Empty in a standby that has no data yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(pub(super) Vec<Reign>);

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
        self.0.last().map_or(0, |reign| reign.id)
    }

    /// Whether it has no reign.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it has the reign with this ID.
    pub fn contains(&self, id: u64) -> bool {
        self.0.iter().any(|reign| reign.id == id)
    }

    /// Adds a reign at the end.
    pub fn push(&mut self, reign: Reign) {
        self.0.push(reign);
        self.0.drain(..self.0.len().saturating_sub(REIGNS_MAX));
    }

    /// How `other` relates to this lineage.
    pub fn kinship(&self, other: &Lineage) -> Kinship {
        let Some(shared) = self.0.iter().rfind(|reign| other.contains(reign.id)) else {
            return Kinship::Unrelated;
        };
        match (self.branch_after(shared.id), other.branch_after(shared.id)) {
            (None, None) => Kinship::Same,
            (None, Some(branch)) => Kinship::Later { branch },
            (Some(_), None) => Kinship::Earlier,
            (Some(own), Some(theirs)) => Kinship::Sibling {
                branch: own.min(theirs),
            },
        }
    }

    /// The reigns that `other` lacks.
    pub(crate) fn beyond(&self, other: &Lineage) -> impl Iterator<Item = &Reign> {
        self.0.iter().rev().take_while(|reign| !other.contains(reign.id))
    }

    /// The lowest branch of the reigns after this one. A lagging standby that is forced may branch before its source did.
    fn branch_after(&self, id: u64) -> Option<Revision> {
        let later = self.0.iter().rev().take_while(|reign| reign.id != id);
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
                ..Reign::default()
            });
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
    fn only_the_newest_reigns_are_kept() {
        let reigns: Vec<_> = (1..=100).map(|id| (id, id as Revision)).collect();
        let long = lineage(&reigns);
        assert_eq!(long.0.len(), REIGNS_MAX);
        assert_eq!(
            lineage(&reigns[..99]).kinship(&long),
            Kinship::Later { branch: 100 }
        );
        assert_eq!(lineage(&reigns[..3]).kinship(&long), Kinship::Unrelated);
    }
}
