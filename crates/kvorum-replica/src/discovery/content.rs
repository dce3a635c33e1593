//! What a member's disk holds, and what that is worth.

use kvorum_model::Revision;
use kvorum_model::history::{Answer, Claim};
use kvorum_mvcc::TermMark;
use kvorum_raft::LogId;

use super::DiskState;
use crate::history::History;
use crate::status::ReplicaStatus;

/// How far the log and the store of a member have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Whether it has received the state of its cluster. If not, it is no source for a new cluster.
    pub has_state: bool,
    /// The applied revision. The log may have later writes.
    pub revision: Revision,
    /// The last entry of the log. Of the members of one history, the one with the highest term and then index has the most.
    pub last: LogId,
}

impl Content {
    /// That of a replica.
    pub fn of(status: &ReplicaStatus) -> Content {
        // A member that joins has the earlier writes once it has the entry that added it.
        let configuration = &status.configuration;
        let was_added = configuration.has_added(status.id);
        // An initial member writes the first entry by itself.
        let has_begun = status.last.index > 1 || status.revision > 1;
        Content {
            has_state: was_added && has_begun,
            revision: status.revision,
            last: status.last,
        }
    }

    /// Whether it must be set aside when its member joins again. `marks` are those of its own state. `cluster` is what the leader
    /// has applied by the admission, which a majority has just committed; the default if that is unknown.
    ///
    /// The admission alone does not prove that the cluster has these entries. If it went on from an old disk of a sole voter, it has
    /// the same UUID, and other entries under the same terms and indexes. But an equal mark shows that one process has led the
    /// last term in both, and then equal indexes mean equal logs.
    pub fn may_be_only_copy(&self, marks: &[TermMark], cluster: &History) -> bool {
        let log = cluster.summary();
        let cluster_has = |index: u64, claim: Claim<TermMark>| match log.compare(index, claim) {
            Answer::Has => true,
            // A deletion cannot be undone, so the data is kept unless another copy is proven.
            Answer::HasAnother | Answer::NotYet | Answer::NoLongerKnown => false,
        };

        let LogId { term, index } = self.last;
        let has_same_leader = marks
            .iter()
            .any(|mark| mark.term == term && cluster_has(mark.index, Claim::Mark(Some(*mark))));
        index > 0 && !(has_same_leader && cluster_has(index, Claim::Term(term)))
    }
}

/// The identity in a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// Whether it has the cluster token of the settings.
    pub has_token: bool,
    /// The UUID of its cluster, or 0.
    pub uuid: u128,
    /// The random ID of its data.
    pub incarnation: u128,
}

/// What a starting member finds on its disks.
///
/// Notes outlast the data that they are about, for example `rm -r DIR/*`, and another cluster gives out the same member IDs. So a
/// note counts only for the incarnation that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// `None` if the directory has no member.
    pub owner: Option<Owner>,
    /// The incarnation that was removed from its cluster.
    pub removed: Option<u128>,
    /// The incarnation that has met another cluster.
    pub met_other: Option<u128>,
    /// Whether a founded-file, or data that is set aside, shows that a cluster existed.
    pub remembers: bool,
    /// Whether the log is damaged beyond repair. The member may have lost votes and entries, so it must never run under its ID again.
    pub is_damaged: bool,
}

impl Evidence {
    /// See [`PeerReport::holding`](super::PeerReport::holding).
    pub fn holding(&self) -> DiskState {
        match self.owner {
            Some(owner) if !owner.has_token => DiskState::Foreign,
            Some(owner) if self.is_damaged || self.removed == Some(owner.incarnation) => {
                DiskState::Obsolete(owner.uuid)
            }
            Some(owner) => DiskState::Data(owner.uuid),
            None if self.remembers => DiskState::Memory,
            None => DiskState::Nothing,
        }
    }

    /// See [`PeerReport::has_met_other`](super::PeerReport::has_met_other).
    pub fn has_met_other(&self) -> bool {
        self.owner
            .is_some_and(|owner| self.met_other == Some(owner.incarnation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_run_of_the_last_term_proves_another_copy() {
        let mark = TermMark {
            index: 5,
            term: 2,
            hash: 7,
        };
        let cluster = History {
            applied: LogId { term: 3, index: 30 },
            terms: [(4, 2), (20, 3)].into(),
            marks: vec![mark],
            ..History::default()
        };
        let ending_at = |index| Content {
            last: LogId { term: 2, index },
            ..Content::default()
        };
        assert!(!ending_at(19).may_be_only_copy(&[mark], &cluster));
        assert!(ending_at(20).may_be_only_copy(&[mark], &cluster));
        assert!(ending_at(19).may_be_only_copy(&[TermMark { hash: 8, ..mark }], &cluster));
        assert!(ending_at(19).may_be_only_copy(&[], &cluster));
        assert!(ending_at(19).may_be_only_copy(&[mark], &History::default()));
    }
}
