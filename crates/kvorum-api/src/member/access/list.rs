//! The answer to a range request, in parts that are read while the client receives the earlier ones.
//!
//! - The first part fixes the revision. Every part carries it, and shows the keyspace at the requested revision.
//! - The caller is identified once, so a login's token may expire on the way. Its permission and an API token are checked for each part.
//! - While the client reads, a view of the store stays open, so a compaction does not disturb the list. A client that
//!   stalls loses that view. Its list then fails if its revision is compacted.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_model::{
    Access, Caller, KeyRange, KeyValue, RangeRequest, RangeResponse, Revision, SortOrder, SortTarget,
};
use kvorum_mvcc::{Measure, Metadata, Reserve};
use kvorum_proto::status_of;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::reads::{Answered, Reads, range_bytes, state_status};
use crate::audit::{RequestAudit, Subject};
use crate::auth::api_tokens::has_ended;
use crate::context::Context;
use crate::errors::RequestError;
use crate::fair::for_this_connection;
use crate::member::MemberApi;
use crate::memory::budget::{Budget, Held};
use crate::replica::handle::ReplicaHandle;
use crate::replica::local::{AtRevision, LocalState, StateError};

/// Maximum number of records in one part.
const PART_RECORDS: usize = 8192;
/// Parts grow from the first size to the second while memory is plentiful. Each part costs a switch to another thread
/// and a search of all levels of the store.
const PART_BYTES_MIN: usize = 256 * 1024;
const PART_BYTES_MAX: usize = 6 * 1024 * 1024;
/// A view keeps its memtables in memory, so a waiting list exchanges it for a newer one at this interval.
const VIEW_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// A list sees the progress of its client only when a whole part is sent. It therefore waits as long as its largest part
/// takes at this rate, and at least for `PATIENCE_MIN`. While memory is short, new lists have only small parts.
const CLIENT_BYTES_PER_SECOND_MIN: usize = 64 * 1024;
const PATIENCE_MIN: Duration = Duration::from_secs(5);
/// Maximum time that a part after the first waits for memory, unless the request timeout is longer.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(60);

/// Some records of an answer, with the revision for its header. Only the last part has `more` and `count`.
pub type Part = Answered<RangeResponse>;

/// The answer to a range request.
pub struct List {
    pub(super) first: Part,
    rest: Option<Box<Rest>>,
}

/// What the encoding of a whole answer must know before its records are read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListSize {
    /// The sum of the sizes of the records, according to a [`Measure`].
    pub bytes: usize,
    /// Whether the limit leaves records out.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit and of filters.
    pub count: i64,
}

/// Whether the records of the answer are those of several keys, in the order of the store.
pub(super) fn can_come_in_parts(request: &RangeRequest) -> bool {
    let in_key_order = request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend;
    in_key_order && !request.range.is_point() && !request.count_only
}

impl List {
    pub(super) fn of(first: Part) -> List {
        List { first, rest: None }
    }

    pub(super) async fn begin(
        api: &MemberApi,
        context: &Context,
        caller: Option<Caller>,
        request: RangeRequest,
    ) -> Result<List, RequestError> {
        let mut rest = Box::new(Rest {
            handle: api.handle.clone(),
            reads: api.reads.clone(),
            audit: context.audit.clone(),
            caller,
            api_token: context.api_token().copied(),
            range: request.range.clone(),
            revision: None,
            cursor: Some(Cursor { request, passed: 0 }),
            view: None,
            patience: PATIENCE_MIN,
            part_bytes: PART_BYTES_MIN,
        });
        // A list reserves memory before it waits for a thread, so the backlog of one connection could reserve all of it.
        let _place = api.reads.new_lists.place().await;
        let first = rest.next(context.deadline).await?;
        Ok(List {
            first,
            rest: rest.cursor.is_some().then_some(rest),
        })
    }

    /// The revision for the header: that of the store when the first part was read.
    pub fn revision(&self) -> Revision {
        self.first.seen.revision
    }

