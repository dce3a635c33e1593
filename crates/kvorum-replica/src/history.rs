//! Whether two members of one cluster have committed the same entries.
//!
//! Raft guarantees that only while no majority forgets. An old disk of a sole voter, old disks of a majority, and a forced
//! cluster all begin a second history under the same UUID, perhaps with the same terms at the same indexes. So members exchange a
//! [`History`] before any message of Raft, and [`Rivals`] decides what follows from a difference.
//!
//! Invariant: two summaries of one history never differ, however far one member is behind.

mod membership;
mod provenance;
mod rivals;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvorum_model::history::{Answer, Claim, Summary};
use kvorum_mvcc::{ReadView, Store, TermMark};
use kvorum_raft::{Configuration, DecodeError, Index, LogId, MemberId, Term};

pub use self::membership::Membership;
pub use self::provenance::Provenance;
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
