//! The native services: etcd's API, `kvorum.v1`, and gRPC's health service.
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
mod replication;
mod settings;
mod site;
mod snapshot;
pub mod table;
mod tokens;
mod upgrade;
mod watch_encoding;
mod watch_large;

use auth::AuthService;
use cluster::ClusterService;
use election::ElectionService;
use etcd_kv::EtcdKv;
use etcd_lease::EtcdLease;
use etcd_watch::EtcdWatch;
use health::HealthService;
use kvorum_v1::KvorumService;
use lock::LockService;
use maintenance::MaintenanceService;
