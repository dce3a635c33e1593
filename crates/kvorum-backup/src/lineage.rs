//! Tells two histories of one cluster apart, also after the log has lost their entries.
//!
//! A forced new cluster and an old copy of a disk keep the cluster's UUID, and use its indexes again.

use std::collections::BTreeMap;

use kvorum_model::history::{Answer, Claim, Summary};
use serde::{Deserialize, Serialize};

/// The first command of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The index of its entry.
    pub index: u64,
    /// Its hash.
    pub hash: u64,
}

/// What a member's state says about the entries that it has applied. The default contradicts nothing.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    /// The recent terms, by their first known index.
    pub terms: BTreeMap<u64, u64>,
    /// In ascending order.
    pub marks: Vec<Mark>,
    /// From this index on, no mark is left out.
    pub marks_from: Option<u64>,
}

impl Lineage {
    /// A lineage does not say where the log ends, so the caller must ask the summary only about applied entries.
    pub(crate) fn into_summary(self) -> Summary<Mark> {
        Summary {
            applied_index: u64::MAX,
            applied_term: 0,
            terms: self.terms,
            marks: self.marks.iter().map(|mark| (mark.index, *mark)).collect(),
            marks_from: self.marks_from,
        }
    }
}

/// Whether the member's log proves that a backup with this claim about the entry at `index` is of another history.
pub(crate) fn excludes(log: &Summary<Mark>, index: u64, claim: Claim<Mark>) -> bool {
    match log.compare(index, claim) {
        Answer::Has => false,
        // A backup holds only entries that its cluster has applied.
        Answer::HasAnother | Answer::NotYet => true,
        // A backup that has paused for many terms must be able to go on.
        Answer::NoLongerKnown => false,
    }
}

#[cfg(test)]
mod old {
    use kvorum_model::history::TermMark;

    use super::*;
    use crate::random_histories::pair;

    impl Lineage {
        pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
            self.terms.range(..=index).next_back().map(|(_, term)| *term)
        }

        pub(crate) fn mark_at(&self, index: u64) -> Option<Mark> {
            self.marks.iter().rfind(|mark| mark.index <= index).copied()
        }

        pub(crate) fn excludes_term(&self, index: u64, term: u64) -> bool {
            self.term_at(index).is_some_and(|own| own != term)
        }

        /// `mark` is the last one up to `index` in the other history.
        pub(crate) fn excludes_mark(&self, index: u64, mark: Mark) -> bool {
            self.marks_from.is_some_and(|from| from <= index) && self.mark_at(index) != Some(mark)
        }
    }

    #[test]
    fn lineage_agrees_with_old() {
        let mut counts = [0; 2];
        for seed in 0..1_000 {
            let (own, other) = pair(seed);
            let short = |TermMark { index, hash, .. }| Mark { index, hash };
            let old = Lineage {
                terms: own.terms.iter().copied().collect(),
                marks: own.marks.iter().copied().map(short).collect(),
                marks_from: (seed >= 50).then_some(TermMark::complete_from(&own.marks)),
            };
            let new = old.clone().into_summary();
            for (index, term, mark) in other.entries() {
                assert_eq!(new.term_at(index), old.term_at(index), "seed {seed}");
                assert_eq!(new.mark_at(index), old.mark_at(index), "seed {seed}");
                assert_eq!(
                    excludes(&new, index, Claim::Term(term)),
                    old.excludes_term(index, term),
                    "seed {seed}"
                );
                if let Some(mark) = mark.map(short) {
                    let expected = old.excludes_mark(index, mark);
                    assert_eq!(
                        excludes(&new, index, Claim::Mark(Some(mark))),
                        expected,
                        "seed {seed}"
                    );
                    counts[usize::from(expected)] += 1;
                }
            }
        }
        assert!(!counts.contains(&0), "{counts:?}");
    }
}
