//! Async access to the local state. Short reads run on the caller's thread, long ones on a blocking thread. Large
//! answers reserve memory in a [`Budget`].

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    KeyRange, KeyValue, RangeRequest, RangeResponse, ResponseOp, Revision, TxnRequest, TxnResponse,
};
use kvorum_mvcc::{LeaseRecord, Listing, Measure, Reserve, StoreError, walk_at_most};
use tonic::Status;

pub use crate::blocking::blocking;
use crate::budget::{Budget, Held};
use crate::handle::ReplicaHandle;
use crate::local::{AtRevision, LocalState, StateError};

/// A range request that may read more keys than this always runs on a blocking thread.
const SHORT_WALK_KEYS: u64 = 1024;
/// Maximum number of records that a read may scan on the caller's thread. A longer scan would delay other requests.
/// Deleted keys and old versions count, so even a read of a few live keys can exceed the limit.
const SHORT_WALK_RECORDS: u64 = 4 * SHORT_WALK_KEYS;
/// Answers up to this size, in bytes, need no memory reservation from the [`Budget`].
const SMALL_ANSWER_BYTES: usize = 1024 * 1024;

/// Async access to the local state.
#[derive(Clone, Debug)]
pub struct Reads {
    handle: ReplicaHandle,
    budget: Budget,
}

/// An answer with its memory reservation.
pub struct Answered<T> {
    /// The answer and its revision.
    pub seen: AtRevision<T>,
    /// The reserved memory, which is released on drop; `None` if the answer is small.
    pub held: Option<Held>,
}

/// The answer to a range request.
pub enum Listed {
    /// All records are in memory.
    Read(RangeResponse),
    /// The answer is large. Its size is known, but its records are not read yet.
    Unread(Listing),
}

impl Reads {
    /// Creates a reader for the state of this replica. Large answers reserve memory in `budget`.
    pub fn new(handle: ReplicaHandle, budget: Budget) -> Self {
        Reads { handle, budget }
    }

    /// Reserves memory for reading ahead of a client; `None` if other answers may need it.
    pub fn reserve_read_ahead(&self, bytes: usize) -> Option<Held> {
        self.budget.reserve_spare(bytes).map(Held::new)
    }

    /// Reads a range, and reserves memory if the answer is large.
    pub(super) async fn range_within_budget(
        &self,
        request: RangeRequest,
    ) -> Result<Answered<RangeResponse>, Status> {
        let state = self.handle.state().clone();
        let may_be_short = may_be_short(&*state, &request);
        let read =
            move |state: &dyn LocalState, reserve: &Reserve<'_>| state.range_reserving(&request, reserve);
        self.within_budget(state, may_be_short, read, range_bytes).await
    }

    /// Reads a range. For a large answer, only computes the size and returns [`Listed::Unread`], so that the caller can
    /// stream the records. If the key index cannot supply the size, as for a filtered range, reads all records now.
    pub(super) async fn list(
        &self,
        request: RangeRequest,
        measure: Measure,
    ) -> Result<Answered<Listed>, Status> {
        let state = self.handle.state();
        if may_be_short(&**state, &request)
            && let Some(seen) = if_short(|| state.range(&request, SMALL_ANSWER_BYTES))
        {
            let seen = seen.map_err(state_status)?.map(Listed::Read);
            return Ok(Answered { seen, held: None });
        }
        let read = move |state: &dyn LocalState, reserve: &Reserve<'_>| match state.list(&request, measure)? {
            Some(seen) if reserve(listing_bytes(&seen.answer)) < listing_bytes(&seen.answer) => {
                Err(StateError::TooLarge)
            }
            Some(seen) => Ok(seen.map(Listed::Unread)),
            None => Ok(state.range_reserving(&request, reserve)?.map(Listed::Read)),
        };
        let bytes = |listed: &Listed| match listed {
            Listed::Read(answer) => range_bytes(answer),
            Listed::Unread(listing) => listing_bytes(listing),
        };
        self.within_budget(state.clone(), false, read, bytes).await
    }

    /// Runs a read-only transaction, and reserves memory if the answer is large.
    pub(super) async fn txn_within_budget(&self, txn: TxnRequest) -> Result<Answered<TxnResponse>, Status> {
        let state = self.handle.state().clone();
        let may_be_short = state.facts().keys <= SHORT_WALK_KEYS || touches_only_points(&txn);
        let read =
            move |state: &dyn LocalState, reserve: &Reserve<'_>| state.read_txn_reserving(&txn, reserve);
        self.within_budget(state, may_be_short, read, txn_bytes).await
    }

    /// Runs a read that may take long on a blocking thread.
    pub(super) async fn long<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn LocalState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Status> {
        let state = self.handle.state().clone();
        blocking(move || read(&*state)).await?.map_err(state_status)
    }

    /// The keys of a lease; `None` if there is no such lease.
    pub(super) async fn lease_keys(&self, id: i64) -> Result<AtRevision<Option<Vec<Bytes>>>, Status> {
        self.long(move |state| state.lease_keys(id)).await
    }

    /// All leases.
    pub(super) async fn leases(&self) -> Result<AtRevision<Vec<LeaseRecord>>, Status> {
        self.long(|state| state.leases()).await
    }

    /// Counts the keys of a range at a revision.
    pub(super) async fn count(&self, range: KeyRange, at: Revision) -> Result<i64, Status> {
        let request = RangeRequest {
            range,
            revision: at,
            count_only: true,
            ..RangeRequest::default()
        };
        let seen = self.long(move |state| state.range(&request, usize::MAX)).await?;
        Ok(seen.answer.count)
    }

    /// Runs `read` on a blocking thread, and reserves memory for a large answer. If `may_be_short` is set, first tries
    /// the read on the caller's thread. That attempt is abandoned if the scan is long or the answer is large.
    async fn within_budget<T: Send + 'static>(
        &self,
        state: Arc<dyn LocalState>,
        may_be_short: bool,
        read: impl Fn(&dyn LocalState, &Reserve<'_>) -> Result<AtRevision<T>, StateError> + Send + 'static,
        bytes_of: fn(&T) -> usize,
    ) -> Result<Answered<T>, Status> {
        if may_be_short && let Some(result) = if_short(|| read(&*state, &|_| SMALL_ANSWER_BYTES)) {
            return result
                .map(|seen| Answered { seen, held: None })
                .map_err(state_status);
        }
        let budget = self.budget.clone();
        let read_large = move || {
            let reserved = RefCell::new(budget.nothing());
            let seen = read(&*state, &|bytes| match bytes {
                ..=SMALL_ANSWER_BYTES => SMALL_ANSWER_BYTES,
                _ => reserved
                    .borrow_mut()
                    .grow_towards(bytes.saturating_add(SMALL_ANSWER_BYTES)),
            })?;
            let mut reserved = reserved.into_inner();
            reserved.shrink(bytes_of(&seen.answer));
            let held = (reserved.bytes() > 0).then(|| Held::new(reserved));
            Ok(Answered { seen, held })
        };
        blocking(read_large).await?.map_err(state_status)
    }
}

