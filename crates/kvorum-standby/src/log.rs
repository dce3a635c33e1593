//! Proposes the steps of one session, one after the other.

use std::sync::Arc;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_api::replica::local::LocalState;
use kvorum_mvcc::follow::{Following, SiteStep, Step};
use tokio::sync::Mutex;

use crate::Failure;
use crate::promotion::Standby;

/// The largest entry. Votes and heartbeats never wait long behind one.
pub(crate) const PART_BYTES: usize = 1 << 20;

/// See [`Standby::id`].
pub(crate) fn standby_id(state: &dyn LocalState) -> u32 {
    state.cluster().uuid as u32
}

pub(crate) struct Log {
    pub handle: ReplicaHandle,
    /// The sequence after the last step; `None` after one failed.
    sequence: Arc<Mutex<Option<u64>>>,
}

impl Log {
    /// Waits until this member has applied all committed steps.
    pub async fn open(handle: &ReplicaHandle) -> Option<Log> {
        handle.read_barrier(handle.deadline(None)).await.ok()?;
        let sequence = handle.state().following()?.sequence;
        Some(Log {
            handle: handle.clone(),
            sequence: Arc::new(Mutex::new(Some(sequence))),
        })
    }
}

impl Standby for Log {
    fn state(&self) -> Arc<Following> {
        self.handle
            .state()
            .following()
            .expect("a cluster never loses its record as a standby")
    }

    fn id(&self) -> u32 {
        standby_id(&**self.handle.state())
    }

    /// A step that has begun is completed even if this future is dropped.
    async fn apply(&self, step: Step) -> Result<(), Failure> {
        let (handle, mut known) = (self.handle.clone(), self.sequence.clone().lock_owned().await);
        let proposals = async move {
            let mut sequence = known.take()?;
            let part_bytes = match step {
                // It counts only in one part, and is small.
                Step::Site(SiteStep::Install(_)) => PART_BYTES,
                _ => PART_BYTES.min(handle.limits().request_bytes_max),
            };
            for part in step.parts(sequence, part_bytes) {
                let applied = handle.follow(&part, handle.deadline(None)).await;
                let applied = applied
                    .inspect_err(|error| tracing::warn!(%error, "cannot store what the source has sent"));
                applied.ok()?.result.ok()?;
                sequence += 1;
            }
            *known = Some(sequence);
            Some(())
        };
        tokio::spawn(proposals)
            .await
            .ok()
            .flatten()
            .ok_or(Failure::Outdated)
    }
}
