//! Locks and elections, as in etcd's `client/v3/concurrency`. Each caller gets a key below the prefix of the lock or
//! election. The key is attached to the caller's lease. The caller with the oldest key holds the lock, or is the
//! leader.
//!
//! etcd's client libraries also implement this protocol on the client side. They use the same key names, so they
//! compete for the same locks as the callers of this module.
//!
//! This module reads and writes keys through the KV service with the caller's gRPC metadata, so the caller's
//! permissions apply. If the caller disconnects during a request, its [`QueueEntry`] is dropped, which deletes its key.
//!
//! etcd's clients put their key and read the oldest key in one transaction. This module reads the oldest key after the
//! transaction, because that read may have to skip many deleted keys. Inside the transaction, it would delay all other
//! writes. The result is the same: any key created between the put and the read is newer than the caller's key.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_model::KeyRange;
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use kvorum_port::http::Phase;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::{OUTCOME, status_of};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use crate::{Context, EtcdKv, EtcdLease};
use kvorum_api::context::{requires_leader, timeout_of};
use kvorum_api::shared::Core;
use kvorum_api::streamed::leaderless;
use kvorum_api::watching::{StreamAnswers, StreamRequests, WatchHandle};

/// TTL of the lease that is created if a request has no lease, in seconds.
const LEASE_TTL_S: i64 = 60;
/// Maximum number of attempts to delete the key of a caller that no longer waits.
const WITHDRAWALS_MAX: usize = 10;
/// Pause between two attempts to delete the key of a caller that no longer waits.
const WITHDRAWAL_PAUSE: Duration = Duration::from_millis(200);
/// How long a failed lock or election request waits for its key to be deleted before it returns the error.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The caller of a lock or election request.
#[derive(Clone)]
pub(crate) struct Caller {
    metadata: MetadataMap,
    extensions: Extensions,
    /// `None` if the request has no deadline.
    deadline: Option<Instant>,
    pub(crate) require_leader: bool,
}

