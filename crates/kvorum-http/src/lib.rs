//! The HTTP/1.1 APIs of a member: the API for applications, etcd's JSON gateway, the APIs of the replaced systems, and the console.

// Deadlines of requests need the clock, which clippy.toml disallows by default.
#![allow(clippy::disallowed_methods)]

mod answers;
mod bodies;
mod calls;
mod certificate;
pub mod compat;
pub mod console;
pub mod gateway;
pub mod guard;
mod hosts;
mod json_size;
mod login;
mod precondition;
pub mod rest;
mod v1;
