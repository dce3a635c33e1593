//! Locks and elections, as in etcd's `client/v3/concurrency`. Each caller gets a key below the prefix of the lock or
//! election. The key is attached to the caller's lease. The caller with the oldest key holds the lock, or is the
//! leader.
//!
//! etcd's client libraries also implement this protocol on the client side. They use the same key names, so they
//! compete for the same locks as the callers of this module.
//!
//! This module reads and writes keys through the KV service, so the caller's permissions apply. A request may wait for
//! longer than its token lives, so its steps use an [`Admission`] instead of the token.
//!
//! etcd's clients put their key and read the oldest key in one transaction. This module reads the oldest key after the
//! transaction, at the transaction's revision, because that read may have to skip many deleted keys. Inside the
//! transaction, it would delay all other writes.
//!
//! A request that fails or is canceled *withdraws*: it deletes its key. But all requests with the same name and lease
//! share one key, they may run on different members, and a withdrawal may be applied arbitrarily late. Three rules keep
//! a withdrawal from deleting the key of a holder:
//!
//! 1. A request succeeds only if, at some revision, the key is the oldest and this request is its last writer. A request
//!    that finds the key therefore writes it again: it *adopts* the key.
//! 2. A withdrawal deletes the key only if the withdrawing request is still its last writer.
//! 3. A request that adopts the oldest key never withdraws.
//!
//! After a success, rule 2 stops the requests that wrote the key before, and rule 3 stops those that write it later.

mod front;

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::context::{Context, requires_leader};
use kvorum_api::grpc::patience::Patience;
use kvorum_api::grpc::streamed::leaderless;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::admission::Admission;
use kvorum_api::replica::watching::{StreamAnswers, StreamRequests};
use kvorum_model::KeyRange;
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::site_claim::JUST_SWITCHED;
use kvorum_proto::{EtcdError, OUTCOME, Outcome, REASON, etcdserverpb as pb, status_of};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use self::front::{Front, Fronts, LISTED_MAX, Place};
use crate::{EtcdKv, EtcdLease};

/// TTL of the lease that is created if a request has no lease, in seconds.
const LEASE_TTL_S: i64 = 60;
/// Maximum number of attempts to create or adopt a key. An attempt fails if the key is deleted between its two steps.
const JOINS_MAX: usize = 10;
/// Maximum number of attempts of a step. An attempt fails if users or roles change while it runs.
const STEP_ATTEMPTS_MAX: usize = 10;
/// The errors after which a waiting request repeats a read.
const TEMPORARY: [EtcdError; 4] = [
    EtcdError::TimedOut,
    EtcdError::NoLeader,
    EtcdError::TooManyRequests,
    EtcdError::OldAuthRevision,
];
/// Pause before a waiting request repeats a read.
const READ_PAUSE: Duration = Duration::from_millis(100);
/// How long a failed lock or election request waits for its key to be deleted before it returns the error.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The caller of a lock or election request.
#[derive(Clone)]
pub(crate) struct Caller {
    metadata: MetadataMap,
    extensions: Extensions,
    patience: Patience,
    pub(crate) require_leader: bool,
}

impl Caller {
    /// Extracts the caller from a lock or election request. One deadline covers all KV calls made for the request.
    ///
    /// Removes the `kvorum-session` header. Its sequence number is valid for a single write, but a lock or election
    /// request may need several writes.
    pub(crate) fn of<T>(request: &Request<T>) -> Caller {
        let mut metadata = request.metadata().clone();
        let require_leader = requires_leader(metadata.as_ref());
        metadata.remove("grpc-timeout");
        metadata.remove("kvorum-session");
        Caller {
            metadata,
            extensions: request.extensions().clone(),
            patience: Patience::of(request),
            require_leader,
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }
}

/// Converts the error of an internal call as etcd does: every code except `Cancelled` and `DeadlineExceeded` becomes
/// `Unknown`.
pub(crate) fn step_failed(status: Status) -> Status {
    let code = match status.code() {
        code @ (Code::Cancelled | Code::DeadlineExceeded) => code,
        _ => Code::Unknown,
    };
    let mut failed = Status::new(code, status.message());
    for name in [OUTCOME, REASON, JUST_SWITCHED] {
        if let Some(value) = status.metadata().get(name) {
            failed.metadata_mut().insert(name, value.clone());
        }
    }
    failed
}

/// The error of a request that has failed to get a lock or the leadership. It withdraws the key that it has written, so only a
/// write of unknown outcome leaves a doubt.
fn withdrawn(status: Status) -> Status {
    Outcome::NotApplied.mark_if_missing(status)
}

/// `NAME/`, the prefix of all keys for the lock or election `NAME`.
pub(crate) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The key that a caller with this lease puts below `prefix`.
fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("{sign}{:x}", lease.unsigned_abs());
    [prefix, lease.as_bytes()].concat().into()
}

