//! Keeps the space and the turns of a proposed write for as long as it can still be applied.
//!
//! A write in the log is applied even if its caller has timed out or gone. If it stopped counting then, impatient callers could
//! pass the quota, and put any amount of bytes and work ahead of other writes. Nobody learns the outcome of such an *abandoned* write, so it
//! counts until this member has applied the log that may contain it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvorum_replica::ReplicaStatus;

use super::handle::ReplicaHandle;
use crate::errors::Cause;
use crate::memory::write_queue::{Turn, Turns};
use crate::mutex::lock;
use crate::space::gauge::Claim;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait for the log. A member that applies nothing must not block the deletions that might help it for ever.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a proposed write holds. Dropping it before [`Admission::end`] abandons the write.
pub(crate) struct Admission<'a> {
    pub handle: &'a ReplicaHandle,
    pub claim: Option<Claim<'a>>,
    pub turns: Turns,
}

impl Admission<'_> {
    /// Ends a write whose outcome is known.
    #[inline]
    pub fn end(&mut self) {
        self.claim = None;
        self.turns = Turns::default();
    }

    #[cold]
    fn abandon(&mut self) {
        // Only a member that stops drops its requests outside of a runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let mut abandoned = lock(&self.handle.abandoned().0);
        abandoned.claimed_bytes += self.claim.take().map_or(0, Claim::keep);
        abandoned.turns.extend(self.turns.abandon());
        if !std::mem::replace(&mut abandoned.has_task, true) {
            runtime.spawn(release_abandoned(self.handle.clone()));
        }
    }
}

impl Drop for Admission<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.claim.is_some() || !self.turns.is_empty() {
            self.abandon();
        }
    }
}

/// The abandoned writes of one member. One task waits for all of them.
#[derive(Debug, Default)]
pub(super) struct AbandonedWrites(Mutex<Leftovers>);

#[derive(Debug, Default)]
struct Leftovers {
    claimed_bytes: u64,
    turns: Vec<Turn>,
    has_task: bool,
}

impl AbandonedWrites {
    /// Takes what was abandoned since the last call. After `None`, the task must end.
    fn take(&self) -> Option<Leftovers> {
        let mut abandoned = lock(&self.0);
        let taken = std::mem::take(&mut *abandoned);
        abandoned.has_task = taken.claimed_bytes > 0 || !taken.turns.is_empty();
        abandoned.has_task.then_some(taken)
    }
}

async fn release_abandoned(handle: ReplicaHandle) {
    while let Some(leftovers) = handle.abandoned().take() {
        if tokio::time::timeout(PATIENCE, await_log(&handle)).await.is_err() {
            tracing::debug!("stopped counting abandoned writes before the log was applied");
        }
        handle.space().end(leftovers.claimed_bytes);
        drop(leftovers.turns);
    }
}

/// Waits until this member has applied all that is committed, and then the rest of its log.
async fn await_log(handle: &ReplicaHandle) {
    while let Err(error) = handle.read_barrier(handle.deadline(None)).await {
        if matches!(error.cause, Cause::Stopped | Cause::DiskFull) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // The published status may be older than the writes.
    let outdated = handle.status();
    let fresh = await_status(handle, |status| !Arc::ptr_eq(status, &outdated)).await;
    // A new leader may shorten the log.
    await_status(handle, |status| {
        status.applied >= fresh.last.index.min(status.last.index) || status.space_exhausted
    })
    .await;
}

async fn await_status(
    handle: &ReplicaHandle,
    is_awaited: impl Fn(&Arc<ReplicaStatus>) -> bool,
) -> Arc<ReplicaStatus> {
    loop {
        let status = handle.status();
        if is_awaited(&status) {
            return status;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
