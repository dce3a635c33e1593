//! How a member comes to run: bootstrap, joins, migrations from etcd, restores and recoveries.
//!
//! [`run_member`] binds the ports, decides where the data comes from, and then hands the member to `kvorum-runtime`.
//! The modules form layers, and each imports only from those below it. `LAYERS` at the end of this file lists the order.

// `clippy.toml` forbids clocks, threads and files, to keep the replica's event loop deterministic. They are this crate's job.
#![allow(clippy::disallowed_methods)]
// Only kvorum's own crates use this one, so an item whose name says it all has no doc comment.
#![allow(missing_docs)]

mod bootstrap;
mod descriptors;
pub mod recover;
mod recovery;
mod serve;

pub use bootstrap::migration::{SwapError, Unswap, choose_founder};
pub use bootstrap::restore;
pub use serve::{Observer, run_member};

#[cfg(test)]
mod tests {
    /// All modules of this crate, from the bottom to the top. A module imports only from those before it.
    const LAYERS: &[&str] = &["descriptors", "recovery", "bootstrap", "serve", "recover"];

    #[test]
    fn each_module_imports_only_from_lower_layers() {
        let layers = kvorum_testkit::Layers {
            modules: LAYERS,
            macros: &[],
        };
        layers.check(env!("CARGO_MANIFEST_DIR"));
    }
}
