//! The channel from the other threads to the replica thread.

use std::sync::Arc;

use kvorum_replica::{DiskRoom, Input};

/// What the replica's mailbox carries beside the requests of clients: an input, or a fact that has no effects by itself.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // Nearly all notices are inputs; a box would cost each of them an allocation.
pub(crate) enum Notice {
    Input(Input),
    /// See [`kvorum_replica::Replica::note_space`].
    Space {
        free_bytes: u64,
        store_bytes: u64,
    },
    /// See [`kvorum_replica::Replica::note_room`].
    Room(DiskRoom),
    /// See [`kvorum_replica::Replica::note_full_peers`].
    FullPeers(Vec<u64>),
    /// See [`kvorum_replica::Replica::note_writable`].
    Writable(bool),
    /// Another frame of the snapshot for this peer was sent.
    SnapshotProgress(u64),
    /// See [`kvorum_replica::Replica::keep_log`].
    KeepLog(u64),
}

/// Passes a notice to the replica. Notices and inputs of one thread stay in order.
pub(crate) type NoticeSender = Arc<dyn Fn(Notice) + Send + Sync>;
