//! Reads of leases and their keys. A renewal never waits for the threads of long reads, because its lease could expire.

use bytes::Bytes;
use kvorum_model::{Access, Caller};
use kvorum_mvcc::{LeaseRecord, StoreError, walk_at_most};
use tokio::task::JoinSet;
use tonic::Status;

use super::reads::{Reads, TINY_WALK_KEYS, state_status};
use crate::fair::for_this_connection;
use crate::replica::local::{AtRevision, LocalState, StateError};

/// Number of leases whose permissions are checked in one turn on a blocking thread.
const LEASES_PER_TURN: usize = 1024;
/// A lease with more keys than this is large. Keys that were deleted recently count too.
const LARGE_LEASE_KEYS: u64 = 512;

impl Reads {
    /// All leases.
    pub(super) async fn leases(&self) -> Result<AtRevision<Vec<LeaseRecord>>, Status> {
        self.long(|state| state.leases()).await
    }

    /// The keys of a lease; `None` if there is no such lease.
    pub(super) async fn lease_keys(&self, id: i64) -> Result<AtRevision<Option<Vec<Bytes>>>, Status> {
        if let Some(keys) = if_tiny(|| self.state().lease_keys(id)) {
            return keys;
        }
        self.long(move |state| state.lease_keys(id)).await
    }

    pub(in crate::member) fn is_large_lease(&self, id: i64) -> bool {
        let keys = walk_at_most(LARGE_LEASE_KEYS, || self.state().lease_keys(id));
        matches!(keys, Err(StateError::Failed(StoreError::TooFar)))
    }

    /// Enough keys of a lease to decide whether the caller may write all of them.
    pub(super) async fn keys_deciding_renewal(&self, id: i64, caller: &Caller) -> Result<Vec<Bytes>, Status> {
        if let Some(keys) = if_tiny(|| self.state().deciding_lease_keys(id, caller, Access::Write)) {
            return keys;
        }

        let (state, caller) = (self.state().clone(), caller.clone());
        let search = move || state.deciding_lease_keys(id, &caller, Access::Write);

        // A stream does not poll its renewals while its client does not read, and must not keep a thread's place
        // meanwhile. So the search is a task, which the set aborts if the renewal is dropped.
        let threads = self.renewal_threads.clone();
        let mut task = JoinSet::new();
        task.spawn(for_this_connection(async move { threads.run(search).await }));
        match task.join_next().await {
            Some(Ok(keys)) => keys?.map_err(state_status),
            _ => Err(Status::unavailable("etcdserver: server stopped")),
        }
    }

    /// Enough keys of these leases to decide whether the caller may read all of them.
    pub(super) async fn keys_deciding_list(
        &self,
        leases: &[LeaseRecord],
        caller: &Caller,
    ) -> Result<Vec<Bytes>, Status> {
        let mut keys = Vec::new();
        for part in leases.chunks(LEASES_PER_TURN) {
            let (part, caller) = (part.to_vec(), caller.clone());
            let search = move |state: &dyn LocalState| -> Result<Vec<Bytes>, StateError> {
                for lease in part {
                    keys.extend(state.deciding_lease_keys(lease.id, &caller, Access::Read)?);
                }
                Ok(keys)
            };
            keys = self.long(search).await?;
        }
        Ok(keys)
    }
}

/// Runs a read on this thread. Returns `None` if it scans more than a few records, including deleted ones.
fn if_tiny<T>(read: impl FnOnce() -> Result<T, StateError>) -> Option<Result<T, Status>> {
    match walk_at_most(TINY_WALK_KEYS, read) {
        Err(StateError::Failed(StoreError::TooFar)) => None,
        result => Some(result.map_err(state_status)),
    }
}
