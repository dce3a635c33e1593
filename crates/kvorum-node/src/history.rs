//! Whether two members of one cluster have committed the same entries.
//!
//! Raft guarantees that only while no majority forgets. An old disk of a sole voter, old disks of a majority, and a forced
//! cluster all begin a second history under the same UUID, perhaps with the same terms at the same indexes. So members exchange a
//! [`History`] before any message of Raft, and [`Rivals`] decides what follows from a difference.
//!
//! Invariant: two summaries of one history never differ, however far one member is behind.

mod membership;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvorum_model::history::{Answer, Claim, Summary};
use kvorum_mvcc::{ReadView, Store, TermMark};
use kvorum_raft::{Configuration, DecodeError, Index, LogId, MemberId, Term};

pub use self::membership::Membership;
pub use self::rivals::{Rival, Rivals};

/// A summary of the entries that a member has applied. It outlives the log, and travels with snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The UUID of the cluster; 0 until the entry that names it is applied.
    pub uuid: u128,
    /// The last applied entry.
    pub applied: LogId,
    /// The recent terms, by their first known index.
    pub terms: BTreeMap<Index, Term>,
    /// The first command of each recent term, in ascending order. Empty below feature level 7.
    pub marks: Vec<TermMark>,
    /// The members as of `applied`.
    pub membership: Membership,
}

/// A process with its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Witness {
    /// The ID of its member.
    pub member: MemberId,
    /// The number of its data directory.
    pub incarnation: u128,
    /// The random number of the process.
    pub boot: u64,
    /// The name of its member.
    pub name: String,
    /// What it has applied.
    pub history: History,
    /// The processes in which it has found another history. Some differences show on one side only.
    pub refused_boots: BTreeSet<u64>,
}

/// The proof that two histories differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// The entries at this index differ.
    Entry(Index),
    /// The longer history lacks a change of the members that the shorter one has.
    Members,
    /// The peer has applied this entry, which the sole voter never had.
    BeyondSoleVoter(Index),
    /// The peer has the proof.
    Reported,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Entry(index) => write!(f, "the committed entries at index {index} differ"),
            Difference::Members => write!(f, "the changes of members differ"),
            Difference::BeyondSoleVoter(index) => {
                write!(f, "the sole voter lacks the committed entry {index}")
            }
            Difference::Reported => write!(f, "the peer reports that committed entries differ"),
        }
    }
}

impl History {
    /// The history of a state.
    ///
    /// # Errors
    /// The configuration in the state is malformed.
    pub fn of<S: Store>(view: &ReadView<S>) -> Result<History, DecodeError> {
        let configuration = match view.configuration() {
            bytes if bytes.is_empty() => Configuration::default(),
            bytes => Configuration::decode(&bytes)?,
        };
        let cluster = view.cluster();
        let (term, index) = view.applied();
        Ok(History {
            uuid: cluster.uuid,
            applied: LogId { term, index },
            terms: view.terms().runs().collect(),
            marks: view.term_marks().to_vec(),
            membership: Membership::of(configuration, &cluster),
        })
    }

    /// Whether both belong to one cluster. The handshake keeps other clusters apart.
    pub fn is_comparable(&self, other: &History) -> bool {
        self.uuid != 0 && self.uuid == other.uuid
    }

    /// Why neither history can be the beginning of the other one.
    pub fn difference(&self, other: &History) -> Option<Difference> {
        if !self.is_comparable(other) {
            return None;
        }
        self.contradiction(other).or_else(|| other.contradiction(self))
    }

    /// A fact of this history that `other` should have, and lacks.
    fn contradiction(&self, other: &History) -> Option<Difference> {
        let log = other.summary();
        let runs = self
            .terms
            .iter()
            .map(|(&index, &term)| (index, Claim::Term(term)));
        let last = (self.applied.index, Claim::Term(self.applied.term));
        let marks = self
            .marks
            .iter()
            .map(|mark| (mark.index, Claim::Mark(Some(*mark))));
        for (index, claim) in runs.chain([last]).chain(marks) {
            match log.compare(index, claim) {
                Answer::HasAnother => return Some(Difference::Entry(index)),
                // A member that is far behind must be able to catch up, so only a proof counts as a difference.
                Answer::Has | Answer::NotYet | Answer::NoLongerKnown => {}
            }
        }

        let is_shorter = self.applied.index <= other.applied.index;
        (is_shorter && !other.membership.can_follow(&self.membership)).then_some(Difference::Members)
    }

    pub(crate) fn summary(&self) -> Summary<TermMark> {
        Summary {
            applied_index: self.applied.index,
            applied_term: self.applied.term,
            terms: self.terms.clone(),
            marks: self.marks.iter().map(|mark| (mark.index, *mark)).collect(),
            marks_from: Some(TermMark::complete_from(&self.marks)),
        }
    }
}

#[cfg(test)]
mod old {
    use super::*;
    use crate::random_histories::{Log, pair};

    impl History {
        fn old_contradiction(&self, other: &History) -> Option<Difference> {
            let runs = self.terms.iter().map(|(&index, &term)| LogId { term, index });
            if let Some(entry) = runs.chain([self.applied]).find(|entry| other.excludes(*entry)) {
                return Some(Difference::Entry(entry.index));
            }
            if let Some(mark) = self.marks.iter().find(|mark| other.lacks(mark)) {
                return Some(Difference::Entry(mark.index));
            }
            let is_shorter = self.applied.index <= other.applied.index;
            (is_shorter && !other.membership.can_follow(&self.membership)).then_some(Difference::Members)
        }

        /// Whether this history does not have the entry, and never will.
        fn excludes(&self, entry: LogId) -> bool {
            if entry.index > self.applied.index {
                // Terms never fall.
                return entry.term < self.applied.term;
            }
            let run = self.terms.range(..=entry.index).next_back();
            run.is_some_and(|(_, term)| *term != entry.term)
        }

        fn lacks(&self, mark: &TermMark) -> bool {
            let is_dropped = self.marks.len() >= TermMark::KEPT && mark.index < self.marks[0].index;
            mark.index <= self.applied.index && !is_dropped && !self.marks.contains(mark)
        }
    }

    fn history(log: &Log) -> History {
        History {
            uuid: 1,
            applied: LogId {
                term: log.term,
                index: log.index,
            },
            terms: log.terms.iter().copied().collect(),
            marks: log.marks.clone(),
            ..History::default()
        }
    }

    #[test]
    fn contradiction_agrees_with_old() {
        let mut counts = [0; 2];
        for seed in 0..10_000 {
            let (own, other) = pair(seed);
            let (own, other) = (history(&own), history(&other));
            let old = own.old_contradiction(&other);
            assert_eq!(own.contradiction(&other), old, "seed {seed}");
            counts[usize::from(old.is_some())] += 1;
        }
        assert!(!counts.contains(&0), "{counts:?}");
    }
}
