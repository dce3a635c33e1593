//! Code that all services of a member use: the handle to its replica, permissions, reads, writes, ports and the audit log.
//! The services, threads and files are in other crates.
//!
//! The modules form layers, and each imports only from those below it. `LAYERS` at the end of this file lists the order.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod activity;
pub mod admin;
pub mod answering;
pub mod audit;
pub mod auth;
mod blocking;
pub mod clock;
pub mod condition;
pub mod context;
pub mod errors;
pub mod excerpt;
pub mod fair;
pub mod grpc;
pub mod json_text;
pub mod limits;
pub mod locks;
pub mod member;
pub mod memory;
pub mod methods;
pub mod metrics;
mod metrics_page;
mod mutex;
pub mod names;
pub mod port;
pub mod prometheus;
pub mod replica;
pub mod space;
pub mod time;
pub mod versions;

#[cfg(test)]
mod tests {
    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &[
        "prometheus",
        "port",
        "blocking",
        "excerpt",
        "json_text",
        "mutex",
        "clock",
        "time",
        "names",
        "versions",
        "methods",
        "condition",
        "limits",
        "space",
        "errors",
        "activity",
        "fair",
        "auth",
        "memory",
        "metrics",
        "replica",
        "answering",
        "audit",
        "context",
        "member",
        "admin",
        "grpc",
        "locks",
        "metrics_page",
    ];

    #[test]
    fn each_module_imports_only_from_lower_layers() {
        let layers = kvorum_testkit::Layers {
            modules: LAYERS,
            macros: &[("rpc", "methods")],
        };
        layers.check(env!("CARGO_MANIFEST_DIR"));
    }
}