    /// Whether the first part is the whole answer.
    pub fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    /// The value of the only key that was read; `None` if that key does not exist.
    pub fn into_value(mut self) -> Option<Bytes> {
        self.first.seen.answer.kvs.pop().map(|kv| kv.value)
    }

    /// The first part, which is the whole answer unless the context has allowed parts.
    pub fn into_first(self) -> Part {
        self.first
    }

    /// Measures the whole answer. With filters, this reads all records.
    pub async fn size(&mut self, measure: Measure) -> Result<ListSize, Status> {
        let mut size = ListSize::default();
        size.add(&self.first.seen.answer, measure);
        let Some(rest) = &mut self.rest else {
            return Ok(size);
        };
        let (state, cursor) = (
            rest.view.clone().unwrap_or_else(|| rest.state()),
            rest.cursor.clone(),
        );
        let measured = rest
            .reads
            .threads
            .read(move || size.with_rest(&*state, cursor, measure));
        measured.await?.map_err(state_status)
    }

    /// All parts. A task reads one part ahead of the caller.
    pub fn into_parts(self) -> Parts {
        let budget = self
            .rest
            .as_ref()
            .map(|rest| rest.reads.memory().responses().clone());
        let (sender, later) = mpsc::channel(1);
        if let Some(rest) = self.rest {
            tokio::spawn(for_this_connection(rest.feed(sender)));
        }
        Parts {
            first: Some(self.first),
            later,
            budget,
            records: VecDeque::new(),
            held: None,
            chunk: Chunk::default(),
        }
    }
}

impl ListSize {
    fn add(&mut self, part: &RangeResponse, measure: Measure) {
        self.bytes += part
            .kvs
            .iter()
            .map(|kv| measure(kv.key.len(), &Metadata::of(kv)))
            .sum::<usize>();
        (self.more, self.count) = (part.more, part.count);
    }

    fn with_rest(
        mut self,
        state: &dyn LocalState,
        mut cursor: Option<Cursor>,
        measure: Measure,
    ) -> Result<ListSize, StateError> {
        if let Some(Cursor { request, passed }) = &cursor
            && let Some(AtRevision { answer: listing, .. }) = state.list(request, measure)?
        {
            return Ok(ListSize {
                bytes: self.bytes + listing.bytes,
                more: listing.more,
                count: passed + listing.count,
            });
        }
        while let Some(place) = cursor {
            let part;
            (part, cursor) = place.read(state, 4 * PART_BYTES_MIN)?.answer;
            self.add(&part, measure);
        }
        Ok(self)
    }
}

/// A place in a list.
#[derive(Clone)]
struct Cursor {
    /// The request for the rest of the list.
    request: RangeRequest,
    /// The number of keys before that rest, regardless of filters.
    passed: i64,
}

impl Cursor {
    /// Reads the next part, and returns it with the place behind it, unless it is the last.
    fn read(
        &self,
        state: &dyn LocalState,
        bytes_max: usize,
    ) -> Result<AtRevision<(RangeResponse, Option<Cursor>)>, StateError> {
        let mut request = self.request.clone();
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX);
        let is_filtered = request.is_filtered();
        let records_max = if is_filtered {
            PART_RECORDS
        } else {
            PART_RECORDS.min(limit)
        };
        let read = if request.keys_only {
            LocalState::page_of_keys
        } else {
            LocalState::page
        };
        let AtRevision {
            revision,
            answer: page,
        } = read(state, &request.range, request.revision, records_max, bytes_max)?;
        if request.revision <= 0 {
            request.revision = revision;
        }
        let passed = self.passed + page.kvs.len() as i64;
        let mut part = RangeResponse {
            kvs: page.kvs,
            more: false,
            count: 0,
        };
        part.kvs.retain(|kv| request.admits(kv));
        part.more = part.kvs.len() > limit;
        part.kvs.truncate(limit);
        let Some(next) = page.next else {
            part.count = passed;
            return Ok(AtRevision {
                revision,
                answer: (part, None),
            });
        };
        request.range.key = next;
        if part.kvs.len() < limit {
            if request.limit > 0 {
                request.limit -= part.kvs.len() as i64;
            }
            return Ok(AtRevision {
                revision,
                answer: (part, Some(Cursor { request, passed })),
            });
        }
        // The limit is reached. This counts the other keys, and finds out whether one of them passes the filters.
        let others = RangeRequest {
            limit: 1,
            keys_only: true,
            count_only: !is_filtered,
            ..request
        };
        let others = state.range(&others, usize::MAX)?.answer;
        part.more |= !is_filtered || !others.kvs.is_empty();
        part.count = passed + others.count;
        Ok(AtRevision {
            revision,
            answer: (part, None),
        })
    }
}

