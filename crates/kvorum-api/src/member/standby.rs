//! What is different for requests while the cluster is a standby: linearizable reads ask the source.

use std::pin::Pin;
use std::time::{Duration, Instant};

use kvorum_model::{Alarm, Revision};
use kvorum_mvcc::follow::{Following, Phase};
use kvorum_mvcc::site::Role;
use kvorum_proto::Reason;
use tonic::{Code, Status};

use crate::context::Context;
use crate::errors::RequestError;
use crate::member::MemberApi;
use crate::replica::standby_refusal::elsewhere;

/// How often a read looks whether the standby has reached the source's revision.
const POLL: Duration = Duration::from_millis(1);
/// The time that an error gets to reach the caller before its deadline.
const MARGIN: Duration = Duration::from_millis(200);

/// The source's current revision, or why it is unknown.
pub type SourceRevision = Pin<Box<dyn Future<Output = Result<Revision, String>> + Send>>;
/// Reads the revision of a standby's source linearizably. It gets the standby's state and revision.
pub type AskSource = Box<dyn Fn(&Following, Revision, Awaited) -> SourceRevision + Send + Sync>;

/// What a request needs of the source's acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// Those of keys.
    Keys,
    /// Also those of accounts, which raise no revision. [`AskSource`] answers only when this member has them.
    KeysAndAccounts,
}

impl MemberApi {
    /// Whether this member would refuse puts for lack of space. A standby copies its source regardless of the quota.
    pub fn lacks_space(&self) -> bool {
        !self.is_within_quota(super::RECORD_OVERHEAD_BYTES)
            || self.alarms().iter().any(|(alarm, _)| *alarm == Alarm::NoSpace)
    }

    /// Fails if the leader may only have missed a lease because its site has stopped taking writes. The lease then lives on
    /// at the next writer, and its holder must not be told that it has ended.
    pub async fn confirm_lease_ended(&self, id: i64, deadline: Instant) -> Result<(), Status> {
        let state = self.handle.state();
        if state.following().is_none() {
            return Ok(());
        }
        self.handle.refuse_as_standby(deadline).await?;
        let exists = state.inspector().has_lease(id) == Ok(true);
        match exists {
            true => Err(Status::unavailable(
                "kvorum: this cluster has just changed its role; try again",
            )),
            false => Ok(()),
        }
    }

    /// Waits until this member has all acknowledged writes of keys. In a standby, those include the writes of its source.
    #[inline]
    pub fn await_acknowledged_writes(
        &self,
        context: &Context,
    ) -> impl Future<Output = Result<(), RequestError>> {
        self.await_acknowledged(context, Awaited::Keys)
    }

    pub(super) async fn await_acknowledged(
        &self,
        context: &Context,
        awaited: Awaited,
    ) -> Result<(), RequestError> {
        self.barrier(context).await?;
        if self.handle.state().is_following() {
            // Boxed, so that the future of a read stays small.
            Box::pin(self.wait_for_source(context.deadline, awaited)).await?;
        }
        Ok(())
    }

    async fn wait_for_source(&self, deadline: Instant, awaited: Awaited) -> Result<(), Status> {
        let state = self.handle.state();
        let reach = async {
            let mut wanted = None;
            while let Some(following) = state.following().filter(|following| following.is_active()) {
                if following.phase == Phase::Stopped {
                    return Err(following.why.clone());
                }
                match following.site.as_ref().map(|site| site.role) {
                    Some(Role::Fenced { .. }) => return Err(String::new()),
                    // The switch ends in a moment, one way or the other.
                    Some(Role::Sealed { .. }) => {
                        tokio::time::sleep(POLL).await;
                        continue;
                    }
                    _ => {}
                }
                // Equal revisions mean equal data only while the leader knows that the source was not restored.
                let is_verified =
                    following.contact.trouble.is_empty() && following.contact.term == self.handle.term();
                match (wanted, &self.source) {
                    (Some(revision), _) if is_verified && state.facts().revision >= revision => break,
                    (None, Some(ask)) => {
                        wanted = Some(ask(&following, state.facts().revision, awaited).await?)
                    }
                    _ => tokio::time::sleep(POLL).await,
                }
            }
            Ok(())
        };
        let patience = deadline.saturating_duration_since(Instant::now());
        let reached = tokio::time::timeout(patience - MARGIN.min(patience / 10), reach).await;
        let reached = reached.unwrap_or_else(|_| {
            Err(match state.following() {
                Some(following) if !following.contact.trouble.is_empty() => following.contact.trouble.clone(),
                _ => "its primary did not answer, is too far ahead, or is being compared".to_owned(),
            })
        });
        reached.map_err(|why| {
            let following = state.following();
            let (code, why) = match following.as_ref().and_then(|following| following.site.as_ref()) {
                Some(site) if matches!(site.role, Role::Fenced { .. }) => {
                    (Code::FailedPrecondition, elsewhere(site))
                }
                Some(site) if site.role != Role::Standby => (Code::Unavailable, elsewhere(site)),
                _ => (
                    Code::Unavailable,
                    format!("this cluster is a standby, and may lack the newest writes: {why}"),
                ),
            };
            Reason::OnlyLocalReads.refusal(code, format!("kvorum: {why}; a serializable read still works"))
        })
    }
}
