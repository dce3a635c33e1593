//! gRPC's health service. The status is "serving" until the member begins to shut down. As in etcd, a learner rejects
//! health requests (see `kvorum_api::grpc::routes`).

use kvorum_api::condition::Check;
use kvorum_api::context::requires_leader;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::member::MemberApi;
use kvorum_api::port::http::Phase;
use kvorum_api::rpc;
use kvorum_proto::grpc_health::v1::health_check_response::ServingStatus;
use kvorum_proto::grpc_health::v1::{HealthCheckRequest, HealthCheckResponse};
use kvorum_proto::site_claim::EXPECTATION;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The services whose health can be queried. The empty name means the whole server.
const SERVICES: [&str; 10] = [
    "",
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Maintenance",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "kv.KVStore",
    "kv_pb.KVService",
    "raft_pb.RaftService",
    "kvorum.v1.Kvorum",
];

/// The name under which load balancers ask for [`MemberApi::check_primary`].
const PRIMARY: &str = "kvorum.primary";

/// The gRPC service `grpc.health.v1.Health`.
#[derive(Clone, Debug)]
pub struct HealthService(MemberApi);

impl HealthService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        HealthService(api)
    }
}

/// How often a stream repeats its check. A balancer must learn of a switchover before the old primary closes its connections.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

async fn status_of(api: &MemberApi, service: &str) -> ServingStatus {
    let is_serving = if service == PRIMARY {
        api.check_primary().await.is_ok()
    } else if SERVICES.contains(&service) {
        let is_stopping = *api.phase.borrow() > Phase::Serving;
        !is_stopping && api.conditions().failing(Check::Grpc).next().is_none()
    } else {
        return ServingStatus::ServiceUnknown;
    };
    match is_serving {
        true => ServingStatus::Serving,
        false => ServingStatus::NotServing,
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}

// The gRPC methods.
impl HealthService {
    pub(crate) async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let check = async {
            // Until it has caught up, a member may not know its site, and kvorum's client would take it for another cluster.
            if request.metadata().contains_key(EXPECTATION) && !self.0.handle.is_ready() {
                return Ok(answer(ServingStatus::NotServing));
            }
            match status_of(&self.0, &request.get_ref().service).await {
                ServingStatus::ServiceUnknown => Err(Status::not_found("unknown service")),
                status => Ok(answer(status)),
            }
        };
        self.0.counted(rpc!("Health/Check"), check).await
    }

    pub(crate) async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Streamed<ReceiverStream<Result<HealthCheckResponse, Status>>>>, Status> {
        let (changes, receiver) = tokio::sync::mpsc::channel(1);
        let api = self.0.clone();
        // The stream must not keep an unknown name, which can be as large as a request.
        let mut names = SERVICES.into_iter().chain([PRIMARY]);
        let service = names
            .find(|name| *name == request.get_ref().service)
            .unwrap_or("unknown");
        tokio::spawn(async move {
            let mut phase = api.phase.clone();
            let mut sent = None;
            loop {
                let is_over = *phase.borrow_and_update() >= Phase::Draining;
                let status = status_of(&api, service).await;
                let has_changed = sent.replace(status) != Some(status);
                if (has_changed && changes.send(Ok(answer(status))).await.is_err()) || is_over {
                    return;
                }
                tokio::select! {
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                    changed = phase.changed() => if changed.is_err() { return },
                    () = changes.closed() => return,
                }
            }
        });
        let requires_leader = requires_leader(request.metadata().as_ref());
        let open = async { Ok(ReceiverStream::new(receiver)) };
        self.0.streamed(rpc!("Health/Watch"), requires_leader, open).await
    }
}
