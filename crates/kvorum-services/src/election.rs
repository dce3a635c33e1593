//! etcd's Election service, built on [`crate::concurrency`].
//!
//! Errors have etcd's texts and codes. Most have the code `Unknown`.

use bytes::Bytes;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::locks::{Freshness, Holder, LockName, Obstacle, Queue};
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_model::{Command, Event, EventKind, KeyRange, KeyValue, Revision};
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kvorum_proto::{Outcome, etcdserverpb as pb};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request::{RequestDeleteRange, RequestPut};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::EtcdKv;
use crate::concurrency::{Caller, after_grant, status_of, step_failed};

/// The first word of etcd's errors.
const SUBJECT: &str = "election";
/// Buffer size of one `Observe` stream, in responses.
const PROCLAMATIONS_WAITING_MAX: usize = 16;

/// The gRPC service `v3electionpb.Election`.
#[derive(Clone, Debug)]
pub struct ElectionService(MemberApi);

impl ElectionService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        ElectionService(api)
    }

    async fn handle_campaign(&self, request: Request<CampaignRequest>) -> Result<CampaignResponse, Status> {
        let caller = Caller::of(&self.0, &request)?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        // The name may share its memory with the value, which a waiter does not keep.
        let name = Bytes::from(Vec::from(name));
        // If the key is deleted during the wait, etcd reports success, although the caller is not the leader.
        let (acquired, lease) = caller.acquire(SUBJECT, &name, lease, Some(value)).await?;
        Ok(CampaignResponse {
            header: Some(self.0.header(acquired.joined)),
            leader: Some(LeaderKey {
                name,
                key: acquired.place.key,
                rev: acquired.place.create_revision,
                lease,
            }),
        })
    }

    async fn handle_proclaim(&self, request: Request<ProclaimRequest>) -> Result<ProclaimResponse, Status> {
        let caller = Caller::of(&self.0, &request)?;
        let (metadata, extensions, ProclaimRequest { leader, value }) = request.into_parts();
        let leader = leader.ok_or_else(no_leader_key)?;
        let lease = match leader.lease {
            0 => caller.new_lease_id(),
            lease => lease,
        };
        let put = pb::PutRequest {
            key: leader.key.clone(),
            value,
            lease,
            ..pb::PutRequest::default()
        };
        let txn = if_leading(&leader, RequestPut(put));
        if leader.lease == 0 {
            let write = Command::Txn(txn.clone().try_into()?);
            Box::pin(caller.grant_for(lease, &write)).await?;
        }

        let failure = match self.commit(Request::from_parts(metadata, extensions, txn)).await {
            Ok(answer) if answer.succeeded => {
                return Ok(ProclaimResponse {
                    header: answer.header,
                });
            }
            Ok(_) => not_leader(),
            Err(status) => status,
        };
        Err(after_grant(leader.lease, failure))
    }

    async fn handle_leader(&self, request: Request<LeaderRequest>) -> Result<Option<LeaderResponse>, Status> {
        let caller = Caller::of(&self.0, &request)?;
        let name = request.into_inner().name;
        let read = async {
            let queue = caller.enter(&name).await?;
            queue
                .within(async { Ok(queue.holder(Freshness::Current).await?) })
                .await
        };
        let holder = read.await.map_err(|obstacle| status_of(SUBJECT, obstacle))?;
        Ok(holder
            .record
            .map(|record| proclamation(&self.0, holder.revision, record)))
    }

    async fn handle_resign(&self, request: Request<ResignRequest>) -> Result<ResignResponse, Status> {
        let (metadata, extensions, ResignRequest { leader }) = request.into_parts();
        let leader = leader.ok_or_else(no_leader_key)?;
        let delete = pb::DeleteRangeRequest {
            key: leader.key.clone(),
            ..pb::DeleteRangeRequest::default()
        };
        let txn = if_leading(&leader, RequestDeleteRange(delete));
        // Resigning also succeeds if the caller no longer leads this election.
        let answer = self
            .commit(Request::from_parts(metadata, extensions, txn))
            .await?;
        Ok(ResignResponse {
            header: answer.header,
        })
    }

    async fn commit(&self, request: Request<pb::TxnRequest>) -> Result<pb::TxnResponse, Status> {
        let kv = EtcdKv::of(self.0.clone());
        kv.whole_txn(request).await.map_err(step_failed)
    }
}