/// The parts of a list that are not read yet.
struct Rest {
    handle: ReplicaHandle,
    reads: Reads,
    audit: RequestAudit,
    caller: Option<Caller>,
    api_token: Option<kvorum_model::TokenHash>,
    range: KeyRange,
    /// The revision for the header; `None` before the first part.
    revision: Option<Revision>,
    /// `None` after the last part.
    cursor: Option<Cursor>,
    view: Option<Arc<dyn LocalState>>,
    /// How long the list waits for its client or for memory before it closes the view.
    patience: Duration,
    part_bytes: usize,
}

impl Rest {
    /// The newest state in which the list's revision is not compacted, as far as one is known.
    fn state(&mut self) -> Arc<dyn LocalState> {
        let newest = self.handle.state().pinned();
        let at = self.cursor.as_ref().map_or(0, |cursor| cursor.request.revision);
        match &self.view {
            Some(view) if newest.facts().compacted > at => view.clone(),
            _ => self.view.insert(newest).clone(),
        }
    }

    /// Awaits `future`. Renews the view meanwhile, and closes it if that takes too long.
    async fn wait_for<T>(&mut self, future: impl Future<Output = T>) -> T {
        let (mut future, closes_at) = (pin!(future), Instant::now() + self.patience);
        while self.view.is_some() {
            match tokio::time::timeout(VIEW_RENEWAL_INTERVAL, &mut future).await {
                Ok(output) => return output,
                Err(_) if Instant::now() < closes_at => self.view = Some(self.state()),
                Err(_) => self.view = None,
            }
        }
        future.await
    }

    async fn next(&mut self, deadline: Instant) -> Result<Part, RequestError> {
        let reads = self.reads.clone();
        let budget = reads.memory().responses();
        if !budget.has_spare(2 * self.part_bytes) {
            self.part_bytes = PART_BYTES_MIN;
        }
        let bytes_max = self.part_bytes.min(budget.max());
        let reserved = self.wait_for(reads.reserve(bytes_max, deadline)).await?;
        let cursor = self.cursor.clone().expect("the last part is not read yet");
        let read = move |state: &dyn LocalState, _: &Reserve<'_>| cursor.read(state, bytes_max);
        let (state, bytes_of) = (self.state(), |(part, _): &(RangeResponse, _)| range_bytes(part));
        let read = reads.within_budget(&state, false, Some(reserved), deadline, read, bytes_of);
        let Answered { seen, held } = read.await?;
        let answer;
        (answer, self.cursor) = seen.answer;
        let sending_seconds = range_bytes(&answer) / CLIENT_BYTES_PER_SECOND_MIN;
        self.patience = self.patience.max(Duration::from_secs(sending_seconds as u64));
        self.part_bytes = (4 * self.part_bytes).min(PART_BYTES_MAX);
        let revision = *self.revision.get_or_insert(seen.revision);
        Ok(Answered {
            seen: AtRevision { revision, answer },
            held,
        })
    }

    /// Fails if the caller has lost its permission or its API token since the list began.
    fn check_permission(&mut self) -> Result<(), Status> {
        let auth = self.handle.state().auth();
        if let Some(caller) = &mut self.caller {
            caller.auth_revision = auth.revision();
        }
        let permitted = match has_ended(&auth, self.api_token.as_ref()) {
            true => Err(kvorum_model::Error::InvalidToken),
            false => auth.check(self.caller.as_ref(), &self.range, Access::Read),
        };
        permitted.map_err(|error| {
            self.audit.denied(Subject::Range(&self.range), &error);
            status_of(&error)
        })
    }

