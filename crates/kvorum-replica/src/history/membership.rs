//! The order of configurations. Indexes and terms of two histories say nothing about which one is later, but members only
//! move forward: they join, vote, and leave for good.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId};

use crate::reserved_ids;

/// The members of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Voters, learners and removed members.
    pub configuration: Configuration,
    /// The data directory of each member that has started. Two histories may give one ID to different members.
    pub incarnations: BTreeMap<MemberId, u128>,
    /// An ID for each time that the cluster was forced.
    pub forcings: BTreeSet<u64>,
    /// The forcings of other clusters that were made from a copy of a running member's disk.
    pub copies: BTreeSet<u64>,
}

/// The life of a member, in order. No request demotes a voter.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Unknown,
    Learner,
    Voter,
    Removed,
}

impl Membership {
    pub(super) fn of(configuration: Configuration, cluster: &ClusterState) -> Membership {
        let started = cluster.members.values().filter(|member| member.incarnation != 0);
        Membership {
            configuration,
            incarnations: started.map(|member| (member.id, member.incarnation)).collect(),
            forcings: reserved_ids::forcings(cluster).collect(),
            copies: reserved_ids::copies(cluster).collect(),
        }
    }

    /// Whether changes of members, or none, can lead from `earlier` to this.
    pub(super) fn can_follow(&self, earlier: &Membership) -> bool {
        let mut known = earlier.configuration.members();
        known.extend(&earlier.configuration.removed);
        let mut directories = earlier.incarnations.iter();
        known.into_iter().all(|id| self.stage(id) >= earlier.stage(id))
            && directories.all(|(id, incarnation)| !self.has_other_directory(*id, *incarnation))
            && self.forcings.is_superset(&earlier.forcings)
    }

    /// Whether the member with this data directory is a voter or a learner.
    pub(super) fn includes(&self, id: MemberId, incarnation: u128) -> bool {
        self.configuration.contains(id) && !self.has_other_directory(id, incarnation)
    }

    /// Whether `original` has recorded that this cluster was forced from a copy of one of its disks.
    pub fn is_copy_of(&self, original: &Membership) -> bool {
        self.forcings
            .difference(&original.forcings)
            .any(|forcing| original.copies.contains(forcing))
    }

    pub(super) fn has_other_directory(&self, id: MemberId, incarnation: u128) -> bool {
        self.incarnations
            .get(&id)
            .is_some_and(|known| *known != incarnation)
    }

    fn stage(&self, id: MemberId) -> Stage {
        if self.configuration.is_voter(id) {
            Stage::Voter
        } else if self.configuration.contains(id) {
            Stage::Learner
        } else if self.configuration.removed.contains(&id) {
            Stage::Removed
        } else {
            Stage::Unknown
        }
    }
}
