//! Limits the memory that one call of `apply` takes beyond its entries.
//!
//! A small entry can touch much data: it can delete a prefix, revoke a lease, or ask for records. Everything that such an entry
//! produces is counted here. What finds no room is left out, and read later from the store by whoever needs it.
//!
//! The limit is a setting of one member. No digest, stored record or complete answer depends on it.

use kvorum_model::Origin;

/// Tells a state machine whose callers wait for answers, and how much memory it may use. See
/// [`crate::StateMachine::limit_memory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    member: u64,
    boot: u64,
    bytes: usize,
}

impl MemoryLimit {
    /// Only entries with this `member` and `boot` in their [`Origin`] get answers. `bytes` applies separately to the records in
    /// answers, the previous records in events, the events of large deletions, and their unwritten versions.
    pub fn new(member: u64, boot: u64, bytes: usize) -> Self {
        MemoryLimit { member, boot, bytes }
    }
}

/// What is left of the limit in the current call of `apply`, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    pub limit: Option<MemoryLimit>,
    /// For records in answers.
    pub answers: usize,
    /// For previous records in events.
    pub previous: usize,
    /// For the events of changes that their entries do not spell out.
    events: usize,
    /// For the writes of those changes, until they are in the store.
    unwritten: usize,
}

impl Room {
    /// Begins a call with entries of this size. Previous records are usually as large as the new ones.
    pub fn renew(&mut self, entry_bytes: usize) {
        let bytes = self.bytes();
        (self.answers, self.events, self.unwritten) = (bytes, bytes, bytes);
        self.previous = bytes.saturating_add(entry_bytes);
    }

    /// The limit, or `usize::MAX`.
    pub fn bytes(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| limit.bytes)
    }

    /// Whether a caller of this member may wait for the answer to an entry.
    pub fn is_answered(&self, origin: Origin) -> bool {
        self.limit
            .is_none_or(|limit| (limit.member, limit.boot) == (origin.member, origin.boot))
    }

    /// Counts a change that its entry does not spell out. Returns false if there is no room for its event.
    pub fn take_for_change(&mut self, bytes: usize) -> bool {
        self.unwritten = self.unwritten.saturating_sub(bytes);
        self.events = self.events.saturating_sub(bytes);
        self.events > 0
    }

    /// Whether the gathered writes should go to the store now.
    pub fn is_write_due(&self) -> bool {
        self.unwritten == 0
    }

    /// The gathered writes are in the store.
    pub fn written(&mut self) {
        self.unwritten = self.bytes().max(1);
    }
}