impl Caller {
    /// Extracts the caller from a lock or election request. One deadline covers all KV calls made for the request.
    ///
    /// Removes the `kvorum-session` header. Its sequence number is valid for a single write, but a lock or election
    /// request may need several writes.
    pub(crate) fn of<T>(request: &Request<T>) -> Caller {
        let mut metadata = request.metadata().clone();
        let timeout = timeout_of(metadata.as_ref());
        let require_leader = requires_leader(metadata.as_ref());
        metadata.remove("grpc-timeout");
        metadata.remove("kvorum-session");
        Caller {
            metadata,
            extensions: request.extensions().clone(),
            deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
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
    if let Some(outcome) = status.metadata().get(OUTCOME) {
        failed.metadata_mut().insert(OUTCOME, outcome.clone());
    }
    failed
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
fn end_of_queue(prefix: &Bytes, youngest_until: Option<i64>) -> pb::RangeRequest {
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
    pub(crate) core: Core,
    kv: EtcdKv,
    lease: EtcdLease,
    hub: WatchHandle,
}

impl Queues {
    pub(crate) fn new(core: Core, hub: WatchHandle) -> Self {
        Queues {
            kv: EtcdKv::new(core.clone()),
            lease: EtcdLease::new(core.clone()),
            core,
            hub,
        }
    }

    pub(crate) async fn delete(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.kv.delete(request).await
    }

    pub(crate) async fn get(
        &self,
        caller: &Caller,
        range: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        Ok(self.kv.read(caller.request(range)).await?.into_inner())
    }

    /// Reads the oldest key below a prefix.
    pub(crate) async fn first(&self, caller: &Caller, prefix: &Bytes) -> Result<pb::RangeResponse, Status> {
        self.get(caller, end_of_queue(prefix, None)).await
    }

    async fn txn(&self, caller: &Caller, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(self.kv.transact(caller.request(txn)).await?.into_inner())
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

    /// Adds the caller's key to the queue of the lock or election `name`. The write runs in a separate task. If the
    /// caller disconnects, that task finishes the write and then deletes the key.
    pub(crate) async fn join(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<QueueEntry, Status> {
        let (queues, own_caller, prefix) = (self.clone(), caller.clone(), prefix_of(name));
        let joining = tokio::spawn(async move {
            let lease = queues.lease_or_new(&own_caller, lease).await?;
            queues.enqueue(own_caller, prefix, lease, value).await
        });
        let joined = async {
            match joining.await {
                Ok(joined) => joined.map_err(step_failed),
                Err(_) => Err(Status::unavailable("etcdserver: server stopped")),
            }
        };
        // If the caller disconnects here, `joining` still finishes. Its [`QueueEntry`] is then dropped, which deletes
        // the key.
        self.within(caller, joined).await
    }

    async fn enqueue(
        self,
        caller: Caller,
        prefix: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<QueueEntry, Status> {
        // Waiting in the queue requires a watch on older keys, so check the watch permission before writing the key.
        let context = Context::of(&caller.request(()), &self.core.handle)?;
        let passed = self.core.may_watch(&context, &below(&prefix)).await;
        passed.map_err(|error| status_of(&error))?;
        let key = key_of(&prefix, lease);
        let answer = self.txn(&caller, standing(&key, lease, value)).await?;
        let earlier = found(&answer, 0);
        let revision = earlier
            .as_ref()
            .map_or(revision_of(answer.header.as_ref()), |kv| kv.create_revision);
        let mut place = QueueEntry {
            queues: self,
            caller,
            prefix,
            key,
            lease,
            revision,
            header: answer.header,
            earlier,
            is_first: false,
            is_kept: false,
        };
        // A local read is enough to find the oldest key: this member has already applied the transaction above, and
        // therefore the creation of every older key.
        let oldest = pb::RangeRequest {
            serializable: true,
            ..end_of_queue(&place.prefix, None)
        };
        let oldest = place
            .queues
            .get(&place.caller, oldest)
            .await?
            .kvs
            .into_iter()
            .next();
        // If the caller's key has been deleted already, `is_first` is `false`. [`QueueEntry::still_there`] detects the
        // deletion later.
        place.is_first = oldest.is_some_and(|oldest| oldest.create_revision == revision);
        Ok(place)
    }

    /// Writes a new value and lease to a key, if the key still has the create revision in `request`.
    pub(crate) async fn proclaim(
        &self,
        request: Request<(pb::PutRequest, i64)>,
    ) -> Result<pb::TxnResponse, Status> {
        let (metadata, extensions, (put, revision)) = request.into_parts();
        let txn = pb::TxnRequest {
            compare: vec![created_at(&put.key, revision)],
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put)),
            }],
            failure: Vec::new(),
        };
        let request = Request::from_parts(metadata, extensions, txn);
        Ok(self.kv.transact(request).await?.into_inner())
    }

    /// `request` holds a key and a create revision. Deletes the key if it still has that create revision.
    pub(crate) async fn resign(&self, request: Request<(Bytes, i64)>) -> Result<pb::TxnResponse, Status> {
        let (metadata, extensions, (key, revision)) = request.into_parts();
        let compare = vec![created_at(&key, revision)];
        let delete = pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        };
        let txn = pb::TxnRequest {
            compare,
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestDeleteRange(delete)),
            }],
            failure: Vec::new(),
        };
        let request = Request::from_parts(metadata, extensions, txn);
        Ok(self.kv.transact(request).await?.into_inner())
    }

    /// Watches a key, or all keys below a prefix, from `start_revision` on.
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        range: KeyRange,
        start_revision: i64,
    ) -> Result<Watching, Status> {
        let context = Context::of(&caller.request(()), &self.core.handle)?;
        let passed = self.core.may_watch(&context, &range).await;
        let passed = passed.map_err(|error| step_failed(status_of(&error)))?;
        let (requests, answers) = self.hub.open();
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
    async fn deleted(&self, caller: &Caller, key: Bytes, from: i64) -> Result<(), Status> {
        let mut watching = self.watch(caller, KeyRange::point(key), from).await?;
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

    /// Awaits `wait`. Fails if the caller's deadline passes or this member stops first. If the caller set
    /// `require_leader`, also fails after some time without a Raft leader.
    pub(crate) async fn within<T>(
        &self,
        caller: &Caller,
        wait: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut phase = self.core.phase.clone();
        let late = async {
            match caller.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = wait => result,
            () = late => Err(Status::deadline_exceeded("context deadline exceeded")),
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => {
                Err(Status::unavailable("etcdserver: server stopped"))
            }
            () = leaderless(&self.core), if caller.require_leader => {
                Err(Status::unavailable("etcdserver: no leader"))
            }
        }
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
                None => return Err(Status::unavailable("etcdserver: server stopped")),
            }
        }
    }
}

