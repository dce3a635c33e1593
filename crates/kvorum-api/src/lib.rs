//! Code that all services of a member use: the handle to its replica, permissions, reads, routes and the audit log.
//! The services, sockets, threads and files are in other crates.
//!
//! `core`, `grpc`, `admin` and `audit` are the top of this crate. The other modules import nothing from them, apart from `released`.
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
pub mod time;
pub mod versions;

pub use released::paths::*;

#[cfg(test)]
mod tests {
    use std::path::Path;

    const TOP: [&str; 4] = ["core", "grpc", "admin", "audit"];

    fn check_imports(path: &Path) {
        if path.is_dir() {
            return path
                .read_dir()
                .unwrap()
                .for_each(|entry| check_imports(&entry.unwrap().path()));
        }
        let source = std::fs::read_to_string(path).unwrap();
        for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let looks_up = TOP.iter().any(|top| line.contains(&format!("crate::{top}::")));
            assert!(!looks_up, "{}: {line}", path.display());
        }
    }

    #[test]
    fn the_bottom_imports_nothing_from_the_top() {
        for entry in Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("src")
            .read_dir()
            .unwrap()
        {
            let path = entry.unwrap().path();
            let module = path.file_stem().unwrap().to_str().unwrap();
            if !TOP.contains(&module) && module != "released" {
                check_imports(&path);
            }
        }
    }
}
