//! The runtime of one member: its threads, its ports and its connections to peers.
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
// Only kvorum's own crates use this one, so an item whose name says it all has no doc comment.
#![allow(missing_docs)]

pub mod backup;
pub mod ending;
pub mod inbox;
pub mod listeners;
pub mod member;
pub mod peers;
pub mod threads;

#[cfg(test)]
mod tests {
    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &[
        "inbox",
        "ending",
        "peers",
        "listeners",
        "backup",
        "threads",
        "member",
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