/// The range of all keys below a prefix. The prefix must end with `/`.
pub(crate) fn below(prefix: &Bytes) -> KeyRange {
    let (last, rest) = prefix.split_last().expect("a prefix ends with a slash");
    KeyRange {
        key: prefix.clone(),
        end: [rest, &[last + 1]].concat().into(),
    }
}

/// Builds a request for the oldest key under `prefix`. If `youngest_until` is set, requests the newest key created at
/// or before that revision instead.
pub(crate) fn end_of_queue(prefix: &Bytes, youngest_until: Option<i64>) -> pb::RangeRequest {
    let KeyRange { key, end } = below(prefix);
    let order = match youngest_until {
        Some(_) => SortOrder::Descend,
        None => SortOrder::Ascend,
    };
    pb::RangeRequest {
        key,
        range_end: end,
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision: youngest_until.unwrap_or(0),
        ..pb::RangeRequest::default()
    }
}

/// The condition that `key` was created at `revision`. Revision 0 means that the key does not exist.
fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..pb::Compare::default()
    }
}

/// The transaction that runs `put` if its key was created at `revision`.
fn put_if_created_at(put: pb::PutRequest, revision: i64) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![created_at(&put.key, revision)],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    }
}

/// The transaction that deletes the key of `condition` if the condition holds.
fn delete_if(condition: pb::Compare) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest {
        key: condition.key.clone(),
        ..pb::DeleteRangeRequest::default()
    };
    pb::TxnRequest {
        compare: vec![condition],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestDeleteRange(delete)),
        }],
        failure: Vec::new(),
    }
}

/// The transaction that puts the caller's key or, if the key exists already, reads it.
fn standing(key: &Bytes, lease: i64, value: Bytes) -> pb::TxnRequest {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let put = pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..pb::PutRequest::default()
    };
    let get = pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    };
    let operation = |request| {
        vec![pb::RequestOp {
            request: Some(request),
        }]
    };
    pb::TxnRequest {
        compare: vec![created_at(key, 0)],
        success: operation(RequestPut(put)),
        failure: operation(RequestRange(get)),
    }
}

/// The first record returned by the transaction's operation `at`. `None` if that operation read no record.
fn found(answer: &pb::TxnResponse, at: usize) -> Option<KeyValue> {
    match &answer.responses.get(at)?.response {
        Some(pb::response_op::Response::ResponseRange(range)) => range.kvs.first().cloned(),
        _ => None,
    }
}

