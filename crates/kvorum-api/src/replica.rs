//! The way to the replica and back: requests, waiting callers, the local state and watch events.

pub(crate) mod admission;
pub mod cancellation;
pub mod demotion;
pub mod handle;
pub mod local;
pub mod mailbox;
pub mod need;
pub mod pending;
pub mod site_links;
pub mod standby_checks;
pub(crate) mod standby_refusal;
pub mod watching;
