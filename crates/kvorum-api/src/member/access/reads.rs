//! Async access to the local state. Short reads run on the caller's thread, long ones on a blocking thread.
//! Connections take turns at both, and only tiny reads never wait. So a backlog of reads delays neither the other work
//! of a thread, such as lease renewals, nor the reads of another connection.
//!
//! An answer reserves its memory in the [`Budget`] for responses. If that memory is not free, the answer is dropped, and
//! the read waits for the memory and runs again. So a waiting read holds nothing.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use kvorum_model::{KeyValue, RangeRequest, RangeResponse, ResponseOp, SortTarget, TxnRequest, TxnResponse};
use kvorum_mvcc::{Reserve, StoreError, walk_at_most};
use kvorum_proto::Reason;
use tonic::{Code, Status};

use super::answers::Answer;
use super::mirror::Mirrors;
pub use crate::blocking::blocking;
use crate::errors::RequestError;
use crate::fair::FairQueue;
use crate::memory::budget::{Budget, Held, Reserved};
use crate::memory::{ClientMemory, PIECE_BYTES};
use crate::replica::handle::ReplicaHandle;
use crate::replica::local::{AtRevision, LocalState, StateError};

/// A read of at most this many keys runs at once.
pub(super) const TINY_WALK_KEYS: u64 = 64;
/// Maximum number of larger reads that a thread runs before it turns to its sockets and its other tasks.
const SHORT_READS_PER_ROUND: usize = 16;
/// A range request that may read more keys than this always runs on a blocking thread.
const SHORT_WALK_KEYS: u64 = 1024;
/// Maximum number of records that a read may scan on the caller's thread. A longer scan would delay other requests.
/// Deleted keys and old versions count, so even a read of a few live keys can exceed the limit.
const SHORT_WALK_RECORDS: u64 = 4 * SHORT_WALK_KEYS;
/// A read may collect this many bytes before it reserves them. A read on the caller's thread collects no more.
const SMALL_ANSWER_BYTES: usize = 1024 * 1024;
/// While memory is short, a record above this size is read on a blocking thread.
const LARGE_RECORD_BYTES: usize = 64 * 1024;
/// Memory that a read on a blocking thread may take without a reservation: a block of each run of the store, which is as large
/// as its largest value. The number of such reads follows from the budget for responses, within these bounds.
const LONG_READ_BYTES: usize = 16 << 20;
const LONG_READS: (usize, usize) = (2, 16);
/// A hash or a snapshot in etcd's format sorts all versions, with up to 50 MiB that it does not reserve. One sort may run for
/// so many bytes of the budget for responses, within these bounds.
const BUDGET_BYTES_PER_SORT: usize = 128 << 20;
const SORTS: (usize, usize) = (1, 8);
/// For each thread of the long reads, this many new lists may hold memory or wait for it.
const NEW_LISTS_PER_THREAD: usize = 4;
/// Number of blocking threads that only the permission checks of lease renewals use.
const RENEWAL_THREADS: usize = 2;

thread_local! {
    static SHORT_READS: FairQueue = FairQueue::new(SHORT_READS_PER_ROUND);
}

/// Async access to the local state.
#[derive(Clone, Debug)]
pub struct Reads {
    handle: ReplicaHandle,
    memory: ClientMemory,
    pub(super) threads: FairQueue,
    sorts: FairQueue,
    pub(super) new_lists: FairQueue,
    pub(super) renewal_threads: FairQueue,
    pub(in crate::member) large_revocations: FairQueue,
    pub(super) mirrors: Mirrors,
}

/// An answer with its memory reservation.
pub struct Answered<T> {
    /// The answer and its revision.
    pub seen: AtRevision<T>,
    /// The reserved memory, which is released on drop; `None` if the answer is small.
    pub held: Option<Held>,
}

/// The result of one run of a read.
enum Attempt<T> {
    Done(Result<Answered<T>, StateError>),
    /// The answer needs this many bytes, which are not free.
    Needs(usize),
}

