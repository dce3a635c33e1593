//! Code that all services of a member use: the handle to its replica, permissions, reads, routes and the audit log.
//! The services, sockets, threads and files are in other crates.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod activity;
mod admin;
pub mod audit;
mod auth;
mod blocking;
mod grpc;
pub mod memory;
pub mod metrics;
mod released;
mod replica;
pub mod shared;
pub mod time;

pub use admin::{etcd_ids, member_list, names};
use auth::tokens;
pub use auth::{jwt, passwords};
pub use grpc::{answering, context, methods, received, routes, service, streamed, unary};
pub use join_token::JoinToken;
pub use kvorum_options as options;
pub use kvorum_options::join_token;
pub use memory::{budget, write_budget};
pub use options::backup as backup_options;
pub use options::etcd as etcd_options;
pub use options::formation as formation_options;
pub use options::{Address, CompatOptions, InitialMember, OptionsError};
#[allow(deprecated)]
pub use options::{Founder, ServeOptions, SurfaceOptions};
pub use replica::{errors, handle, local, mailbox, pending, watching};
pub use shared::access::{list, reads};
pub use shared::{Core, access, delegation, joining, operations};
