//! Code that all services of a member use: the handle to its replica, permissions, reads, routes, the audit log, and
//! the options of a member. The services, sockets, threads and files are in other crates.

// Clippy's `disallowed_methods` forbids reading the clock, but this crate needs the clock for request deadlines.
#![allow(clippy::disallowed_methods)]

pub mod answering;
pub mod audit;
mod blocking;
pub mod budget;
pub mod context;
pub mod errors;
pub mod etcd_ids;
pub mod grpc;
pub mod handle;
pub mod join_token;
pub mod jwt;
pub mod local;
pub mod mailbox;
pub mod member_list;
pub mod memory;
pub mod metrics;
pub mod names;
pub mod options;
pub mod passwords;
pub mod pending;
pub mod received;
pub mod routes;
pub mod service;
pub mod shared;
pub mod streamed;
pub mod time;
mod tokens;
pub mod unary;
pub mod watching;
pub mod write_budget;

pub use grpc::methods;
pub use join_token::JoinToken;
pub use options::etcd as etcd_options;
pub use options::{Address, CompatOptions, InitialMember, OptionsError, ServeOptions};
#[allow(deprecated)]
pub use options::{Founder, SurfaceOptions};
pub use shared::access::{list, reads};
pub use shared::{Core, access, delegation, joining, operations};