/// Runs a read on this thread. Returns `None` if the read scans too many records or the answer is too large.
fn if_short<T>(read: impl FnOnce() -> Result<T, StateError>) -> Option<Result<T, StateError>> {
    match walk_at_most(SHORT_WALK_RECORDS, read) {
        Err(StateError::TooLarge | StateError::Failed(StoreError::TooFar)) => None,
        result => Some(result),
    }
}

/// Converts an error of the local state to a gRPC status.
pub fn state_status(error: StateError) -> Status {
    match error {
        StateError::Refused(error) => kvorum_proto::status_of(&error),
        StateError::TooLarge => Status::resource_exhausted(
            "kvorum: the answer exceeds the free memory for unary answers; set `limit` in the request, or use \
             RangeStream",
        ),
        StateError::Failed(_) => Status::unavailable(error.to_string()),
    }
}

fn may_be_short(state: &dyn LocalState, request: &RangeRequest) -> bool {
    request.range.is_point()
        || state.records_of(request).unwrap_or_else(|| state.facts().keys) <= SHORT_WALK_KEYS
}

fn touches_only_points(txn: &TxnRequest) -> bool {
    let is_point = |op: &kvorum_model::RequestOp| match op {
        kvorum_model::RequestOp::Range(request) => request.range.is_point(),
        _ => false,
    };
    txn.compare.iter().all(|compare| compare.range.is_point())
        && txn.success.iter().chain(&txn.failure).all(is_point)
}

fn kv_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + size_of::<KeyValue>()
}

fn range_bytes(answer: &RangeResponse) -> usize {
    answer.kvs.iter().map(kv_bytes).sum()
}

fn listing_bytes(listing: &Listing) -> usize {
    listing.bytes + listing.records * size_of::<KeyValue>()
}

fn txn_bytes(answer: &TxnResponse) -> usize {
    let bytes = |response: &ResponseOp| match response {
        ResponseOp::Range(answer) => range_bytes(answer),
        _ => 0,
    };
    answer.responses.iter().map(bytes).sum()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_model::{Command, DeleteRangeRequest, Envelope, Origin, PutRequest};
    use kvorum_mvcc::{ApplyEntry, MemStore, Options, Payload, StateMachine};

    use super::*;

    /// Scanning 100,000 recently deleted keys takes about 150 ms. Such a read must not block a worker thread, even if
    /// the store has few live keys.
    #[test]
    fn a_range_over_many_deleted_keys_is_no_short_read() {
        let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
        let mut apply = |command| {
            let envelope = Envelope {
                time_ms: 1,
                origin: Origin::default(),
                session: None,
                caller: None,
                command,
            };
            let payload = Payload::Command(envelope.encode());
            let index = machine.applied().1 + 1;
            machine
                .apply(&[ApplyEntry {
                    index,
                    term: 1,
                    payload,
                }])
                .unwrap();
        };
        let mut put = |key: String| {
            apply(Command::Put(PutRequest {
                key: key.into(),
                ..PutRequest::default()
            }))
        };
        put("live/1".to_owned());
        (0..SHORT_WALK_RECORDS).for_each(|n| put(format!("queue/{n:05}")));
        apply(Command::DeleteRange(DeleteRangeRequest {
            range: KeyRange::prefix(b"queue/"),
            prev_kv: false,
        }));
        let reader = machine.reader();
        let count = |prefix: &[u8]| {
            let request = RangeRequest {
                range: KeyRange::prefix(prefix),
                ..RangeRequest::default()
            };
            let read = || LocalState::range(&reader, &request, SMALL_ANSWER_BYTES);
            (
                if_short(read).map(|seen| seen.unwrap().answer.count),
                read().unwrap().answer.count,
            )
        };
        assert_eq!(reader.facts().keys, 1);
        assert_eq!(count(b"live/"), (Some(1), 1));
        assert_eq!(count(b"queue/"), (None, 0));
    }
}
