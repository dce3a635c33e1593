//! The service `kvorum.v1.Follow`: shows the state of a standby, and begins its promotion.

use std::time::{Duration, Instant};

use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_mvcc::follow::{Phase, Step};
use kvorum_mvcc::site::Role;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{FollowPhase, FollowRequest, FollowResponse};
use tonic::{Request, Response, Status};

/// A promotion begins only if the lag and the age of its measurement are below this. The source's writers wait for the lag.
const BEHIND_MS_MAX: u64 = 5000;
/// With this metadata, `Status` first compares the hashes and checks what a promotion needs.
const CHECK_METADATA: &str = "kvorum-check";
/// How often a waiting check looks whether this member can still carry it out.
const CHECK_POLL: Duration = Duration::from_millis(200);
/// How long a promotion waits for a site that has just become a standby, or has just elected a leader.
const SETTLING: Duration = Duration::from_secs(2);
const NO_SPACE: &str = "this cluster has reached its quota or filled a disk, so it would refuse writes; raise its quota, or compact \
                        the source and run `kvorum defrag`";

#[derive(Clone, Debug)]
pub(crate) struct FollowService(pub MemberApi);

impl FollowService {
    pub async fn status(&self, request: Request<FollowRequest>) -> Result<Response<FollowResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.0.require_observer(&context).await?;
            if request
                .metadata()
                .get(CHECK_METADATA)
                .is_some_and(|value| value == "true")
            {
                self.check(&context).await?;
            }
            Ok(self.response())
        };
        self.0.counted(rpc!("Follow/Status"), call).await
    }

    pub async fn promote(&self, request: Request<FollowRequest>) -> Result<Response<FollowResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            let begin = self.begin(&context).await;
            if let Some(begin) = begin.map_err(|status| Outcome::NotApplied.mark(status))? {
                for part in begin.parts(0, usize::MAX) {
                    // It does not count if another caller was faster, who wants the same.
                    self.0.handle.follow(&part, context.deadline).await?;
                }
            }
            Ok(self.response())
        };
        self.0.counted(rpc!("Follow/Promote"), call).await
    }

    /// Waits until this member, as the leader, has compared the hashes and checked the source.
    async fn check(&self, context: &Context) -> Result<(), Status> {
        if self.begin(context).await?.is_none() {
            return Err(refusal("the promotion has already begun; see `kvorum status`"));
        }
        let handle = &self.0.handle;
        let is_at_work = || {
            let state = self.response();
            handle.leader() == handle.identity().member_id
                && state.phase() == FollowPhase::Following
                && state.trouble.is_empty()
        };
        let mut answer = handle.standby_checks().ask();
        while is_at_work() {
            match tokio::time::timeout(CHECK_POLL, &mut answer).await {
                Ok(Ok(result)) => return result.map_err(|why| refusal(&why)),
                Ok(Err(_)) => break,
                Err(_) => {}
            }
        }
        Err(Status::failed_precondition(
            "kvorum: cannot check: this member does not lead, or was interrupted; see `kvorum status`, and try again",
        ))
    }

    /// The step that begins the promotion; `None` if it has begun.
    async fn begin(&self, context: &Context) -> Result<Option<Step>, Status> {
        self.0.require_token(context, Subject::Nothing)?;
        self.0.require_admin(context, Subject::Nothing).await?;
        self.0.barrier(context).await?;
        let handle = &self.0.handle;
        let following = || handle.state().following().unwrap_or_default();
        let is_compared = || following().contact.term == handle.term();
        let role = || following().site.as_ref().map(|site| site.role);
        let until = context.deadline.min(Instant::now() + SETTLING);
        while matches!(role(), Some(Role::Sealed { .. } | Role::Standby))
            && !is_compared()
            && Instant::now() < until
        {
            tokio::time::sleep(CHECK_POLL / 10).await;
        }
        let state = self.response();
        let why = match state.phase() {
            FollowPhase::Promoting | FollowPhase::Promoted => return Ok(None),
            FollowPhase::None => {
                "this cluster is no standby; for a learner, use `kvorum member promote`".to_owned()
            }
            FollowPhase::Stopped => format!("this cluster has stopped copying: {}", state.why),
            _ if role().is_some_and(|role| role != Role::Standby) => {
                "this cluster is no standby at the moment; see `kvorum status`".to_owned()
            }
            _ if !state.trouble.is_empty() && role().is_some() => {
                format!("{}; if the primary is lost, use `kvorum promote --force`", state.trouble)
            }
            _ if !state.trouble.is_empty() => format!("{}; try again when `kvorum status` no longer shows that", state.trouble),
            _ if !is_compared() => {
                "the leader has not checked the primary's history yet; try again when `kvorum status` shows a new lag"
                    .to_owned()
            }
            _ if state.lag_ms.max(state.contact_age_ms) > BEHIND_MS_MAX => {
                format!(
                    "this cluster is behind its primary; try again when `kvorum status` shows a lag below {} s",
                    BEHIND_MS_MAX / 1000
                )
            }
            _ if self.0.lacks_space() => NO_SPACE.to_owned(),
            _ => return Ok(Some(Step::Begin(state.promotions + 1))),
        };
        Err(refusal(&why))
    }

    fn response(&self) -> FollowResponse {
        let state = self.0.handle.state();
        // The first writer among sites has never been a standby.
        let Some(following) = state
            .following()
            .filter(|following| following.is_active() || following.attempts > 0)
        else {
            return FollowResponse::default();
        };
        let phase = match following.phase {
            Phase::Following => FollowPhase::Following,
            Phase::Promoting => FollowPhase::Promoting,
            Phase::Promoted => FollowPhase::Promoted,
            _ => FollowPhase::Stopped,
        };
        let now_ms = self.0.handle.status().time_ms;
        FollowResponse {
            phase: phase.into(),
            source_cluster_id: following.source,
            revision: state.facts().revision,
            source_revision: following.contact.revision,
            contact_age_ms: now_ms.saturating_sub(following.contact.time_ms),
            lag_ms: following.contact.lag_ms,
            trouble: following.contact.trouble.clone(),
            proof_revision: following.proof.revision,
            proof_hash: following.proof.hash,
            proof_age_ms: now_ms.saturating_sub(following.proof.time_ms),
            promotions: following.attempts,
            why: following.why.clone(),
        }
    }
}

fn refusal(why: &str) -> Status {
    Status::failed_precondition(format!("kvorum: cannot promote: {why}"))
}
