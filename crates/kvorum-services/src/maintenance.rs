//! etcd's Maintenance service: status, alarms, hashes and snapshots of a member, defragmentation, and leadership
//! transfers.

use kvorum_api::audit::Subject;
use kvorum_api::condition::{Check, Condition, Present};
use kvorum_api::context::{Context, requires_leader};
use kvorum_api::grpc::patience::Patience;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::member::MemberApi;
use kvorum_api::names::{alarm_type, minor_version, storage_version};
use kvorum_api::rpc;
use kvorum_model::Alarm;
use kvorum_proto::SNAPSHOT_LINEARIZABLE;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;
use kvorum_proto::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_proto::etcdserverpb::{self as pb, AlarmType};
use kvorum_replica::{AdminError, AdminRequest};
use tonic::{Request, Response, Status};

use crate::snapshot::{SnapshotStream, stream};

/// Interval at which `MoveLeader` checks whether the target has become the leader.
const LEADER_POLL: std::time::Duration = std::time::Duration::from_millis(5);

/// Minimum store size that `Status` reports, in bytes. etcdctl 3.6 divides by the size, so it must not be 0.
const DB_BYTES_MIN: u64 = 4096;

/// The gRPC service `etcdserverpb.Maintenance`.
#[derive(Clone, Debug)]
pub struct MaintenanceService(MemberApi);

impl MaintenanceService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        MaintenanceService(api)
    }

    fn status_of_member(&self) -> pb::StatusResponse {
        let api = &self.0;
        let (status, facts, store_metrics) = (
            api.handle.status(),
            api.handle.state().facts(),
            api.handle.store_metrics(),
        );
        let db_bytes = store_metrics.disk_bytes.max(DB_BYTES_MIN) as i64;

        let line = |present: Present| match present.condition {
            Condition::NoLeader if api.handle.is_in_doubt() => api.handle.why_not_ready(),
            Condition::NoLeader => "etcdserver: no leader".to_owned(),
            _ => present.to_string(),
        };
        let failing = api.conditions().failing(Check::EtcdStatus);
        let mut errors: Vec<String> = failing
            .filter(|present| present.condition.row().alarm.is_none())
            .map(line)
            .collect();
        // Alarms have etcd's format: Go's text form of a protobuf message, including the trailing space.
        errors.extend(
            api.alarms().into_iter().map(|(alarm, member)| {
                format!("memberID:{member} alarm:{} ", alarm_type(alarm).as_str_name())
            }),
        );

        pb::StatusResponse {
            header: Some(api.header(facts.revision)),
            version: api.options.etcd.version.clone(),
            db_size: db_bytes,
            leader: status.leader,
            raft_index: status.commit,
            raft_term: status.term,
            raft_applied_index: status.applied,
            errors,
            db_size_in_use: db_bytes.min(api.handle.store_bytes_in_use().max(DB_BYTES_MIN) as i64),
            is_learner: status.is_learner(),
            storage_version: storage_version(&api.options.etcd.version),
            db_size_quota: api.space_limits().quota_bytes as i64,
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }
    }

    /// A response header with the current revision.
    fn header(&self) -> pb::ResponseHeader {
        self.0.header(self.0.handle.state().facts().revision)
    }

    async fn answer_alarm(&self, request: Request<pb::AlarmRequest>) -> Result<pb::AlarmResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let request = request.into_inner();
        let action = AlarmAction::try_from(request.action)
            .map_err(|_| Status::invalid_argument("kvorum: unknown alarm action"))?;
        let wanted = AlarmType::try_from(request.alarm)
            .map_err(|_| Status::invalid_argument("kvorum: unknown alarm type"))?;
        match action {
            AlarmAction::Get => self.0.require_user(&context).await?,
            _ => {
                let subject = Subject::Member(request.member_id, "");
                self.0.require_admin(&context, subject).await?;
            }
        }
        let alarms = match (action, of_kind(wanted)) {
            (AlarmAction::Get, wanted) => {
                self.0.barrier(&context).await?;
                let mut alarms = self.0.alarms();
                alarms.retain(|(alarm, _)| wanted.is_none_or(|wanted| wanted == *alarm));
                alarms
            }
            // Setting or clearing the alarm type `NONE` does nothing. As in etcd, the response is an empty list.
            (_, None) => Vec::new(),
            (action, Some(alarm)) => {
                let raised = action == AlarmAction::Activate;
                let stood = self
                    .0
                    .set_alarm(&context, alarm, request.member_id, raised)
                    .await?;
                match raised || stood {
                    true => vec![(alarm, request.member_id)],
                    false => Vec::new(),
                }
            }
        };
        let alarms = alarms.into_iter().map(|(alarm, member_id)| pb::AlarmMember {
            member_id,
            alarm: alarm_type(alarm).into(),
        });
        Ok(pb::AlarmResponse {
            header: Some(self.header()),
            alarms: alarms.collect(),
        })
    }

    async fn move_to(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<pb::MoveLeaderResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let target = request.into_inner().target_id;
        self.0
            .require_admin(&context, Subject::Member(target, ""))
            .await?;
        let not_leader = || Status::failed_precondition("etcdserver: not leader");
        let bad_transferee = || Status::failed_precondition("etcdserver: bad leader transferee");
        let status = self.0.handle.status();
        if status.leader != status.id {
            return Err(not_leader());
        }
        if !status.configuration.voters.contains(&target) {
            return Err(bad_transferee());
        }
        let timed_out = || Status::unavailable("etcdserver: request timed out");
        let transfer = AdminRequest::Transfer(target);
        match self.0.handle.admin(transfer, context.deadline).await {
            Ok(_) => {}
            Err(AdminError::NotLeader(_)) => return Err(not_leader()),
            Err(AdminError::CannotLead(_)) => return Err(bad_transferee()),
            Err(_) => return Err(timed_out()),
        }
        while self.0.handle.leader() != target {
            if std::time::Instant::now() >= context.deadline {
                return Err(timed_out());
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
        // As in etcd, the response has no header.
        Ok(pb::MoveLeaderResponse::default())
    }

    async fn hash_keyspace(&self, request: Request<pb::HashKvRequest>) -> Result<pb::HashKvResponse, Status> {
        let patience = Patience::of(&request);
        self.require_admin(&request).await?;
        let revision = request.into_inner().revision;
        let hashing = self.0.reads.sorting(move |state| state.hash_kv(revision));
        let seen = patience.wait_for(&self.0, hashing).await??;
        Ok(pb::HashKvResponse {
            header: Some(self.0.header(seen.revision)),
            hash: seen.answer.hash,
            compact_revision: seen.answer.compacted,
            hash_revision: seen.answer.revision,
        })
    }

    async fn hash_everything(&self, request: Request<pb::HashRequest>) -> Result<pb::HashResponse, Status> {
        let patience = Patience::of(&request);
        self.require_admin(&request).await?;
        let hashing = self.0.reads.sorting(|state| state.hash());
        let seen = patience.wait_for(&self.0, hashing).await??;
        Ok(pb::HashResponse {
            header: Some(self.0.header(seen.revision)),
            hash: seen.answer,
        })
    }

    async fn require_admin<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let context = Context::of(request, &self.0.handle)?;
        self.0.require_admin(&context, Subject::Nothing).await
    }

    /// Answers a downgrade request. kvorum does not support downgrades, so it refuses every target version. As in etcd
    /// 3.6, `Cancel` succeeds even though no downgrade is in progress.
    async fn no_downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<pb::DowngradeResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.0.require_admin(&context, Subject::Nothing).await?;
        let request = request.into_inner();
        let action = DowngradeAction::try_from(request.action)
            .map_err(|_| Status::invalid_argument("kvorum: unknown downgrade action"))?;
        if action != DowngradeAction::Cancel && !is_version(&request.version) {
            let text = "etcdserver: wrong downgrade target version format";
            return Err(Status::invalid_argument(text));
        }
        self.0.barrier(&context).await?;
        match action {
            DowngradeAction::Cancel => Ok(pb::DowngradeResponse {
                header: Some(self.header()),
                version: minor_version(&self.0.options.etcd.version).to_owned(),
            }),
            _ => Err(Status::invalid_argument(
                "etcdserver: invalid downgrade target version",
            )),
        }
    }
}

