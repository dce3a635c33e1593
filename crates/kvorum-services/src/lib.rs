//! The native services: etcd's API, `kvorum.v1`, and gRPC's health service.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.
//!
//! A service converts each request to a command for the replica or to a read of the local state. It then converts the
//! result to a response. The services themselves store no data.

// Deadlines of requests need the clock, which clippy.toml disallows by default.
#![allow(clippy::disallowed_methods)]

mod answer_encoding;
mod auth;
mod cluster;
mod concurrency;
mod discovery;
mod election;
mod etcd_kv;
mod etcd_lease;
mod etcd_watch;
mod follow;
mod health;
mod inspect;
mod kvorum_v1;
mod lock;
mod maintenance;
mod range_encoding;
mod range_stream;
mod relay;
mod released;
mod replication;
mod settings;
mod site;
mod snapshot;
pub mod table;
mod upgrade;
mod watch_encoding;
mod watch_large;

pub use auth::AuthService;
pub use cluster::ClusterService;
pub use election::ElectionService;
pub use etcd_kv::EtcdKv;
pub(crate) use etcd_kv::unexpected;
pub use etcd_lease::EtcdLease;
pub use etcd_watch::{EtcdWatch, WatchStream};
pub use health::HealthService;
pub use kvorum_api::grpc::context::{Context, requires_leader, timeout_of};
pub use kvorum_api::grpc::streamed::Streamed;
pub use kvorum_api::names::{alarm_name, storage_version};
pub use kvorum_v1::KvorumService;
pub use lock::LockService;
pub use maintenance::MaintenanceService;