/// The transaction that runs an operation if the leader's key still has its create revision.
fn if_leading(leader: &LeaderKey, operation: pb::request_op::Request) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: leader.key.clone(),
            target_union: Some(TargetUnion::CreateRevision(leader.rev)),
            ..pb::Compare::default()
        }],
        success: vec![pb::RequestOp {
            request: Some(operation),
        }],
        failure: Vec::new(),
    }
}

fn proclamation(api: &MemberApi, revision: Revision, record: KeyValue) -> LeaderResponse {
    LeaderResponse {
        header: Some(api.header(revision)),
        kv: Some(record.into()),
    }
}

fn is_delete(event: &Event) -> bool {
    event.kind == EventKind::Delete
}

fn no_leader_key() -> Status {
    Outcome::NotApplied.mark(Status::unknown("\"leader\" field must be provided"))
}

fn not_leader() -> Status {
    Outcome::NotApplied.mark(Status::unknown("election: not leader"))
}

/// Sends the election leader's key and value to `answers`. Sends them again whenever that leader or its value
/// changes. Ends when the client disconnects.
async fn observe(
    api: &MemberApi,
    queue: &Queue,
    name: &LockName,
    answers: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<(), Obstacle> {
    let send = async |revision, record| {
        answers
            .send(Ok(proclamation(api, revision, record)))
            .await
            .is_ok()
    };
    loop {
        let Holder { record, revision, .. } = queue.holder(Freshness::CurrentPatiently).await?;
        let (seen, record) = match record {
            Some(record) => (revision, record),
            None => match first_put(queue, name.keys().clone(), revision).await? {
                Some(record) => (record.mod_revision, record),
                None => continue,
            },
        };
        let key = KeyRange::point(record.key.clone());
        queue.check_access()?;
        if !send(seen, record).await {
            return Ok(());
        }
        let mut changes = queue.watch(key, seen + 1).await?;
        'leader: while let Some((revision, events)) = changes.next().await? {
            queue.check_access()?;
            for event in events {
                if is_delete(&event) {
                    break 'leader;
                }
                if !send(revision, event.kv).await {
                    return Ok(());
                }
            }
        }
    }
}

/// Waits for the first put in `range` at or after revision `from`, and returns the written record. Returns `None` if
/// compaction has removed revisions that the watch needs.
async fn first_put(queue: &Queue, range: KeyRange, from: Revision) -> Result<Option<KeyValue>, Status> {
    let mut changes = queue.watch(range, from).await?;
    while let Some((_, events)) = changes.next().await? {
        if let Some(put) = events.into_iter().find(|event| !is_delete(event)) {
            return Ok(Some(put.kv));
        }
    }
    Ok(None)
}

// The gRPC methods.
impl ElectionService {
    pub(crate) async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        self.0
            .counted(rpc!("Election/Campaign"), self.handle_campaign(request))
            .await
    }

    pub(crate) async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        self.0
            .counted(rpc!("Election/Proclaim"), self.handle_proclaim(request))
            .await
    }

    pub(crate) async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        // etcd reports a free lock as an error. It counts as none, or each `kvorum lock` would raise etcd's alert on failed calls.
        let found = self
            .0
            .counted(rpc!("Election/Leader"), self.handle_leader(request))
            .await?;
        let leader = found.into_inner().map(Response::new);
        leader.ok_or_else(|| Status::unknown("election: no leader"))
    }

    pub(crate) async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Streamed<ReceiverStream<Result<LeaderResponse, Status>>>>, Status> {
        let (api, caller) = (self.0.clone(), Caller::of(&self.0, &request)?);
        let name = request.into_inner().name;
        let (answers, receiver) = mpsc::channel(PROCLAMATIONS_WAITING_MAX);
        tokio::spawn(async move {
            let observing = async {
                let queue = caller.enter(&name).await?;
                let name = LockName::new(&name);
                queue
                    .within(Box::pin(observe(&api, &queue, &name, &answers)))
                    .await
            };
            let ended = tokio::select! {
                ended = observing => ended,
                () = answers.closed() => return,
            };
            if let Err(obstacle) = ended {
                // Ignores a failed send: the client has disconnected.
                let _ = answers.send(Err(status_of(SUBJECT, obstacle))).await;
            }
        });
        let open = async { Ok(ReceiverStream::new(receiver)) };
        // `requires_leader` is `false`, because the task above already handles a missing Raft leader in `within`.
        self.0.streamed(rpc!("Election/Observe"), false, open).await
    }

    pub(crate) async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        self.0
            .counted(rpc!("Election/Resign"), self.handle_resign(request))
            .await
    }
}