/// Whether `text` is a version of the form `X.Y` or `X.Y.Z`.
fn is_version(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    (2..=3).contains(&parts.len()) && parts.iter().all(is_number)
}

fn of_kind(alarm: AlarmType) -> Option<Alarm> {
    match alarm {
        AlarmType::None => None,
        AlarmType::Nospace => Some(Alarm::NoSpace),
        AlarmType::Corrupt => Some(Alarm::Corrupt),
    }
}

// The gRPC methods.
impl MaintenanceService {
    pub(crate) async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/Status"), async {
                let context = Context::of(&request, &self.0.handle)?;
                // Clients ask for the status before a snapshot.
                if !self.0.is_rescuer(&context)? {
                    self.0.require_user(&context).await?;
                }
                Ok(self.status_of_member())
            })
            .await
    }

    pub(crate) async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/Alarm"), self.answer_alarm(request))
            .await
    }

    pub(crate) async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/MoveLeader"), self.move_to(request))
            .await
    }

    pub(crate) async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        let defragment = async {
            let patience = Patience::of(&request);
            self.require_admin(&request).await?;
            patience.wait_for(&self.0, (self.0.defragment)()).await??;
            // As in etcd, the response has no header.
            Ok(pb::DefragmentResponse::default())
        };
        self.0.counted(rpc!("Maintenance/Defragment"), defragment).await
    }

    pub(crate) async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/Hash"), self.hash_everything(request))
            .await
    }

    pub(crate) async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/HashKV"), self.hash_keyspace(request))
            .await
    }

    pub(crate) async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Streamed<SnapshotStream>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let patience = Patience::of(&request);
        let open = async {
            let context = Context::of(&request, &self.0.handle)?;
            if !self.0.is_rescuer(&context)? {
                self.require_admin(&request).await?;
            }
            if request.metadata().contains_key(SNAPSHOT_LINEARIZABLE) {
                self.0.await_acknowledged_writes(&context).await?;
            }
            let version = storage_version(&self.0.options.etcd.version);
            let opening = stream(&self.0, &context, request.metadata(), version);
            patience.wait_for(&self.0, opening).await?
        };
        self.0
            .streamed(rpc!("Maintenance/Snapshot"), requires_leader, open)
            .await
    }

    pub(crate) async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.0
            .counted(rpc!("Maintenance/Downgrade"), self.no_downgrade(request))
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        for (text, expected) in [
            ("3.5", true),
            ("3.5.0", true),
            ("3", false),
            ("", false),
            ("3.5.0.1", false),
            ("3.x", false),
            ("v3.5", false),
            ("3.5.", false),
        ] {
            assert_eq!(is_version(text), expected, "{text}");
        }
        assert_eq!(storage_version("3.6.12"), "3.6.0");
    }
}