fn revision_of(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Performs the KV, lease and watch calls that implement locks and elections. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Queues {
    pub(crate) api: MemberApi,
    kv: EtcdKv,
    lease: EtcdLease,
    fronts: Fronts,
}

impl Queues {
    pub(crate) fn new(api: MemberApi) -> Self {
        Queues {
            kv: EtcdKv::of(api.clone()),
            lease: EtcdLease::of(api.clone()),
            fronts: Fronts::default(),
            api,
        }
    }

    pub(crate) async fn delete(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.kv.whole_deletion(request).await
    }

    /// Reads the oldest key below a prefix, for a request that does not wait.
    pub(crate) async fn first(&self, caller: &Caller, prefix: &Bytes) -> Result<pb::RangeResponse, Status> {
        let request = caller.request(end_of_queue(prefix, None));
        Ok(self.kv.whole_range(request).await?.into_inner())
    }

    /// Authenticates a request that will read and watch the keys below a prefix.
    pub(crate) async fn admit(&self, caller: &Caller, prefix: &Bytes) -> Result<Admission, Status> {
        let context = Context::of(&caller.request(()), &self.api.handle)?;
        self.api.admit(&context, below(prefix)).await
    }

    /// Runs one step of a request. Any change of users or roles refuses the steps that are in progress, so it is repeated then.
    async fn step<T, F>(&self, admission: &Admission, attempt: impl Fn(Context) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let context = admission.next_step(&self.api)?;
            match attempt(context).await {
                Err(status)
                    if attempts < STEP_ATTEMPTS_MAX && EtcdError::OldAuthRevision.is_in(status.message()) => {
                }
                result => return result,
            }
        }
    }

    async fn get(
        &self,
        admission: &Admission,
        range: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        // The box keeps the futures of waiting requests small.
        let read = |context| Box::pin(self.kv.range_in(context, range.clone()));
        Ok(self.step(admission, read).await?.into_inner())
    }

    /// Repeats a read during an outage or an overload. The caller limits that with [`Queues::within`].
    pub(crate) async fn get_patiently(
        &self,
        admission: &Admission,
        range: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        loop {
            match self.get(admission, range).await {
                Err(status) if TEMPORARY.iter().any(|error| error.is_in(status.message())) => {}
                result => return result.map_err(step_failed),
            }
            tokio::time::sleep(READ_PAUSE).await;
        }
    }

    async fn txn(&self, admission: &Admission, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let write = |context| Box::pin(self.kv.txn_in(context, txn.clone()));
        Ok(self.step(admission, write).await?.into_inner())
    }

    /// Returns `lease`, or grants a new lease if `lease` is 0.
    pub(crate) async fn lease_or_new(&self, caller: &Caller, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = pb::LeaseGrantRequest {
            ttl: LEASE_TTL_S,
            id: 0,
        };
        Ok(self.lease.grant(caller.request(request)).await?.id)
    }

    /// Creates or adopts the caller's key in the queue of the lock or election `name`. Without a `value`, a new key is
    /// empty and an adopted key keeps its value.
    pub(crate) async fn join(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<QueueEntry, Status> {
        let prefix = prefix_of(name);
        let joined = async {
            let lease = self.lease_or_new(caller, lease).await.map_err(step_failed)?;
            // Waiting in the queue requires a watch on older keys, so check the permission before writing the key.
            let admission = self.admit(caller, &prefix).await.map_err(step_failed)?;
            for _ in 0..JOINS_MAX {
                let entry = QueueEntry::new(self, caller, &admission, &prefix, lease);
                let mut entry =
                    to_the_end(&self.api, entry.create(value.clone().unwrap_or_default())).await?;
                // Adoption is a step of its own, so that a request that is canceled by now does not prevent the
                // withdrawal of the request that created the key.
                if entry.written.is_none() {
                    entry = to_the_end(&self.api, entry.adopt(value.clone())).await?;
                }
                if entry.written.is_some() {
                    return Ok(entry);
                }
            }
            Err(Status::unavailable(
                "kvorum: cannot join the queue: other requests with the same lease keep deleting the key; try again",
            ))
        };
        self.within(caller, joined).await.map_err(withdrawn)
    }

    /// Writes a new value and lease to a key, if the key still has the create revision in `request`.
    pub(crate) async fn proclaim(
        &self,
        request: Request<(pb::PutRequest, i64)>,
    ) -> Result<pb::TxnResponse, Status> {
        let (metadata, extensions, (put, revision)) = request.into_parts();
        let txn = put_if_created_at(put, revision);
        let request = Request::from_parts(metadata, extensions, txn);
        Ok(self.kv.whole_txn(request).await?.into_inner())
    }

    /// `request` holds a key and a create revision. Deletes the key if it still has that create revision.
    pub(crate) async fn resign(&self, request: Request<(Bytes, i64)>) -> Result<pb::TxnResponse, Status> {
        let (metadata, extensions, (key, revision)) = request.into_parts();
        let txn = delete_if(created_at(&key, revision));
        let request = Request::from_parts(metadata, extensions, txn);
        Ok(self.kv.whole_txn(request).await?.into_inner())
    }

    /// Watches a key, or all keys below a prefix, from `start_revision` on.
    pub(crate) async fn watch(
        &self,
        admission: &Admission,
        range: KeyRange,
        start_revision: i64,
    ) -> Result<Watching, Status> {
        let watched = &range;
        let check = |context: Context| async move {
            let passed = self.api.may_watch(&context, watched).await;
            passed.map_err(|error| status_of(&error))
        };
        let passed = self.step(admission, check).await.map_err(step_failed)?;

        let (requests, answers) = self.api.watch.open();
        let request = WatchRequest {
            range,
            start_revision,
            ..WatchRequest::default()
        };
        requests.create(passed, request).await;
        Ok(Watching {
            _requests: requests,
            answers,
            waiting: Vec::new().into_iter(),
        })
    }

    /// Watches `key`, starting at revision `from`, until it is deleted. Returns early if compaction ends the watch.
    async fn deleted(&self, admission: &Admission, key: Bytes, from: i64) -> Result<(), Status> {
        let mut watching = self.watch(admission, KeyRange::point(key), from).await?;
        loop {
            match watching.next().await? {
                Some((_, events)) if events.iter().any(is_delete) => return Ok(()),
                Some(_) => {}
                // Compaction ended the watch. The key may still exist, so [`QueueEntry::wait_until_first`] checks
                // again.
                None => return Ok(()),
            }
        }
    }

    /// Awaits `wait`. Fails if the caller's deadline passes, this member stops, or its site is fenced. If the caller set
    /// `require_leader`, also fails after some time without a Raft leader.
    pub(crate) async fn within<T>(
        &self,
        caller: &Caller,
        wait: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            result = caller.patience.wait_for(&self.api, wait) => result?,
            refusal = self.api.handle.end_of_changes(caller.require_leader) => Err(refusal),
            () = leaderless(&self.api), if caller.require_leader => {
                Err(Status::unavailable("etcdserver: no leader"))
            }
        }
    }

    /// Awaits `wait`. Fails if the user loses its access first.
    pub(crate) async fn while_admitted<T>(
        &self,
        admission: &Admission,
        wait: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let answer = tokio::select! {
            answer = wait => answer,
            refusal = admission.revoked(&self.api) => return Err(step_failed(refusal)),
        };
        match answer {
            Err(status) if status.code() != Code::PermissionDenied => Err(status),
            // This member may have applied a change of the user during the last read barrier. Such a change also ends the
            // call's watch, whose error says less.
            answer => admission.check(&self.api).and(answer).map_err(step_failed),
        }
    }
}