impl Reads {
    /// Creates a reader for the state of this replica. Answers reserve memory in `budget`. The other limits of
    /// [`ClientMemory`] follow from its size.
    pub fn new(handle: ReplicaHandle, budget: Budget) -> Self {
        let threads = (budget.max() / LONG_READ_BYTES).clamp(LONG_READS.0, LONG_READS.1);
        let sorts = (budget.max() / BUDGET_BYTES_PER_SORT).clamp(SORTS.0, SORTS.1);
        Reads {
            handle,
            memory: ClientMemory::new(budget),
            threads: FairQueue::new(threads),
            sorts: FairQueue::new(sorts),
            new_lists: FairQueue::new(NEW_LISTS_PER_THREAD * threads),
            renewal_threads: FairQueue::new(RENEWAL_THREADS),
            large_revocations: FairQueue::new(1),
            mirrors: Mirrors::default(),
        }
    }

    /// The budgets for the requests of clients.
    pub fn memory(&self) -> &ClientMemory {
        &self.memory
    }

    /// Reads a range in one part.
    pub(super) async fn whole(
        &self,
        request: RangeRequest,
        deadline: Instant,
    ) -> Result<Answered<RangeResponse>, RequestError> {
        let state = self.handle.state();
        let reserved = match self.large_record(&request) {
            Some(bytes) => Some(Box::pin(self.reserve(bytes, deadline)).await?),
            None => None,
        };
        let may_be_short = reserved.is_none()
            && (request.range.is_point() || admit_short(keys_to_read(&**state, &request)).await);
        let read =
            move |state: &dyn LocalState, reserve: &Reserve<'_>| state.range_reserving(&request, reserve);
        self.within_budget(state, may_be_short, reserved, deadline, read, range_bytes)
            .await
    }

    /// The size of the answer for a single key, if memory is short and the index shows a large record. Such a read
    /// should wait before it runs, and not delay the other requests of its thread.
    fn large_record(&self, request: &RangeRequest) -> Option<usize> {
        let budget = self.memory.responses();
        if budget.has_spare(0) || !request.range.is_point() || request.keys_only || request.count_only {
            return None;
        }
        let key = &request.range.key;
        let bytes = key.len() + self.handle.state().value_bytes(key)? + size_of::<KeyValue>();
        (bytes > LARGE_RECORD_BYTES && bytes <= budget.max()).then_some(bytes)
    }

    /// Reads a range on the caller's thread; `None` if that takes long, or if the answer is large or has to wait.
    pub(super) async fn whole_if_short(
        &self,
        request: &RangeRequest,
    ) -> Option<Result<Answered<RangeResponse>, RequestError>> {
        let state = &**self.handle.state();
        if !admit_short(keys_to_read(state, request)).await {
            return None;
        }
        let seen = if_short(|| state.range(request, SMALL_ANSWER_BYTES))?;
        match covered(seen, range_bytes, self.memory.responses(), None) {
            Attempt::Done(answered) => Some(answered.map_err(RequestError::from)),
            Attempt::Needs(_) => None,
        }
    }

    /// Runs a read-only transaction.
    pub(super) async fn txn(
        &self,
        txn: TxnRequest,
        deadline: Instant,
    ) -> Result<Answered<TxnResponse>, RequestError> {
        let state = self.handle.state();
        let may_be_short = touches_only_points(&txn) || admit_short(state.facts().keys).await;
        let read =
            move |state: &dyn LocalState, reserve: &Reserve<'_>| state.read_txn_reserving(&txn, reserve);
        self.within_budget(state, may_be_short, None, deadline, read, txn_bytes)
            .await
    }

    /// Like [`Self::txn`], but a large answer has placeholders.
    pub(super) async fn txn_in_parts(
        &self,
        txn: TxnRequest,
        deadline: Instant,
    ) -> Result<Answer, RequestError> {
        let state = self.state();
        if (touches_only_points(&txn) || admit_short(state.facts().keys).await)
            && let Some(seen) = if_short(|| state.read_txn(&txn, SMALL_ANSWER_BYTES))
            && let Attempt::Done(answered) = covered(seen, txn_bytes, self.memory.responses(), None)
        {
            return Ok(answered?.into());
        }
        let long = async {
            let unread = self.long(move |state| state.unread_txn(&txn)).await?;
            self.answer(unread, true, deadline).await
        };
        Box::pin(long).await
    }

    pub(super) fn state(&self) -> &Arc<dyn LocalState> {
        self.handle.state()
    }

    /// Runs a read that may take long on a blocking thread.
    pub(super) async fn long<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn LocalState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Status> {
        let state = self.handle.state().clone();
        self.threads
            .read(move || read(&*state))
            .await?
            .map_err(state_status)
    }

