//! The promotion of a standby. There are never two writable stores, whichever call is lost or late, and whoever dies.
//!
//! A *fence* stops the source's writes, and names the standby and the attempt. In etcd it is an alarm CORRUPT, and in a site
//! a seal. The rules:
//!
//! - The standby takes writes only after it has seen its fence as the only one, and then the same data in the source.
//! - A fence is removed only after the standby has committed that its attempt is cancelled. A late removal cannot hit the
//!   fence of a later attempt.
//! - A source with any other fence may have been replaced. Its revision then says nothing about the newest write.
//!
//! This module does no IO and reads no clock, so that the tests can run it in any interleaving.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use kvorum_model::Revision;
use kvorum_mvcc::follow::{Following, Phase, Step};

use crate::Failure;

/// The replicated state of the standby.
pub(crate) trait Standby {
    /// The state as this member has applied it.
    fn state(&self) -> Arc<Following>;
    /// Differs from that of any other standby of the source.
    fn id(&self) -> u32;
    /// Commits a step, unless another session has committed one since this one began.
    async fn apply(&self, step: Step) -> Result<(), Failure>;
}

/// The source. A call that fails may still take effect, also much later.
pub(crate) trait Source {
    /// Whether it needs [`prepare_replay`].
    const REPLAYS_ALARMS: bool = true;

    /// Its alarms CORRUPT, read linearizably.
    async fn fences(&self) -> Result<Vec<u64>, Failure>;
    /// Raises or disarms one. A request to disarm is sent only once.
    async fn set_fence(&self, fence: u64, is_up: bool) -> Result<(), Failure>;
    /// Copies all that the fenced source has, and commits the proof for its revision.
    async fn equalize(&self) -> Result<Revision, Failure>;
}

fn fence(standby: &impl Standby, attempt: u32) -> u64 {
    u64::from(standby.id()) << 32 | u64::from(attempt)
}

/// Fails if a fence is not from one of the first `attempts` of the standby `id`. A later attempt of the same standby shows that this
/// is an old copy of its data.
pub(crate) fn check_fences(id: u32, attempts: u32, fences: &[u64]) -> Result<(), Failure> {
    let is_own = |fence: u64| fence >> 32 == u64::from(id) && (1..=attempts).contains(&(fence as u32));
    match fences.iter().find(|fence| !is_own(**fence)) {
        None => Ok(()),
        Some(other) => Err(Failure::Trouble(format!(
            "etcd has the alarm CORRUPT for member {other:x}: it is damaged, or another standby has fenced it; if a cluster was \
             promoted from it, use that one, and leave the alarm"
        ))),
    }
}

/// Fails unless a majority of the source's members that were compared has the hash of the `copied` one.
pub(crate) fn check_majority(copied: u32, others: &[u32]) -> Result<(), Failure> {
    let differing = others.iter().filter(|hash| **hash != copied).count();
    let compared = others.len() + 1;
    if 2 * differing < compared {
        return Ok(());
    }
    Err(Failure::Trouble(format!(
        "{differing} of {compared} members of etcd have another HashKV than the copied one; find the damaged member with \
         `etcdctl endpoint hashkv --cluster`, and leave it out of --standby-of"
    )))
}

/// Begins a session. Cancels a promotion that an earlier one has left, because nobody knows for how long.
pub(crate) async fn recover(standby: &impl Standby, source: &impl Source) -> Result<(), Failure> {
    if standby.state().phase == Phase::Promoting {
        let why = "the promotion was interrupted by a restart or a change of leader";
        standby.apply(Step::Trouble(why.to_owned())).await?;
    }
    release(standby, source).await
}

/// Removes the fences of cancelled attempts. Call it again and again: a fence may arrive after its attempt was cancelled.
pub(crate) async fn release(standby: &impl Standby, source: &impl Source) -> Result<(), Failure> {
    if standby.state().attempts == 0 {
        return Ok(());
    }
    for found in source.fences().await? {
        let attempt = found as u32;
        if found == fence(standby, attempt) && standby.state().has_cancelled(attempt) {
            source.set_fence(found, false).await?;
            tracing::info!("lifted the fence of a cancelled promotion");
        }
    }
    Ok(())
}

/// Carries out the promotion that has begun. After a failure, call [`record`].
pub(crate) async fn promote<S: Source>(standby: &impl Standby, source: &S) -> Result<(), Failure> {
    let attempt = standby.state().attempts;
    let own = fence(standby, attempt);
    if S::REPLAYS_ALARMS {
        prepare_replay(standby, source, own).await?;
    }
    source.set_fence(own, true).await?;
    check_fences(standby.id(), attempt, &source.fences().await?)?;
    let revision = source.equalize().await?;
    if !source.fences().await?.contains(&own) {
        return Err(Failure::Trouble(
            "somebody has lifted the fence that stops the source's writes".to_owned(),
        ));
    }
    standby.apply(Step::Promote(attempt, revision)).await
}

/// Disarms the fence before it is raised. A restarted etcd 3.4 replays the alarms since its last write: a disarmed NOSPACE then lifts
/// the stored fence, and only a fence that is not stored takes effect again.
///
/// This cannot lift the fence of a successful promotion. After the empty step, no other session can carry out this attempt, and this
/// one goes on only when the source has answered.
async fn prepare_replay(standby: &impl Standby, source: &impl Source, own: u64) -> Result<(), Failure> {
    if source.fences().await?.contains(&own) {
        return Ok(());
    }
    standby
        .apply(Step::Leases {
            granted: Vec::new(),
            ended: Vec::new(),
        })
        .await?;
    source.set_fence(own, false).await
}

/// Commits the end of a session, which cancels its promotion.
pub(crate) async fn record(standby: &impl Standby, failure: Failure) -> Result<(), Failure> {
    let state = standby.state();
    match failure {
        _ if state.phase == Phase::Stopped => Ok(()),
        Failure::Trouble(why) if state.phase == Phase::Following && why == state.contact.trouble => Ok(()),
        Failure::Trouble(why) => standby.apply(Step::Trouble(why)).await,
        Failure::Lost(why) => standby.apply(Step::Stop(why)).await,
        Failure::Outdated => Ok(()),
    }
}
