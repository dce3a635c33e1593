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