    /// Runs a read that sorts all versions on a blocking thread. Such reads can take minutes, so they have a queue of their own.
    pub async fn sorting<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn LocalState) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Status> {
        let state = self.handle.state().clone();
        self.sorts
            .read(move || read(&*state))
            .await?
            .map_err(state_status)
    }

    /// Waits in the queue of [`Self::sorting`]. The caller may sort until it drops the result.
    pub async fn place_to_sort(&self) -> impl Send + use<> {
        self.sorts.place().await
    }

    /// Runs `work` on a blocking thread, as one of a limited number of long reads.
    pub async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.threads.run(work).await
    }

    /// Waits for memory for an answer.
    pub(super) async fn reserve(&self, bytes: usize, deadline: Instant) -> Result<Reserved, Status> {
        let budget = self.memory.responses();
        if bytes > budget.max() {
            return Err(state_status(StateError::TooLarge));
        }
        budget.reserve_until(bytes, deadline).await.ok_or_else(|| {
            Status::resource_exhausted(
                "kvorum: timed out waiting for memory for the response; retry, or raise KVORUM_MEMORY_BUDGET",
            )
        })
    }

    /// Runs `read` until its answer has a reservation. If `may_be_short` is set, first tries the read on the caller's
    /// thread. That attempt is abandoned if the scan is long or the answer is large.
    pub(super) async fn within_budget<T: Send + 'static>(
        &self,
        state: &Arc<dyn LocalState>,
        mut may_be_short: bool,
        mut reserved: Option<Reserved>,
        deadline: Instant,
        mut read: impl Fn(&dyn LocalState, &Reserve<'_>) -> Result<AtRevision<T>, StateError> + Send + 'static,
        bytes_of: fn(&T) -> usize,
    ) -> Result<Answered<T>, RequestError> {
        let budget = self.memory.responses();
        loop {
            let attempt;
            if may_be_short && let Some(seen) = if_short(|| read(&**state, &|_| SMALL_ANSWER_BYTES)) {
                attempt = covered(seen, bytes_of, budget, reserved);
            } else {
                may_be_short = false;
                let (state, budget) = (state.clone(), budget.clone());
                let work = move || {
                    let attempt = growing(|reserve| read(&*state, reserve), bytes_of, &budget, reserved);
                    (attempt, read)
                };
                // Boxed, so that the future of a short read stays small.
                (attempt, read) = Box::pin(self.threads.read(work)).await?;
            }
            let bytes = match attempt {
                Attempt::Done(answered) => return Ok(answered?),
                Attempt::Needs(bytes) => bytes,
            };
            reserved = Some(Box::pin(self.reserve(bytes, deadline)).await?);
            may_be_short &= bytes <= LARGE_RECORD_BYTES;
        }
    }
}