/// A caller's key in the wait queue of a lock or election. Dropping the entry deletes the key, unless
/// [`QueueEntry::keep`] was called.
pub(crate) struct QueueEntry {
    queues: Queues,
    caller: Caller,
    prefix: Bytes,
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
    /// The revision that created the key.
    pub(crate) revision: i64,
    /// The response header of the transaction that put or found the key.
    pub(crate) header: Option<pb::ResponseHeader>,
    /// The record of the caller's key, if an earlier request with the same lease had already created the key.
    pub(crate) earlier: Option<KeyValue>,
    /// Whether the caller's key was the oldest in the queue when this `QueueEntry` was created.
    pub(crate) is_first: bool,
    is_kept: bool,
}

impl QueueEntry {
    /// Waits until the queue contains no key that is older than the caller's key.
    pub(crate) async fn wait_until_first(&self) -> Result<(), Status> {
        let wait = async {
            loop {
                // At least 1, because a `max_create_revision` of 0 disables the filter.
                let before = end_of_queue(&self.prefix, Some((self.revision - 1).max(1)));
                let answer = self.queues.get(&self.caller, before).await.map_err(step_failed)?;
                let Some(last) = answer.kvs.into_iter().next() else {
                    return Ok(());
                };
                let seen = revision_of(answer.header.as_ref());
                self.queues.deleted(&self.caller, last.key, seen).await?;
            }
        };
        self.queues.within(&self.caller, wait).await
    }

    /// Reads the key. Returns the response header, and whether the key still exists with the same create revision.
    pub(crate) async fn still_there(&self) -> Result<(Option<pb::ResponseHeader>, bool), Status> {
        let get = pb::RangeRequest {
            key: self.key.clone(),
            ..pb::RangeRequest::default()
        };
        let answer = self.queues.get(&self.caller, get).await.map_err(step_failed)?;
        let is_there = answer
            .kvs
            .first()
            .is_some_and(|kv| kv.create_revision == self.revision);
        Ok((answer.header, is_there))
    }

    /// From now on, dropping this `QueueEntry` does not delete the key.
    pub(crate) fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Changes the value of the key.
    pub(crate) async fn proclaim(&self, value: Bytes) -> Result<pb::TxnResponse, Status> {
        let put = pb::PutRequest {
            key: self.key.clone(),
            value,
            lease: self.lease,
            ..pb::PutRequest::default()
        };
        self.queues
            .proclaim(self.caller.request((put, self.revision)))
            .await
    }

    /// Deletes the key. Waits up to [`WITHDRAWAL_TIMEOUT`], so that the key is usually gone before the caller gets the
    /// response.
    pub(crate) async fn withdraw(mut self) {
        if let Some(withdrawn) = self.start_withdrawal() {
            // If the deletion takes longer, it continues in the background.
            let _ = tokio::time::timeout(WITHDRAWAL_TIMEOUT, withdrawn).await;
        }
    }

    fn start_withdrawal(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        if std::mem::replace(&mut self.is_kept, true) {
            return None;
        }
        // `try_current` fails only while the process exits. The key then remains until its lease expires.
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        let (queues, caller, key) = (self.queues.clone(), self.caller.clone(), self.key.clone());
        Some(runtime.spawn(withdraw(queues, caller, key, self.revision)))
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        drop(self.start_withdrawal());
    }
}

/// Deletes the key of a caller that has stopped waiting. Retries temporary errors, such as a missing Raft leader,
/// because the key would otherwise remain as long as its lease.
async fn withdraw(queues: Queues, caller: Caller, key: Bytes, revision: i64) {
    for _ in 0..WITHDRAWALS_MAX {
        let Err(status) = queues.resign(caller.request((key.clone(), revision))).await else {
            return;
        };
        if !matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) {
            tracing::debug!(
                "cannot delete the key of a canceled lock or election request: {}",
                status.message()
            );
            return;
        }
        tokio::time::sleep(WITHDRAWAL_PAUSE).await;
    }
    tracing::warn!(
        "cannot delete the key of a canceled lock or election request: the cluster is unavailable or overloaded; \
         the key remains until its lease expires"
    );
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
