//! Code that all services of a member use: the handle to its replica, permissions, reads, routes and the audit log.
//! The services, sockets, threads and files are in other crates.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod activity;
pub mod admin;
pub mod audit;
pub mod auth;
mod blocking;
pub mod core;
pub mod grpc;
pub mod memory;
pub mod metrics;
pub mod released;
pub mod replica;
pub mod time;

pub use released::paths::*;
