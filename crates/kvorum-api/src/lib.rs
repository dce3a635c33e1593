//! Code that all services of a member use: the handle to its replica, permissions, reads, routes and the audit log.
//! The services, sockets, threads and files are in other crates.
//!
//! The modules form layers, and each imports only from those below it. `LAYERS` at the end of this file lists the order.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod activity;
pub mod admin;
pub mod answering;
pub mod audit;
pub mod auth;
mod blocking;
pub mod condition;
pub mod context;
pub mod core;
pub mod errors;
pub mod fair;
pub mod grpc;
pub mod limits;
pub mod memory;
pub mod methods;
pub mod metrics;
mod metrics_page;
mod mutex;
pub mod names;
pub mod released;
pub mod replica;
pub mod space;
pub mod time;
pub mod versions;

pub use released::paths::*;

#[cfg(test)]
mod tests {
    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &[
        "blocking",
        "mutex",
        "time",
        "names",
        "versions",
        "errors",
        "methods",
        "condition",
        "limits",
        "space",
        "activity",
        "fair",
        "auth",
        "memory",
        "metrics",
        "replica",
        "answering",
        "audit",
        "context",
        "core",
        "admin",
        "grpc",
        "metrics_page",
        "released",
    ];

    /// The only imports that point upward.
    const EXCEPTIONS: &[&str] = &[
        // These are the types of the two fields that ADR 25 describes.
        "activity/mod.rs imports released::slots::ActivitySlots",
        "replica/handle.rs imports released::slots::HandleSlots",
        // These re-exports keep released names at their old paths.
        "activity/mod.rs imports released::slots::AskPeer",
        "activity/mod.rs imports released::slots::Surroundings",
        "activity/mod.rs imports released::slots::answer_peer",
        "activity/mod.rs imports released::slots::status_of_member",
        "grpc/routes.rs imports released::Asked",
        "metrics.rs imports released::PeerFigures",
        "metrics.rs imports released::method::Method",
        "replica/handle.rs imports released::StoreFigures",
        "replica/local.rs imports released::Facts",
        "replica/local.rs imports released::Seen",
    ];

    #[test]
    fn each_module_imports_only_from_lower_layers() {
        let layers = kvorum_testkit::Layers {
            modules: LAYERS,
            exceptions: EXCEPTIONS,
            macros: &[("rpc", "methods")],
        };
        layers.check(env!("CARGO_MANIFEST_DIR"));
    }
}
