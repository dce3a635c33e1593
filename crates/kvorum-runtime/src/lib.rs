//! The runtime of one member: its data directory, its threads and its connections to peers.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.
//!
//! ```text
//! client port ─▶ mailbox ─▶ replica ─▶ log writer, log reader, applier, peers
//!      ▲                        ▲             │
//!      └── pending requests ◀───┴─────────────┘
//! ```

// `clippy.toml` forbids reading clocks and starting threads, to keep the replica's event loop deterministic. This crate
// is exempt, because it provides the real clock and threads for that loop.
#![allow(clippy::disallowed_methods)]

mod backup;
mod bootstrap;
mod descriptors;
mod directory;
mod ending;
mod listeners;
mod member;
mod peers;
mod released;
mod serve;
mod threads;

pub use bootstrap::adoption::{SwapError, Unswap, choose_founder};
pub use bootstrap::evidence::has_data;
pub use bootstrap::restore;
pub use bootstrap::restore::{
    Fate, Progress, RestoreOptions, RestoreReport, Restored, SnapshotFormat, SnapshotStatus, SnapshotSummary,
    Source,
};
pub use directory::is_initialized;
pub use directory::placement::find_data_dir;
pub use ending::{End, ServeError, StartError};
#[allow(deprecated)]
pub use kvorum_follow::FollowOptions;
pub use kvorum_options::etcd::ETCD_VERSION;
pub use member::BuildRoutes;
pub use member::availability::Availability;
#[allow(deprecated)]
pub use released::{
    BackupSource, Extensions, MakeRoutes, Past, Rescued, RestoreError, choose_data_dir, force_new_cluster,
    inspect, inspect_from, open_backup, restore, restore_from, restore_member, run, run_and_report,
    run_extended, save_directory,
};
pub use serve::{Observer, run_member};
pub use threads::standby::check_standby;
