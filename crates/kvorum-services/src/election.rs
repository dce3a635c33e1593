//! etcd's Election service, built on [`crate::concurrency`].
//!
//! Errors have etcd's texts and codes. Most have the code `Unknown`.

use bytes::Bytes;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::admission::Admission;
use kvorum_api::rpc;
use kvorum_model::KeyRange;
use kvorum_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use kvorum_proto::{Outcome, etcdserverpb as pb};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::concurrency::{Caller, Queues, below, end_of_queue, is_delete, prefix_of, step_failed};

/// Buffer size of one `Observe` stream, in responses.
const PROCLAMATIONS_WAITING_MAX: usize = 16;

/// The gRPC service `v3electionpb.Election`.
#[derive(Clone, Debug)]
pub struct ElectionService(Queues);

impl ElectionService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        ElectionService(Queues::new(api))
    }

    async fn handle_campaign(&self, request: Request<CampaignRequest>) -> Result<CampaignResponse, Status> {
        let caller = Caller::of(&request);
        let CampaignRequest { name, lease, value } = request.into_inner();
        let mut place = self.0.join(&caller, &name, lease, Some(value)).await?;
        // If the key is deleted during the wait, etcd reports success, although the caller is not the leader.
        place.acquire("election: session is expired").await?;
        Ok(CampaignResponse {
            header: place.header.take(),
            leader: Some(LeaderKey {
                name,
                key: place.key.clone(),
                rev: place.revision,
                lease: place.lease,
            }),
        })
    }

    async fn handle_proclaim(&self, request: Request<ProclaimRequest>) -> Result<ProclaimResponse, Status> {
        let caller = Caller::of(&request);
        let (metadata, extensions, ProclaimRequest { leader, value }) = request.into_parts();
        let leader = leader.ok_or_else(no_leader_key)?;
        let lease = self
            .0
            .lease_or_new(&caller, leader.lease)
            .await
            .map_err(step_failed)?;
        let put = pb::PutRequest {
            key: leader.key,
            value,
            lease,
            ..pb::PutRequest::default()
        };
        let request = Request::from_parts(metadata, extensions, (put, leader.rev));
        let answer = self.0.proclaim(request).await.map_err(step_failed)?;
        match answer.succeeded {
            true => Ok(ProclaimResponse {
                header: answer.header,
            }),
            false => Err(not_leader()),
        }
    }

    async fn handle_leader(&self, request: Request<LeaderRequest>) -> Result<LeaderResponse, Status> {
        let caller = Caller::of(&request);
        let prefix = prefix_of(&request.get_ref().name);
        let first = async { self.0.first(&caller, &prefix).await.map_err(step_failed) };
        let found = self.0.within(&caller, first).await?;
        match found.kvs.into_iter().next() {
            Some(kv) => Ok(LeaderResponse {
                header: found.header,
                kv: Some(kv),
            }),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    async fn handle_resign(&self, request: Request<ResignRequest>) -> Result<ResignResponse, Status> {
        let (metadata, extensions, ResignRequest { leader }) = request.into_parts();
        let leader = leader.ok_or_else(no_leader_key)?;
        let request = Request::from_parts(metadata, extensions, (leader.key, leader.rev));
        // Resigning also succeeds if the caller no longer leads this election.
        let answer = self.0.resign(request).await.map_err(step_failed)?;
        Ok(ResignResponse {
            header: answer.header,
        })
    }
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
    queues: &Queues,
    admission: &Admission,
    prefix: &Bytes,
    answers: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<(), Status> {
    let oldest = end_of_queue(prefix, None);
    let send = async |header, kv: kvorum_proto::mvccpb::KeyValue| {
        let answer = LeaderResponse {
            header: Some(header),
            kv: Some(kv),
        };
        answers.send(Ok(answer)).await.is_ok()
    };
    loop {
        let found = queues.get_patiently(admission, &oldest).await?;
        let header = found.header.unwrap_or_default();
        let (header, kv) = match found.kvs.into_iter().next() {
            Some(kv) => (header, kv),
            None => match first_put(queues, admission, below(prefix), header.revision).await? {
                Some(kv) => (queues.api.header(kv.mod_revision), kv),
                None => continue,
            },
        };
        let (key, seen) = (kv.key.clone(), header.revision);
        admission.check(&queues.api).map_err(step_failed)?;
        if !send(header, kv).await {
            return Ok(());
        }
        let mut watching = queues.watch(admission, KeyRange::point(key), seen + 1).await?;
        'leader: while let Some((revision, events)) = watching.next().await? {
            admission.check(&queues.api).map_err(step_failed)?;
            for event in events {
                if is_delete(&event) {
                    break 'leader;
                }
                if !send(queues.api.header(revision), event.kv.into()).await {
                    return Ok(());
                }
            }
        }
    }
}

/// Waits for the first put in `range` at or after revision `from`, and returns the written record. Returns `None` if
/// compaction has removed revisions that the watch needs.
async fn first_put(
    queues: &Queues,
    admission: &Admission,
    range: KeyRange,
    from: i64,
) -> Result<Option<kvorum_proto::mvccpb::KeyValue>, Status> {
    let mut watching = queues.watch(admission, range, from).await?;
    while let Some((_, events)) = watching.next().await? {
        if let Some(put) = events.into_iter().find(|event| !is_delete(event)) {
            return Ok(Some(put.kv.into()));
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
            .api
            .counted(rpc!("Election/Campaign"), self.handle_campaign(request))
            .await
    }

    pub(crate) async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        self.0
            .api
            .counted(rpc!("Election/Proclaim"), self.handle_proclaim(request))
            .await
    }

    pub(crate) async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        self.0
            .api
            .counted(rpc!("Election/Leader"), self.handle_leader(request))
            .await
    }

    pub(crate) async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Streamed<ReceiverStream<Result<LeaderResponse, Status>>>>, Status> {
        let caller = Caller::of(&request);
        let prefix = prefix_of(&request.get_ref().name);
        let (answers, receiver) = mpsc::channel(PROCLAMATIONS_WAITING_MAX);
        let queues = self.0.clone();
        tokio::spawn(async move {
            let observing = queues.within(&caller, async {
                let admission = queues.admit(&caller, &prefix).await.map_err(step_failed)?;
                let leaders = Box::pin(observe(&queues, &admission, &prefix, &answers));
                queues.while_admitted(&admission, leaders).await
            });
            let ended = tokio::select! {
                ended = observing => ended,
                () = answers.closed() => return,
            };
            if let Err(status) = ended {
                // Ignores a failed send: the client has disconnected.
                let _ = answers.send(Err(status)).await;
            }
        });
        let open = async { Ok(ReceiverStream::new(receiver)) };
        // `requires_leader` is `false`, because the task above already handles a missing Raft leader in `within`.
        self.0.api.streamed(rpc!("Election/Observe"), false, open).await
    }

    pub(crate) async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        self.0
            .api
            .counted(rpc!("Election/Resign"), self.handle_resign(request))
            .await
    }
}
