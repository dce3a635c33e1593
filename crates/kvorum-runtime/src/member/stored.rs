//! Reads the log and the store of a member that does not run.

use std::sync::Arc;

use kvorum_datadir::claim::Claim;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::log_disk::LogDisk;
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_datadir::reopen::{apply_log, recover};
use kvorum_datadir::{Directory, StartError};
use kvorum_model::Command;
use kvorum_mvcc::{AuthState, LsmStore, TermMark};
use kvorum_options::MemberOptions;
use kvorum_replica::ReplicaStatus;
use kvorum_replica::recovery::Assembly;

use super::replica_options::{machine_options, replica_options, store_options};
use crate::backup::command_of;

/// About so many bytes of entries are examined at once.
const READ_BYTES: usize = 4 << 20;

/// What the log and the store of a member say.
pub struct StoredReplica {
    /// Its revision includes all entries that are known to be committed.
    pub status: ReplicaStatus,
    pub marks: Vec<TermMark>,
    pub(crate) history: History,
    revision_max: Option<i64>,
    pub auth: Arc<AuthState>,
    /// Whether no client has stored anything here, and no other member can rely on a vote or an entry of this one.
    pub is_unused: bool,
}

impl StoredReplica {
    pub fn as_kept(&self) -> Dataset {
        Dataset {
            revision_max: self.revision_max,
            ..Dataset::of(&self.status, self.history.clone())
        }
    }
}

/// Calls [`recover`] with the member's settings. `boot` is the ID of this process, or 0 if the replica will not run.
pub fn open(
    options: &MemberOptions,
    directory: &mut Directory,
    boot: u64,
) -> Result<(Assembly<LogDisk, LsmStore>, Option<String>), StartError> {
    let replica_options = replica_options(options, &directory.identity, boot)?;
    let store_options = store_options(options, &directory.identity);
    recover(
        directory,
        replica_options,
        &store_options,
        machine_options(options),
    )
}

/// Recovers the member's log and store as a start does.
pub fn read(
    options: &MemberOptions,
    identity: &Identity,
    claim: &Claim,
) -> Result<StoredReplica, StartError> {
    let mut directory = Directory::of(options, identity.clone(), claim.clone());
    let (mut assembly, damage) = open(options, &mut directory, 0)?;
    if let Some(why) = damage {
        return Err(StartError::directory(options, why));
    }
    let mut status = assembly.replica.status();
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
    apply_log(&mut assembly, committed).map_err(StartError::Other)?;
    status.revision = assembly.apply.machine().revision();
    status.cluster = assembly.apply.machine().cluster();

    let view = assembly.apply.machine().reader().view();
    let auth = view.auth();
    let is_blank = status.revision <= 1 && auth.users().next().is_none() && auth.roles().next().is_none();
    Ok(StoredReplica {
        marks: view.term_marks().to_vec(),
        history: History::of(&view, identity.cluster_uuid),
        revision_max: revision_max(&assembly, status.last.index),
        auth,
        is_unused: is_blank && (was_always_alone || is_before_first_election(&status)),
        status,
    })
}

/// The highest revision that the log up to `last` can lead to; `None` if its entries do not show that.
///
/// The remaining entries may be uncommitted, so they are only counted, and never reach the member's store.
fn revision_max(assembly: &Assembly<LogDisk, LsmStore>, last: u64) -> Option<i64> {
    let reader = assembly.log.reader();
    let mut revision = assembly.apply.machine().revision();
    let mut index = assembly.apply.applied().index;
    while index < last {
        let entries = reader.fetch(index + 1, last, READ_BYTES).ok()?;
        index = entries.last()?.index;
        for command in entries.iter().filter_map(command_of) {
            match command {
                Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::LeaseRevoke { .. } => {
                    revision += 1
                }
                Command::Batch(_) | Command::StandbyPart(_) => return None,
                _ => {}
            }
        }
    }
    Some(revision)
}

/// Whether an initial member has only the entry that it wrote by itself, in term 1. Each vote raises the term.
pub fn is_before_first_election(status: &ReplicaStatus) -> bool {
    status.term <= 1 && status.last.index <= 1
}
