//! gRPC's health service. The status is "serving" until the member begins to shut down. As in etcd, a learner rejects
//! health requests (see `kvorum_api::grpc::routes`).

use kvorum_port::http::Phase;
use kvorum_proto::grpc_health::v1::health_check_response::ServingStatus;
use kvorum_proto::grpc_health::v1::health_server::Health;
use kvorum_proto::grpc_health::v1::{HealthCheckRequest, HealthCheckResponse};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::{Streamed, requires_leader};
use kvorum_api::condition::Check;
use kvorum_api::core::Core;
use kvorum_api::core::conditions::Conditions;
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

/// How often a stream looks at the conditions.
const CONDITION_POLL: std::time::Duration = std::time::Duration::from_secs(1);

fn fails(conditions: &Conditions) -> bool {
    conditions.failing(Check::Grpc).next().is_some()
}

fn answer(phase: Phase, is_failing: bool) -> HealthCheckResponse {
    let status = if phase == Phase::Serving && !is_failing {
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
                true => Ok(answer(*self.0.phase.borrow(), fails(self.0.conditions()))),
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
        let (mut phase, conditions) = (self.0.phase.clone(), self.0.conditions().clone());
        tokio::spawn(async move {
            loop {
                let is_failing = fails(&conditions);
                let change = match is_known {
                    true => answer(*phase.borrow_and_update(), is_failing),
                    false => HealthCheckResponse {
                        status: ServingStatus::ServiceUnknown.into(),
                    },
                };
                let is_over = *phase.borrow() >= Phase::Draining;
                if changes.send(Ok(change)).await.is_err() || is_over {
                    return;
                }
                let verdict_changed = async {
                    while fails(&conditions) == is_failing {
                        tokio::time::sleep(CONDITION_POLL).await;
                    }
                };
                tokio::select! {
                    () = verdict_changed, if is_known => {}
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
