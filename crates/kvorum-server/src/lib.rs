//! A member with all of its services. This crate defines which services each socket offers. `kvorum-runtime` runs the
//! member.

pub mod api;
mod released;
pub mod runtime;

pub use kvorum_api::{
    Address, CompatOptions, InitialMember, JoinToken, OptionsError, ServeOptions, access, audit, budget,
    etcd_options, handle, joining, local, mailbox, methods, metrics, operations, options, pending, reads,
    routes, watching, write_budget,
};
#[allow(deprecated)]
pub use kvorum_api::{Founder, SurfaceOptions};
pub use kvorum_http::{compat, console, gateway, rest};
pub use kvorum_port::{http, sockets};
pub use kvorum_services as services;
