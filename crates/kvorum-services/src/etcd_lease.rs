//! etcd's Lease service. Grants and revocations are written to the Raft log. Renewals and TTL queries are answered by
//! the leader. Each member lists the leases from its own state.

use std::hash::Hasher;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{FuturesOrdered, StreamExt};
use kvorum_api::context::{Context, requires_leader};
use kvorum_api::errors::unexpected_reply;
use kvorum_api::fair::for_this_connection;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::member::MemberApi;
use kvorum_api::port::http::Phase;
use kvorum_api::rpc;
use kvorum_model::{Command, Error, Reply};
use kvorum_proto::etcdserverpb as pb;
use kvorum_replica::LeaseAsk;
use rustc_hash::FxHasher;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Buffer size of one renewal stream, in responses.
const ANSWERS_WAITING_MAX: usize = 64;
/// Maximum number of lease renewals in progress on one stream.
const RENEWALS_MAX: usize = 256;
/// Maximum number of random IDs that are tried for a new lease. If all of them are in use, the request fails.
const CHOICES_MAX: usize = 4;

/// A counter that is hashed into lease IDs generated outside a client session, so that each attempt gets a new ID.
static CHOSEN: AtomicU64 = AtomicU64::new(0);

/// The gRPC service `etcdserverpb.Lease`.
#[derive(Clone, Debug)]
pub struct EtcdLease {
    api: MemberApi,
}

impl EtcdLease {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        EtcdLease { api }
    }

    /// Generates a positive lease ID that is probably unused. A client session rejects a retry that differs from the
    /// original command. So in a session, the lease ID depends only on the session ID and the sequence number.
    pub(crate) fn choose(&self, context: &Context) -> i64 {
        let mut hasher = FxHasher::default();
        match context.session {
            Some(session) => {
                hasher.write_u64(session.id);
                hasher.write_u64(session.seq);
            }
            None => {
                let identity = self.api.handle.identity();
                hasher.write_u64(identity.member_id);
                hasher.write_u64(identity.boot);
                hasher.write_u64(CHOSEN.fetch_add(1, Ordering::Relaxed));
            }
        }
        (hasher.finish() as i64 & i64::MAX).max(1)
    }

    async fn grant(&self, request: Request<pb::LeaseGrantRequest>) -> Result<pb::LeaseGrantResponse, Status> {
        let context = Context::of(&request, &self.api.handle)?;
        let pb::LeaseGrantRequest {
            ttl: ttl_s,
            id: asked,
        } = request.into_inner();
        let mut tries = if asked == 0 && context.session.is_none() {
            CHOICES_MAX
        } else {
            1
        };
        loop {
            tries -= 1;
            let id = if asked == 0 { self.choose(&context) } else { asked };
            let answer = match self.api.write(&context, Command::LeaseGrant { id, ttl_s }).await {
                Err(error) if tries > 0 && error.refusal() == Some(&Error::LeaseExists) => continue,
                written => written?,
            };
            let Reply::LeaseGranted { id, ttl_s: ttl } = answer.reply else {
                return Err(unexpected_reply());
            };
            return Ok(pb::LeaseGrantResponse {
                header: Some(self.api.header_of(&answer)),
                id,
                ttl,
                error: String::new(),
            });
        }
    }

    async fn revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<pb::LeaseRevokeResponse, Status> {
        let context = Context::of(&request, &self.api.handle)?;
        let id = request.into_inner().id;
        let answer = self.api.revoke_lease(&context, id).await?;
        let header = Some(self.api.header_of(&answer));
        Ok(pb::LeaseRevokeResponse { header })
    }

    /// Renews a lease. As in etcd, the revision for the response header is read before the renewal. Otherwise, the
    /// response could report a live lease at a revision at which it was already revoked.
    async fn keep_alive(&self, context: &Context, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        let header = Some(self.api.header(self.api.handle.state().facts().revision));
        self.api.may_renew(context, id).await?;
        let deadline = self.api.handle.deadline(None);
        let answer = self
            .api
            .handle
            .ask_lease(LeaseAsk::KeepAlive, id, deadline)
            .await?;
        let ttl = answer.ttl_s;
        if ttl <= 0 {
            self.api.confirm_lease_ended(id, deadline).await?;
        }
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    async fn keep_alive_counted(
        &self,
        context: &Context,
        id: i64,
    ) -> Result<pb::LeaseKeepAliveResponse, Status> {
        self.api.metrics.note_received(rpc!("Lease/LeaseKeepAlive"));
        self.keep_alive(context, id).await
    }

    async fn time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let context = Context::of(&request, &self.api.handle)?;
        let pb::LeaseTimeToLiveRequest { id, keys: with_keys } = request.into_inner();
        self.api.confirm_api_token(&context).await?;
        self.api.require_user(&context).await?;
        let answer = self
            .api
            .handle
            .ask_lease(LeaseAsk::TimeToLive, id, context.deadline)
            .await?;
        if answer.ttl_s < 0 {
            self.api.confirm_lease_ended(id, context.deadline).await?;
        }
        let mut response = pb::LeaseTimeToLiveResponse {
            header: None,
            id,
            ttl: answer.ttl_s,
            granted_ttl: answer.granted_s,
            keys: Vec::new(),
        };
        if with_keys && answer.ttl_s >= 0 {
            self.api.barrier(&context).await?;
            let seen = self.api.lease_keys(&context, id).await?;
            response.header = Some(self.api.header(seen.revision));
            match seen.answer {
                Some(keys) => response.keys = keys,
                // The lease expired or was revoked after the leader reported its TTL. As in etcd, a TTL of -1 means "no
                // such lease".
                None => (response.ttl, response.granted_ttl) = (-1, 0),
            }
        } else {
            response.header = Some(self.api.header(self.api.handle.state().facts().revision));
        }
        Ok(response)
    }

    /// Lists the leases, sorted by original expiry time (grant time + TTL). Renewals do not affect the order, because
    /// only the leader tracks them.
    async fn list(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<pb::LeaseLeasesResponse, Status> {
        let context = Context::of(&request, &self.api.handle)?;
        let mut seen = self.api.leases(&context).await?;
        let ends = |lease: &kvorum_mvcc::LeaseRecord| {
            lease
                .granted_ms
                .saturating_add((lease.ttl_s as u64).saturating_mul(1000))
        };
        seen.answer.sort_by_key(|lease| (ends(lease), lease.id));
        let leases = seen.answer.iter().map(|lease| pb::LeaseStatus { id: lease.id });
        Ok(pb::LeaseLeasesResponse {
            header: Some(self.api.header(seen.revision)),
            leases: leases.collect(),
        })
    }
}

