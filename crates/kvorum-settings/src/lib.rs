//! The settings of a member, from defaults, the configuration file, the environment and flags. Besides kvorum's own
//! flags and variables, this crate accepts those of etcd and of the replaced systems (raft-kv, raft-kv-store,
//! dist-kv-store).

// `clippy.toml` disallows clocks and threads to keep code deterministic. This crate is exempt because it only reads the
// configuration at startup.
#![allow(clippy::disallowed_methods)]

mod assignment;
pub mod config;
pub mod etcd;
pub mod start;
