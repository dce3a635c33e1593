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
mod apply_thread;
mod availability;
mod clock;
mod compactor;
mod condition;
mod dial;
mod directory;
mod drain;
mod ending;
mod following;
mod force;
mod handshake;
pub(crate) mod identity;
mod inbox;
mod lanes;
mod leadership;
mod listeners;
mod log_disk;
mod log_metrics;
mod log_thread;
mod member;
mod membership_check;
mod name_discovery;
mod node_options;
mod outage_log;
mod ownership;
mod peer_service;
mod peers;
mod placement;
mod rebuild;
mod refusals;
mod replica_thread;
mod restore;
mod roster;
mod running_cluster;
mod self_join;
mod serve;
mod shutdown;
mod snapshots;
mod space;
mod starting;
mod upgrade_log;

pub use availability::Availability;
pub use directory::{has_data, is_initialized};
pub use ending::{End, ServeError, StartError};
pub use force::force_new_cluster;
pub use kvorum_api::etcd_options::ETCD_VERSION;
pub use kvorum_follow::FollowOptions;
pub use member::MakeRoutes;
pub use placement::choose_data_dir;
pub use restore::{
    Progress, Rescued, RestoreError, RestoreOptions, RestoreReport, Restored, SnapshotFormat, SnapshotStatus,
    SnapshotSummary, Source, inspect, inspect_from, restore, restore_from, restore_member, save_directory,
};
pub use serve::{run, run_and_report, run_following};
