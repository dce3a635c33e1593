//! Voters whose removal has begun, but whose votes Raft still needs (MB13).
//!
//! The state machine deletes a member's record when it applies the joint configuration. The others may need that member to elect
//! a leader until the final configuration is committed, so it must keep its connections for that long.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvorum_model::MemberRecord;
use kvorum_mvcc::ClusterState;
use kvorum_raft::{MemberId, Raft};

use crate::interface::Effect;
use crate::replica::{Context, Replica};

/// The voters that the applied configuration removes, with their last records. After a restart there is no record, and the voter
/// reports its addresses when it connects.
#[derive(Debug)]
pub(super) struct Leaving(BTreeMap<MemberId, Option<MemberRecord>>);

impl Leaving {
    pub(super) fn new(raft: &Raft) -> Leaving {
        Leaving(
            raft.applied_configuration()
                .leaving()
                .map(|id| (id, None))
                .collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Replica {
    /// The applied members and settings, as peer connections must see them: a leaving voter is still a member.
    pub fn cluster_with_leaving(&self) -> Arc<ClusterState> {
        let mut cluster = self.cluster.clone();
        for (id, record) in &self.membership.leaving.0 {
            let cluster = Arc::make_mut(&mut cluster);
            cluster.removed.remove(id);
            if let Some(record) = record {
                cluster.members.insert(*id, record.clone());
            }
        }
        cluster
    }

    /// Follows applied entries. `changed` is set if they have changed the members or the settings.
    pub(crate) fn follow_cluster(&mut self, context: &mut Context<'_>, changed: Option<Arc<ClusterState>>) {
        let leaving = || self.raft.applied_configuration().leaving();
        if changed.is_none() && leaving().eq(self.membership.leaving.0.keys().copied()) {
            return;
        }
        let before = self.cluster_with_leaving();
        let records = leaving().map(|id| (id, before.members.get(&id).cloned()));
        self.membership.leaving = Leaving(records.collect());
        if let Some(cluster) = changed {
            self.cluster = cluster;
        }
        context
            .out
            .push(Effect::ClusterChanged(self.cluster_with_leaving()));
    }
}