/// Handles the renewals of one stream until it ends. Responses are sent in request order.
///
/// Renewals run concurrently: a client may send thousands on one stream, and each waits for the leader. With sequential
/// handling, the unread requests would fill the flow-control window of the whole connection.
async fn renew(
    service: EtcdLease,
    context: Context,
    mut client: Streaming<pb::LeaseKeepAliveRequest>,
    answers: tokio::sync::mpsc::Sender<Result<pb::LeaseKeepAliveResponse, Status>>,
) {
    let mut phase = service.api.phase.clone();
    let reason: Status = {
        let asked = async {
            let mut under_way = FuturesOrdered::new();
            let mut is_open = true;
            loop {
                tokio::select! {
                    Some(answer) = under_way.next() => match answer {
                        Ok(answer) => {
                            if answers.send(Ok(answer)).await.is_err() {
                                return None;
                            }
                        }
                        Err(status) => return Some(status),
                    },
                    request = client.message(), if is_open && under_way.len() < RENEWALS_MAX => match request {
                        Ok(Some(request)) => {
                            under_way.push_back(service.keep_alive_counted(&context, request.id));
                        }
                        Ok(None) => is_open = false,
                        Err(status) => return Some(status),
                    },
                    else => return None,
                }
            }
        };
        tokio::select! {
            reason = asked => match reason {
                Some(reason) => reason,
                None => return,
            },
            () = answers.closed() => return,
            reason = service.api.handle.demoted() => reason,
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Status::unavailable("etcdserver: server stopped"),
        }
    };
    // Ignores a failed send: the client has disconnected.
    let _ = answers.send(Err(reason)).await;
}

type KeepAlives = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

// The gRPC methods.
impl EtcdLease {
    pub(crate) async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.api
            .counted(rpc!("Lease/LeaseGrant"), self.grant(request))
            .await
    }

    pub(crate) async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.api
            .counted(rpc!("Lease/LeaseRevoke"), self.revoke(request))
            .await
    }

    pub(crate) async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Streamed<KeepAlives>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let open = async {
            let context = Context::of(&request, &self.api.handle)?;
            let (answers, receiver) = tokio::sync::mpsc::channel(ANSWERS_WAITING_MAX);
            let renewals = renew(self.clone(), context, request.into_inner(), answers);
            tokio::spawn(for_this_connection(renewals));
            Ok(ReceiverStream::new(receiver))
        };
        self.api
            .streamed(rpc!("Lease/LeaseKeepAlive"), requires_leader, open)
            .await
    }

    pub(crate) async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.api
            .counted(rpc!("Lease/LeaseTimeToLive"), self.time_to_live(request))
            .await
    }

    pub(crate) async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.api
            .counted(rpc!("Lease/LeaseLeases"), self.list(request))
            .await
    }
}
