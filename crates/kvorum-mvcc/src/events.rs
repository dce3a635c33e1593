//! The changes of a revision.

use std::sync::Arc;

use kvorum_model::{Event, EventKind, Revision};

/// All changes of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The revision.
    pub revision: Revision,
    /// Its changes in order, each with the record before it where there was one. Puts lack that record if
    /// [`crate::StateMachine::set_reads_previous`] says so. With a [memory limit](crate::StateMachine::limit_memory) any
    /// event may lack it, and a large revision has no events here. Neither has one that is not [watched](crate::StateMachine::set_watched).
    pub events: Arc<[Event]>,
}

impl RevisionEvents {
    /// Whether a change replaced a record that its event does not have.
    pub(crate) fn lacks_previous(&self) -> bool {
        self.events.iter().any(lacks_previous)
    }
}

/// Whether the change replaced a record that the event does not have.
pub(crate) fn lacks_previous(event: &Event) -> bool {
    event.prev_kv.is_none() && (event.kind == EventKind::Delete || event.kv.version > 1)
}

/// The bytes that an event takes in a buffer.
pub(crate) fn event_bytes(event: &Event) -> usize {
    const RECORD_BYTES: usize = 50;
    let prev = event
        .prev_kv
        .as_ref()
        .map_or(0, |kv| kv.key.len() + kv.value.len() + RECORD_BYTES);
    event.kv.key.len() + event.kv.value.len() + RECORD_BYTES + prev
}
