//! The runtime of one member: its data directory, its threads and its connections to peers.
//!
//! ```text
//! client port ─▶ mailbox ─▶ replica ─▶ log writer, log reader, applier, peers
//!      ▲                        ▲             │
//!      └── pending requests ◀───┴─────────────┘
//! ```

// `clippy.toml` forbids reading clocks and starting threads, to keep the replica's event loop deterministic. This crate
// is exempt, because it provides the real clock and threads for that loop.
#![allow(clippy::disallowed_methods)]

mod adoption;
mod backup;
mod directory;
mod discovery;
mod ending;
mod following;
mod listeners;
mod member;
mod peers;
mod released;
pub mod restore;
mod serve;
mod threads;

pub use adoption::{SwapError, Unswap, choose_founder};
pub use directory::force::force_new_cluster;
pub use directory::placement::choose_data_dir;
pub use directory::{has_data, is_initialized};
pub use ending::{End, ServeError, StartError};
pub use kvorum_api::etcd_options::ETCD_VERSION;
pub use kvorum_follow::FollowOptions;
pub use member::MakeRoutes;
pub use member::availability::Availability;
#[allow(deprecated)]
pub use released::{
    BackupSource, Past, Rescued, RestoreError, inspect, inspect_from, open_backup, restore, restore_from,
    restore_member, save_directory,
};
pub use restore::{
    Fate, Progress, RestoreOptions, RestoreReport, Restored, SnapshotFormat, SnapshotStatus, SnapshotSummary,
    Source,
};
pub use serve::{Extensions, run, run_and_report, run_extended};
