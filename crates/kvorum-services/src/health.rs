//! gRPC's health service. The status is "serving" until the member begins to shut down. As in etcd, a learner rejects
//! health requests (see `kvorum_api::grpc::routes`).

use kvorum_port::http::Phase;
use kvorum_proto::grpc_health::v1::health_check_response::ServingStatus;
use kvorum_proto::grpc_health::v1::health_server::Health;
use kvorum_proto::grpc_health::v1::{HealthCheckRequest, HealthCheckResponse};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::{Streamed, requires_leader};
use kvorum_api::core::Core;
use kvorum_api::rpc;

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

/// The gRPC service `grpc.health.v1.Health`.
#[derive(Clone, Debug)]
pub struct HealthService(Core);

impl HealthService {
    /// Creates the service.
    pub(crate) fn of(core: Core) -> Self {
        HealthService(core)
    }
}

/// How often a stream checks whether the store is damaged.
const DAMAGE_POLL: std::time::Duration = std::time::Duration::from_secs(1);

fn answer(phase: Phase, is_damaged: bool) -> HealthCheckResponse {
    let status = if phase == Phase::Serving && !is_damaged {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    HealthCheckResponse {
        status: status.into(),
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Streamed<ReceiverStream<Result<HealthCheckResponse, Status>>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let check = async {
            match SERVICES.contains(&request.get_ref().service.as_str()) {
                true => Ok(answer(*self.0.phase.borrow(), self.0.handle.damage().is_some())),
                false => Err(Status::not_found("unknown service")),
            }
        };
        self.0.counted(rpc!("Health/Check"), check).await
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (changes, receiver) = tokio::sync::mpsc::channel(1);
        let is_known = SERVICES.contains(&request.get_ref().service.as_str());
        let (mut phase, replica) = (self.0.phase.clone(), self.0.handle.clone());
        tokio::spawn(async move {
            loop {
                let is_damaged = replica.damage().is_some();
                let change = match is_known {
                    true => answer(*phase.borrow_and_update(), is_damaged),
                    false => HealthCheckResponse {
                        status: ServingStatus::ServiceUnknown.into(),
                    },
                };
                let is_over = *phase.borrow() >= Phase::Draining;
                if changes.send(Ok(change)).await.is_err() || is_over {
                    return;
                }
                let damage_changed = async {
                    while replica.damage().is_some() == is_damaged {
                        tokio::time::sleep(DAMAGE_POLL).await;
                    }
                };
                tokio::select! {
                    () = damage_changed, if is_known => {}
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
