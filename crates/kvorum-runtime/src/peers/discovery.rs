//! The service `kvorum.v1.PeerDiscovery` of a running member.

pub mod message;

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::admin::joining;
use kvorum_api::grpc::service::Service;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::identity::Identity;
use kvorum_proto::kvorum::v1::{AdmitRequest, AdmitResponse, JoinRequest, SurveyRequest, SurveyResponse};
use kvorum_replica::discovery::{PeerReport, Wanted};
use tonic::{Request, Response, Status};

use self::message::{encode, number};

/// How long the leader works on an admission.
pub const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Answers {
    handle: ReplicaHandle,
    identity: Identity,
    wanted: Option<Arc<Wanted>>,
}

/// Members that were not started with `discover` refuse both methods.
pub(crate) fn service(
    handle: ReplicaHandle,
    identity: Identity,
    wanted: Option<Arc<Wanted>>,
) -> Service<Answers> {
    Service::new(
        "kvorum.v1.PeerDiscovery",
        Answers {
            handle,
            identity,
            wanted,
        },
    )
    .unary("Survey", |own, request| Box::pin(async { own.survey(request) }))
    .unary("Admit", |own, request| {
        Box::pin(async { own.admit(request).await.map(Response::new) })
    })
}

impl Answers {
    fn wanted(&self) -> Result<&Wanted, Status> {
        let refusal = || Status::failed_precondition("it was not started with --discover");
        self.wanted.as_deref().ok_or_else(refusal)
    }

    /// What this member tells the member `caller`.
    fn standing(&self, caller: u64) -> Result<PeerReport, Status> {
        let Identity {
            token, cluster_uuid, ..
        } = &self.identity;
        Ok(PeerReport::of(
            &self.handle.status(),
            self.wanted()?,
            token,
            *cluster_uuid,
            caller,
        ))
    }

    fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<SurveyResponse>, Status> {
        let standing = self.standing(request.get_ref().member_id)?;
        Ok(Response::new(encode(self.identity.name.clone(), standing)))
    }

    /// Needs no user: whoever may use the peer port can act as a member.
    async fn admit(&self, request: Request<AdmitRequest>) -> Result<AdmitResponse, Status> {
        let request = request.into_inner();
        let is_own = request.cluster_token == self.identity.token
            && number(&request.cluster_uuid) == self.handle.status().cluster.uuid;
        if !is_own || !self.wanted()?.names().contains(&request.name) || number(&request.incarnation) == 0 {
            return Err(Status::permission_denied(
                "it has another cluster, cluster-token or discover",
            ));
        }
        let request = JoinRequest {
            name: request.name,
            peer_addresses: vec![request.peer_address],
            incarnation: request.incarnation,
            token: String::new(),
        };
        let deadline = self.handle.deadline(Some(ADMISSION_TIMEOUT));
        let joined = joining::at_leader(&self.handle, &request, deadline).await?;
        Ok(AdmitResponse {
            member_id: joined.member.map_or(0, |member| member.id),
            token_hash: self.identity.token_hash.to_be_bytes().to_vec().into(),
        })
    }
}