/// Runs a write of a queue entry in a separate task. If the request is canceled, so is the write. If it is too late for
/// that, the task still learns the write's revision and then drops the entry, which withdraws it.
async fn to_the_end(
    api: &MemberApi,
    write: impl Future<Output = Result<QueueEntry, Status>> + Send + 'static,
) -> Result<QueueEntry, Status> {
    match api.handle.pending().cancellations().detach(write).await {
        Ok(written) => written.map_err(step_failed),
        Err(_) => Err(Status::unavailable("etcdserver: server stopped")),
    }
}

pub(crate) fn is_delete(event: &kvorum_model::Event) -> bool {
    event.kind == kvorum_model::EventKind::Delete
}

/// An open watch on one key range.
pub(crate) struct Watching {
    /// Not used, but keeps the request side of the watch stream open.
    _requests: StreamRequests,
    answers: StreamAnswers,
    waiting: std::vec::IntoIter<WatchOutput>,
}

impl Watching {
    /// Waits for the next events and returns them with their last revision. `None` if compaction ended the watch.
    pub(crate) async fn next(&mut self) -> Result<Option<(i64, Vec<kvorum_model::Event>)>, Status> {
        loop {
            match self.waiting.next() {
                Some(WatchOutput::Events { revision, events, .. }) => return Ok(Some((revision, events))),
                Some(WatchOutput::Canceled { compact_revision, .. }) if compact_revision > 0 => {
                    return Ok(None);
                }
                Some(WatchOutput::Canceled { reason, .. }) => return Err(Status::unknown(reason)),
                Some(WatchOutput::Created { .. } | WatchOutput::Progress { .. }) => continue,
                None => {}
            }
            match std::future::poll_fn(|context| self.answers.poll(context)).await {
                Some(outputs) => self.waiting = outputs.into_iter(),
                None => return Err(self.answers.failure()),
            }
        }
    }
}

/// A request's key in the wait queue of a lock or election. Dropping the entry withdraws it, unless
/// [`QueueEntry::acquire`] has succeeded.
pub(crate) struct QueueEntry {
    queues: Queues,
    caller: Caller,
    admission: Admission,
    prefix: Bytes,
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
    /// The revision that created the key.
    pub(crate) revision: i64,
    /// The response header of the transaction that put or found the key.
    pub(crate) header: Option<pb::ResponseHeader>,
    /// The response header of this request's write of the key.
    written: Option<pb::ResponseHeader>,
    /// Whether the key is known to be the oldest at the revision of that write.
    is_first: bool,
    may_withdraw: bool,
}

