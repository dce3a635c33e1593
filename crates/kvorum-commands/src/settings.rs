//! The settings of a member, from defaults, the configuration file, the environment and flags. Besides kvorum's own
//! flags and variables, this module accepts those of etcd and of the replaced systems (raft-kv, raft-kv-store,
//! dist-kv-store).

mod assignment;
pub mod config;
pub mod etcd;
pub mod start;
