//! The replicated state machine: one revisioned keyspace with transactions, history, leases and sessions, on a narrow
//! [`Store`] trait.
//!
//! It must not know consensus, sockets, async or the wall clock: entries come in by index, time comes in with the
//! entries, and every replica that applies the same entries writes the same bytes and gives the same replies.
//!
//! - [`StateMachine`] is the applier's: it takes committed entries and answers them.
//! - [`Reader`] is everyone's: it gives consistent views without waiting for the applier.
//! - [`SnapshotReader`] and [`SnapshotSink`] carry the state to another member, or to a file and back.
//! - [`exchange`] carries it to and from other systems.
//! - [`follow`] keeps it equal to a running etcd.
//! - [`inspect`] answers the questions of people: folders, sizes, changes.
//! - [`watch::Hub`] turns events into the answers of watch streams.
//! - [`Store`] is what an engine must do for all of them. It comes from `kvorum-store`, and is exported here with its engines.

mod auth;
mod author;
mod cache;
pub mod deletion_size;
mod events;
pub mod exchange;
mod features;
pub mod floor;
pub mod follow;
mod idempotency;
pub mod inspect;
mod join_tokens;
mod keys;
mod layout;
mod leases;
mod machine;
mod outcome;
mod read;
mod records;
mod retention;
mod samples;
mod sessions;
mod settings;
pub mod site;
mod snapshot;
mod state;
mod state_view;
mod term_marks;
mod terms;
mod timeline;
pub mod watch;

pub use auth::{AuthChange, AuthState};
pub use author::Author;
pub use features::{API_TOKENS, FEATURE_LEVEL, IDEMPOTENCY_KEYS, SITES};
pub use join_tokens::{JoinToken, JoinTokens};
pub use keys::Metadata;
pub use kvorum_model::history::TermMark;
pub use kvorum_store::work::{walk_at_most, walk_for};
pub use kvorum_store::{
    Batch, LazyIter, LazyValue, LsmStore, MemStore, MemView, SimStore, Store, StoreError, StoreItem,
    StoreIter, View, lsm,
};
pub use leases::{LeaseChange, LeaseRecord};
pub use machine::{
    Applied, ApplyEntry, ApplyOutcome, AwaitSpace, Fatal, Founding, Maintenance, MemoryLimit, OpenError,
    Options, Payload, RevisionEvents, StateMachine, Unread, WorkTally, changes_data,
};
pub use read::{
    Entries, EntriesRequest, Entry, HistoryPage, KeyspaceHash, Listing, Measure, Page, ReadError, ReadView,
    Reader, Reserve, Scan, Values, Wanted, holds_of_key,
};
pub use snapshot::{
    Compressor, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, SnapshotCheck, SnapshotError, SnapshotHeader,
    SnapshotReader, SnapshotSink, decompress_frame, frame_bytes,
};
pub use state::{ClusterState, HISTORY_MS, Settings};
pub use terms::Terms;