impl QueueEntry {
    fn new(
        queues: &Queues,
        caller: &Caller,
        admission: &Admission,
        prefix: &Bytes,
        lease: i64,
    ) -> QueueEntry {
        QueueEntry {
            queues: queues.clone(),
            caller: caller.clone(),
            admission: admission.clone(),
            prefix: prefix.clone(),
            key: key_of(prefix, lease),
            lease,
            revision: 0,
            header: None,
            written: None,
            is_first: false,
            may_withdraw: false,
        }
    }

    /// Creates the key. If it exists, only reads its create revision.
    async fn create(mut self, value: Bytes) -> Result<QueueEntry, Status> {
        let txn = standing(&self.key, self.lease, value);
        let answer = self.queues.txn(&self.admission, txn).await?;
        self.header = answer.header;
        if let Some(earlier) = found(&answer, 0) {
            self.revision = earlier.create_revision;
            return Ok(self);
        }
        self.revision = revision_of(answer.header.as_ref());
        self.written = answer.header;
        self.may_withdraw = true;
        self.is_first = self.was_first().await? == Some(true);
        Ok(self)
    }

    /// Writes the key that [`QueueEntry::create`] found, unless it has been deleted since.
    async fn adopt(mut self, value: Option<Bytes>) -> Result<QueueEntry, Status> {
        self.written = self.rewrite(value).await?;
        if self.written.is_some() {
            let was_first = self.was_first().await?;
            self.is_first = was_first == Some(true);
            self.may_withdraw = was_first == Some(false);
        }
        Ok(self)
    }