/// Runs a read whose reservation grows with its answer.
fn growing<T>(
    read: impl FnOnce(&Reserve<'_>) -> Result<AtRevision<T>, StateError>,
    bytes_of: fn(&T) -> usize,
    budget: &Budget,
    reserved: Option<Reserved>,
) -> Attempt<T> {
    let (reserved, reached) = (
        RefCell::new(reserved.unwrap_or_else(|| budget.nothing())),
        Cell::new(0),
    );
    let seen = read(&|bytes| {
        reached.set(bytes.max(reached.get()));
        match bytes {
            ..=SMALL_ANSWER_BYTES => SMALL_ANSWER_BYTES,
            _ => reserved
                .borrow_mut()
                .grow_towards(bytes.saturating_add(SMALL_ANSWER_BYTES)),
        }
    });
    let reached = reached.get();
    match seen {
        // The size of the answer is unknown, so the next attempt gets twice as much.
        Err(StateError::TooLarge) if (1..=budget.max()).contains(&reached) => {
            Attempt::Needs((2 * reached).min(budget.max() / 2).max(reached))
        }
        seen => covered(seen, bytes_of, budget, Some(reserved.into_inner())),
    }
}

/// Makes the reservation as large as the answer, if the budget allows that.
fn covered<T>(
    seen: Result<AtRevision<T>, StateError>,
    bytes_of: fn(&T) -> usize,
    budget: &Budget,
    reserved: Option<Reserved>,
) -> Attempt<T> {
    let bytes = seen.as_ref().map_or(0, |seen| bytes_of(&seen.answer));
    let mut held = None;
    if bytes > PIECE_BYTES {
        let mut reserved = reserved.unwrap_or_else(|| budget.nothing());
        reserved.shrink(bytes);
        if bytes > reserved.bytes() && !reserved.grow(bytes - reserved.bytes()) {
            return Attempt::Needs(bytes);
        }
        held = Some(reserved.into());
    }
    Attempt::Done(seen.map(|seen| Answered { seen, held }))
}

/// Runs a read on this thread. Returns `None` if the read scans too many records or the answer is too large.
fn if_short<T>(read: impl FnOnce() -> Result<T, StateError>) -> Option<Result<T, StateError>> {
    match walk_at_most(SHORT_WALK_RECORDS, read) {
        Err(StateError::TooLarge | StateError::Failed(StoreError::TooFar)) => None,
        result => Some(result),
    }
}

impl From<StateError> for RequestError {
    fn from(error: StateError) -> Self {
        let status = match error {
            StateError::Refused(error) => return RequestError::refused_read(error),
            StateError::TooLarge => Reason::AnswerTooLarge.refusal(
                Code::ResourceExhausted,
                "kvorum: the answer is too large: it must be built in memory and exceeds KVORUM_RANGE_BYTES_MAX; set `limit` in the request, \
                 or read the range in key order with Range or RangeStream",
            ),
            StateError::Failed(_) => Status::unavailable(error.to_string()),
        };
        status.into()
    }
}

/// Converts an error of the local state to a gRPC status.
pub fn state_status(error: StateError) -> Status {
    RequestError::from(error).into()
}

/// Estimates how many keys a range request reads.
pub(super) fn keys_to_read(state: &dyn LocalState, request: &RangeRequest) -> u64 {
    match state.records_of(request) {
        Some(keys) => keys,
        // A lock of etcd's client libraries looks for its predecessor. Its queue is usually short, however large the store is.
        None if request.limit == 1 && request.sort_target == SortTarget::Create => {
            state.facts().keys.min(SHORT_WALK_KEYS)
        }
        None => state.facts().keys,
    }
}

/// Waits until a read of so many keys may run on this thread. Returns false at once if it needs a blocking thread.
pub(super) async fn admit_short(keys: u64) -> bool {
    if keys > SHORT_WALK_KEYS {
        return false;
    }
    if keys > TINY_WALK_KEYS {
        // Boxed, so that the future of a tiny read stays small.
        Box::pin(async {
            let queue = SHORT_READS.with(FairQueue::clone);
            // The place stays taken while the other tasks run, so it admits one read in each round of the scheduler.
            let _place = queue.place().await;
            tokio::task::yield_now().await;
        })
        .await;
    }
    true
}

fn touches_only_points(txn: &TxnRequest) -> bool {
    let is_point = |op: &kvorum_model::RequestOp| match op {
        kvorum_model::RequestOp::Range(request) => request.range.is_point(),
        _ => false,
    };
    txn.compare.iter().all(|compare| compare.range.is_point())
        && txn.success.iter().chain(&txn.failure).all(is_point)
}

pub(super) fn kv_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + size_of::<KeyValue>()
}

pub(super) fn range_bytes(answer: &RangeResponse) -> usize {
    answer.kvs.iter().map(kv_bytes).sum()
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
    use kvorum_model::{Command, DeleteRangeRequest, KeyRange, LogEntry, Origin, PutRequest};
    use kvorum_mvcc::{ApplyEntry, MemStore, Options, Payload, StateMachine};

    use super::*;

    /// Scanning 100,000 recently deleted keys takes about 150 ms. Such a read must not block a worker thread, even if
    /// the store has few live keys.
    #[test]
    fn a_range_over_many_deleted_keys_is_no_short_read() {
        let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
        let mut apply = |command: Command| {
            let envelope = LogEntry {
                time_ms: 1,
                origin: Origin::default(),
                once: None,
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

    #[tokio::test]
    async fn a_backlog_of_short_reads_lets_other_tasks_of_the_thread_pass() {
        let reads: Vec<_> = (0..1000)
            .map(|_| tokio::spawn(admit_short(SHORT_WALK_KEYS)))
            .collect();
        assert!(tokio::spawn(admit_short(1)).await.unwrap());
        let ahead = reads.iter().filter(|read| read.is_finished()).count();
        assert!(ahead <= 4 * SHORT_READS_PER_ROUND, "{ahead} reads ran first");
        for read in reads {
            assert!(read.await.unwrap());
        }
    }
}
