//! Counts for metrics that replies do not show. They are no part of the replicated state.

use kvorum_store::Store;

use super::StateMachine;

/// What a state machine has done since the last [`StateMachine::take_tally`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkTally {
    /// Size of the keys and values that were put, in bytes.
    pub put_bytes: u64,
    /// Leases that ran out.
    pub leases_expired: u64,
    /// Steps in the removal of compacted history.
    pub removal_steps: u64,
    /// Versions that those steps have removed, or the store itself.
    pub versions_removed: u64,
    /// Whether the last of them has completed the removal of a compaction.
    pub has_removed_all: bool,
}

impl<S: Store> StateMachine<S> {
    /// Returns the counts, and resets them.
    pub fn take_tally(&mut self) -> WorkTally {
        std::mem::take(&mut self.core.tally)
    }
}
