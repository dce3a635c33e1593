//! The runtime of one member: its data directory, its threads and its connections to peers.
//!
//! The modules form layers, and each imports only from those below it. `LAYERS` at the end of this file lists the order.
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
mod clock;
mod descriptors;
mod directory;
mod ending;
mod inbox;
mod listeners;
mod member;
mod participant;
mod peers;
pub mod recover;
mod serve;
mod succession;
mod threads;

pub use bootstrap::migration::{SwapError, Unswap, choose_founder};
pub use bootstrap::restore;
pub use directory::contents::has_data;
pub use directory::placement::find_data_dir;
pub use directory::{cluster_in, is_initialized};
pub use ending::{End, ServeError, StartError};
pub use kvorum_options::etcd::ETCD_VERSION;
pub use member::BuildRoutes;
pub use member::availability::Availability;
pub use serve::{Observer, run_member};
pub use threads::standby::check_standby;

#[cfg(test)]
mod tests {
    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &[
        "clock",
        "inbox",
        "ending",
        "directory",
        "descriptors",
        "succession",
        "peers",
        "listeners",
        "backup",
        "threads",
        "member",
        "participant",
        "bootstrap",
        "serve",
        "recover",
    ];

    #[test]
    fn each_module_imports_only_from_lower_layers() {
        let layers = kvorum_testkit::Layers {
            modules: LAYERS,
            macros: &[],
        };
        layers.check(env!("CARGO_MANIFEST_DIR"));
    }
}
