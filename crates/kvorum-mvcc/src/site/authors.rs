//! Which leader gave out which revisions. It shows where two histories part, also after both are compacted.
//!
//! Old disks and forced switches give revisions out again, but always under a new leader.

use kvorum_model::Revision;

use super::UNKNOWN_BRANCH;

/// Two sites that share none of so many newest authors cannot tell where they part.
const AUTHORS_MAX: usize = 256;

/// One term of one reign. It has the revisions from `first` up to those of the next author.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Author {
    pub first: Revision,
    /// No other author has it.
    pub id: u64,
}

/// The newest authors, oldest first. A standby has those of its source, also for revisions that it still lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Authors(pub Vec<Author>);

impl Authors {
    /// Gives all revisions from its first one on to this author.
    pub fn push(&mut self, author: Author) {
        let earlier = self.0.partition_point(|known| known.first < author.first);
        self.0.truncate(earlier);
        self.0.push(author);
        self.0.drain(..self.0.len().saturating_sub(AUTHORS_MAX));
    }

    /// The last revision that has the same author in both lists. All before it have, too.
    pub fn agree_until(&self, other: &Authors) -> Revision {
        let Some(shared) = self.0.iter().rfind(|author| other.0.contains(author)) else {
            return UNKNOWN_BRANCH;
        };
        let all = self.0.iter().chain(&other.0);
        let later = all.filter(|author| author.first > shared.first);
        later
            .map(|author| author.first - 1)
            .min()
            .unwrap_or(Revision::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authors(list: impl IntoIterator<Item = (Revision, u64)>) -> Authors {
        let mut authors = Authors::default();
        for (first, id) in list {
            authors.push(Author { first, id });
        }
        authors
    }

    #[test]
    fn histories_part_where_either_has_another_author() {
        let own = authors([(1, 1), (10, 2), (20, 3)]);
        for (theirs, last) in [
            (own.clone(), Revision::MAX),
            (authors([(1, 1), (10, 2)]), 19),
            (authors([(1, 1), (10, 2), (15, 4)]), 14),
            (authors([(1, 1), (10, 4), (20, 5)]), 9),
            (authors([(1, 4)]), UNKNOWN_BRANCH),
        ] {
            assert_eq!((own.agree_until(&theirs), theirs.agree_until(&own)), (last, last));
        }
    }

    #[test]
    fn only_the_newest_authors_with_revisions_are_kept() {
        assert_eq!(authors([(1, 1), (5, 2), (5, 3)]), authors([(1, 1), (5, 3)]));
        let terms = |count: u64| authors((1..=count).map(|id| (id as Revision * 10, id)));
        assert_eq!(terms(300).0.len(), AUTHORS_MAX);
        assert_eq!(terms(300).agree_until(&terms(100)), 1009);
        assert_eq!(terms(300).agree_until(&terms(10)), UNKNOWN_BRANCH);
    }
}
