//! The service `kvorum.v1.Upgrade`: shows, holds and finishes the upgrade to a newer feature level.

use kvorum_api::audit::Subject;
use kvorum_api::condition::Condition;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::member::member_list::members;
use kvorum_api::names::member_label;
use kvorum_api::rpc;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{UpgradeRequest, UpgradeResponse};
use kvorum_replica::{ReplicaStatus, Upgrade};
use tonic::{Request, Response, Status};

#[derive(Clone, Debug)]
pub(crate) struct UpgradeService(pub MemberApi);

impl UpgradeService {
    pub async fn status(
        &self,
        request: Request<UpgradeRequest>,
    ) -> Result<Response<UpgradeResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.0.require_token(&context, Subject::Nothing)?;
            self.0.require_user(&context).await?;
            self.0.barrier(&context).await?;
            Ok(response(&self.applied()))
        };
        self.0.counted(rpc!("Upgrade/Status"), call).await
    }

    pub async fn hold(&self, request: Request<UpgradeRequest>) -> Result<Response<UpgradeResponse>, Status> {
        let call = async {
            let context = self.begin_change(&request).await?;
            let upgrade = Upgrade::of(&self.applied());
            if !upgrade.is_held {
                self.0.write(&context, upgrade.hold()).await?;
            }
            let after = response(&self.applied());
            match after.held {
                true => Ok(after),
                false => Err(refusal(format!(
                    "the upgrade to feature level {} finished before it could be held",
                    after.feature_level
                ))),
            }
        };
        self.0.counted(rpc!("Upgrade/Hold"), call).await
    }

    pub async fn finish(
        &self,
        request: Request<UpgradeRequest>,
    ) -> Result<Response<UpgradeResponse>, Status> {
        let call = async {
            let context = self.begin_change(&request).await?;
            let status = self.applied();
            let upgrade = Upgrade::of(&status);
            if let Some(raise) = upgrade.finish() {
                self.0.write(&context, raise).await?;
            } else if upgrade.target > upgrade.level {
                // A member with another history cannot publish its version, so upgrading it would not help.
                if let Some(conflict) = self.0.conditions().cases(Condition::OtherHistory).first() {
                    return Err(refusal(format!(
                        "cannot finish the upgrade to feature level {}: {conflict}",
                        upgrade.target
                    )));
                }
                let label = |id: &u64| member_label(&status, &self.0.handle.identity().founders, *id);
                let older: Vec<String> = upgrade.older.iter().map(label).collect();
                return Err(refusal(format!(
                    "cannot finish the upgrade to feature level {}: upgrade and start {} first; if `kvorum status` \
                     reports another history, replace that member instead",
                    upgrade.target,
                    older.join(", ")
                )));
            }
            Ok(response(&self.applied()))
        };
        self.0.counted(rpc!("Upgrade/Finish"), call).await
    }

    /// Checks that the caller is an administrator, and waits until this member has applied all earlier changes.
    async fn begin_change(&self, request: &Request<UpgradeRequest>) -> Result<Context, Status> {
        let context = Context::of(request, &self.0.handle)?;
        let checks = async {
            self.0.require_token(&context, Subject::Nothing)?;
            self.0.require_admin(&context, Subject::Nothing).await?;
            Ok(self.0.barrier(&context).await?)
        };
        checks.await.map_err(|status| Outcome::NotApplied.mark(status))?;
        Ok(context)
    }

    /// The replica's status with the members as of the last applied entry. The published status may be older.
    fn applied(&self) -> ReplicaStatus {
        let mut status = ReplicaStatus::clone(&self.0.handle.status());
        (status.configuration, status.cluster) = self.0.membership();
        status
    }
}

fn refusal(text: String) -> Status {
    Outcome::NotApplied.mark(Status::failed_precondition(format!("kvorum: {text}")))
}

fn response(status: &ReplicaStatus) -> UpgradeResponse {
    let upgrade = Upgrade::of(status);
    UpgradeResponse {
        feature_level: upgrade.level,
        target_level: upgrade.target,
        held: upgrade.is_held,
        finishes_in_ms: upgrade.finishes_in_ms(status.time_ms),
        members: members(status),
    }
}