    /// Reads the parts as `parts` has room for them, and reports if the list does not arrive whole.
    async fn feed(mut self: Box<Self>, parts: mpsc::Sender<Result<Part, Status>>) {
        while let Ok(place) = self.wait_for(parts.reserve()).await {
            let deadline = self.handle.deadline(None).max(Instant::now() + MEMORY_TIMEOUT);
            let part = tokio::select! {
                part = self.next(deadline) => part.map_err(Status::from),
                () = parts.closed() => break,
            };
            if let Err(status) = &part {
                tracing::warn!(
                    revision = self.revision,
                    error = status.message(),
                    "a list broke off"
                );
                self.audit
                    .broke_off(Subject::Range(&self.range), &status.message());
            }
            let part = part.and_then(|part| self.check_permission().map(|()| part));
            let has_failed = part.is_err();
            place.send(part);
            if has_failed || self.cursor.is_none() {
                return;
            }
        }
        let error = "the client cancelled the list or did not read it";
        tracing::debug!(revision = self.revision, error, "a list broke off");
        self.audit.broke_off(Subject::Range(&self.range), &error);
    }
}

/// The parts of a list. Take them either as a stream or with [`Parts::chunk`].
pub struct Parts {
    first: Option<Part>,
    later: mpsc::Receiver<Result<Part, Status>>,
    /// `None` if the first part is the whole list.
    budget: Option<Budget>,
    /// The records of the current part that are in no chunk yet, their memory, and what else that part says.
    records: VecDeque<KeyValue>,
    held: Option<Held>,
    chunk: Chunk,
}

/// The records for one message of a stream.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// The revision for the header.
    pub revision: Revision,
    /// The records, and in the last chunk `more` and `count`.
    pub answer: RangeResponse,
    /// About the encoded size of the records, in bytes.
    pub bytes: usize,
    /// Whether the list ends here.
    pub is_last: bool,
}

impl Stream for Parts {
    type Item = Result<Part, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(Ok(first))),
            None => self.later.poll_recv(context),
        }
    }
}

impl Parts {
    /// Takes records until there are `records_max`, or until they have `bytes_max` bytes. A chunk may be shorter while
    /// memory is short.
    pub async fn chunk(&mut self, records_max: usize, bytes_max: usize) -> Result<Chunk, Status> {
        const NUMBERS_BYTES: usize = 16;
        let (mut kvs, mut bytes, mut held) = (Vec::new(), 0, Vec::new());
        while kvs.len() < records_max && bytes < bytes_max {
            if let Some(kv) = self.records.pop_front() {
                bytes += kv.key.len() + kv.value.len() + NUMBERS_BYTES;
                kvs.push(kv);
                continue;
            }
            // Lists that wait for memory while they hold some could block each other.
            let may_wait = kvs.is_empty()
                || self
                    .budget
                    .as_ref()
                    .is_some_and(|budget| budget.free() > budget.max() / 2);
            if self.chunk.is_last || !may_wait {
                break;
            }
            held.extend(self.held.take().filter(|_| !kvs.is_empty()));
            let stopped = || Status::unavailable("etcdserver: server stopped");
            let Answered { seen, held } = self.next().await.ok_or_else(stopped)??;
            let RangeResponse { kvs, more, count } = seen.answer;
            (self.records, self.held) = (kvs.into(), held);
            // A list in several parts has keys, so its last part has a count.
            let is_last = count > 0 || self.budget.is_none();
            let answer = RangeResponse {
                kvs: Vec::new(),
                more,
                count,
            };
            self.chunk = Chunk {
                revision: seen.revision,
                answer,
                bytes: 0,
                is_last,
            };
        }
        let mut chunk = Chunk {
            revision: self.chunk.revision,
            ..Chunk::default()
        };
        if self.records.is_empty() {
            (self.records, self.held) = (VecDeque::new(), None);
            chunk = self.chunk.clone();
        }
        (chunk.answer.kvs, chunk.bytes) = (kvs, bytes);
        Ok(chunk)
    }
}
