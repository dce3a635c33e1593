//! Reads the log and the store of a member that does not run.

use kvorum_mvcc::TermMark;
use kvorum_node::NodeStatus;
use kvorum_options::MemberOptions;

use super::node_options::node_options;
use crate::directory::Directory;
use crate::directory::claim::Claim;
use crate::directory::identity::Identity;
use crate::directory::recovery::{apply_log, recover};
use crate::ending::StartError;

/// What the log and the store of a member say.
pub(crate) struct StoredReplica {
    /// Its revision includes all entries that are known to be committed.
    pub(crate) status: NodeStatus,
    pub(crate) marks: Vec<TermMark>,
    /// Whether no client has stored anything here, and no other member can rely on a vote or an entry of this one.
    pub(crate) is_unused: bool,
}

/// Recovers the member's log and store as a start does.
pub(crate) fn read(
    options: &MemberOptions,
    identity: &Identity,
    claim: &Claim,
) -> Result<StoredReplica, StartError> {
    let mut directory = Directory::of(options, identity.clone(), claim.clone());
    let store_options = kvorum_mvcc::lsm::Options {
        memtable_bytes: options.memtable_bytes as u64,
        cache_bytes: options.cache_bytes as u64,
        ..kvorum_mvcc::lsm::Options::default()
    };
    let memory = options.memory_parts();
    let machine_options = kvorum_mvcc::Options {
        cache_bytes: memory.records,
        hint_bytes: memory.places,
        key_index_bytes: memory.key_index,
        skip: options.skip_entries.iter().copied().collect(),
        ..kvorum_mvcc::Options::default()
    };
    let node_options = node_options(options, identity, 0)?;
    let (mut replica, damage) = recover(&mut directory, node_options, &store_options, machine_options)?;
    if let Some(why) = damage {
        return Err(StartError::directory(options, why));
    }
    let mut status = replica.node.status();
    let configuration = &status.configuration;
    let was_always_alone = identity.initial_members == [status.id]
        && configuration.members().len() == 1
        && configuration.removed.is_empty();
    // Such a member has committed its whole log, even if a crash has kept it from noting that.
    let committed = if was_always_alone {
        status.last.index
    } else {
        status.commit
    };
    apply_log(&mut replica, committed).map_err(StartError::Other)?;
    status.revision = replica.apply.machine().revision();
    status.cluster = replica.apply.machine().cluster();

    let view = replica.apply.machine().reader().view();
    let auth = view.auth();
    let is_blank = status.revision <= 1 && auth.users().next().is_none() && auth.roles().next().is_none();
    Ok(StoredReplica {
        marks: view.term_marks().to_vec(),
        is_unused: is_blank && (was_always_alone || is_before_first_election(&status)),
        status,
    })
}

/// Whether an initial member has only the entry that it wrote by itself, in term 1. Each vote raises the term.
pub(crate) fn is_before_first_election(status: &NodeStatus) -> bool {
    status.term <= 1 && status.last.index <= 1
}