    /// Makes this request the last writer of the key. Returns the write's header, or `None` if the key was deleted.
    async fn rewrite(&self, value: Option<Bytes>) -> Result<Option<pb::ResponseHeader>, Status> {
        let put = pb::PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease: self.lease,
            ..pb::PutRequest::default()
        };
        let txn = put_if_created_at(put, self.revision);
        let answer = self.queues.txn(&self.admission, txn).await?;
        Ok(answer.header.filter(|_| answer.succeeded))
    }

    /// Whether the key was the oldest at the revision of this request's write. `None` if a compaction hides that.
    async fn was_first(&self) -> Result<Option<bool>, Status> {
        let oldest = pb::RangeRequest {
            revision: revision_of(self.written.as_ref()),
            // This member has applied the write.
            serializable: true,
            keys_only: true,
            ..end_of_queue(&self.prefix, None)
        };
        match self.queues.get(&self.admission, &oldest).await {
            Ok(oldest) => Ok(oldest.kvs.first().map(|kv| kv.create_revision == self.revision)),
            Err(status) if status.code() == Code::OutOfRange => {
                // An older key that exists now also existed then.
                let now = pb::RangeRequest {
                    revision: 0,
                    ..oldest
                };
                let now = self.queues.get(&self.admission, &now).await?;
                let has_older = now.kvs.iter().any(|kv| kv.create_revision < self.revision);
                Ok(has_older.then_some(false))
            }
            Err(status) => Err(status),
        }
    }

    /// Waits until the caller holds the lock or leads, and returns the header of a revision at which it does. Fails
    /// with the message `expired` if the key was deleted, for example with its lease. Withdraws if it fails.
    pub(crate) async fn acquire(&mut self, expired: &str) -> Result<pb::ResponseHeader, Status> {
        let held = match self.is_first {
            true => Ok(self.written),
            false => {
                self.admission.require_write(self.key.clone());
                let wait = self.queues.while_admitted(&self.admission, Box::pin(self.wait()));
                self.queues.within(&self.caller, wait).await
            }
        };
        let held = held.and_then(|held| held.ok_or_else(|| Status::unknown(expired)));
        if held.is_ok() {
            self.may_withdraw = false;
        } else if let Some(withdrawal) = self.start_withdrawal() {
            // The key is usually gone before the caller gets the error. If not, the withdrawal continues.
            let _ = tokio::time::timeout(WITHDRAWAL_TIMEOUT, withdrawal).await;
        }
        held.map_err(withdrawn)
    }

    /// Waits until the key is the oldest and this request is its last writer. `None` if the key was deleted.
    async fn wait(&self) -> Result<Option<pb::ResponseHeader>, Status> {
        self.wait_until_first().await?;
        let get = pb::RangeRequest {
            key: self.key.clone(),
            keys_only: true,
            ..pb::RangeRequest::default()
        };
        let answer = self.queues.get_patiently(&self.admission, &get).await?;
        match answer.kvs.first() {
            Some(kv) if kv.mod_revision == revision_of(self.written.as_ref()) => Ok(answer.header),
            // Another request has adopted the key during the wait, and may still withdraw.
            Some(kv) if kv.create_revision == self.revision => self.rewrite(None).await.map_err(step_failed),
            _ => Ok(None),
        }
    }

    /// Waits until the queue contains no key that is older than the caller's key.
    async fn wait_until_first(&self) -> Result<(), Status> {
        let own = Place {
            key: self.key.clone(),
            create_revision: self.revision,
        };
        let front = self.queues.fronts.enter(self.prefix.clone(), own);
        loop {
            // At least 1, because a `max_create_revision` of 0 disables the filter.
            let before = pb::RangeRequest {
                keys_only: true,
                ..end_of_queue(&self.prefix, Some((self.revision - 1).max(1)))
            };
            let answer = self.queues.get_patiently(&self.admission, &before).await?;
            let Some(last) = answer.kvs.into_iter().next() else {
                return Ok(());
            };
            let seen = revision_of(answer.header.as_ref());
            self.queues.deleted(&self.admission, last.key, seen).await?;

            // If the shortcut fails, the next round finds the answer or reports the error.
            if self.has_reached(&front).await.unwrap_or(false) {
                front.advance();
                return Ok(());
            }
        }
    }

    /// Whether all older keys are deleted. Usually that takes no scan of the queue.
    async fn has_reached(&self, front: &Front<'_>) -> Result<bool, Status> {
        let Some(ahead) = front.ahead() else {
            let list = pb::RangeRequest {
                limit: LISTED_MAX,
                keys_only: true,
                ..end_of_queue(&self.prefix, None)
            };
            let oldest = self.queues.get(&self.admission, &list).await?.kvs;
            front.replace(oldest.iter().map(Place::of).collect());
            return Ok(oldest
                .first()
                .is_none_or(|kv| kv.create_revision >= self.revision));
        };

        for place in ahead {
            let get = pb::RangeRequest {
                key: place.key,
                keys_only: true,
                // This member has listed the key, so it can be missing only because it was deleted.
                serializable: true,
                ..pb::RangeRequest::default()
            };
            let found = self.queues.get(&self.admission, &get).await?.kvs;
            if found.iter().any(|kv| kv.create_revision == place.create_revision) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn start_withdrawal(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        if !std::mem::take(&mut self.may_withdraw) {
            return None;
        }
        // `try_current` fails only while the process exits. The key then remains until its lease expires.
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        let api = self.queues.api.clone();
        let written = revision_of(self.written.as_ref());
        Some(runtime.spawn(api.withdraw(self.key.clone(), written, self.admission.audit().clone())))
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        drop(self.start_withdrawal());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcds_clients() {
        let check = |lease: i64, expected: &str| assert_eq!(key_of(b"n/", lease), expected);
        check(0x0069_4d81, "n/694d81");
        check(1, "n/1");
        // Go prints negative hexadecimal numbers with a minus sign.
        check(-123, "n/-7b");
        assert_eq!(prefix_of(b""), "/");
        assert_eq!(below(&prefix_of(b"a")).end, "a0");
    }

    /// The transaction that [`standing`] builds blocks all other writes. Its cost must therefore not grow with the
    /// number of live or deleted keys under the prefix.
    #[test]
    fn the_transaction_of_a_new_key_reads_no_range() {
        let txn = standing(&"q/1".into(), 1, Bytes::new());
        assert!(txn.compare.iter().all(|compare| compare.range_end.is_empty()));
        for operation in txn.success.into_iter().chain(txn.failure) {
            match operation.request.unwrap() {
                pb::request_op::Request::RequestPut(put) => {
                    assert_eq!((&put.key[..], put.lease), (&b"q/1"[..], 1))
                }
                pb::request_op::Request::RequestRange(get) => assert!(get.range_end.is_empty()),
                other => panic!("{other:?}"),
            }
        }
    }
}
