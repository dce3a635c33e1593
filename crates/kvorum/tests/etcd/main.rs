//! kvorum against the reference: the same requests, and the same `etcdctl` commands, sent to both must be
//! answered alike, field by field, revisions included.
//!
//! The reference is etcd itself (`tools/etcd-ref`). The tests that need it are ignored unless asked for;
//! `tests/etcd-diff/run` builds it and asks for them. What is meant to differ stands, with its reason and a test
//! that it still differs, in [`intended`].
//!
//! - `KVORUM_DIFF_SEED` draws another sequence; `KVORUM_DIFF_STEPS` makes it longer, or cuts it short;
//!   `KVORUM_DIFF_MEMBERS=1` runs it on one member instead of three.

#![allow(clippy::disallowed_methods, reason = "real processes, files and sockets")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod call;
mod certificates;
#[path = "../processes/cluster.rs"]
#[allow(dead_code, reason = "shared with the tests of processes")]
mod cluster;
mod compacted;
mod ctl;
mod gateway;
mod gateway_users;
mod generate;
mod history;
#[path = "../processes/http.rs"]
mod http;
mod intended;
mod limits;
mod moving;
#[path = "../processes/place.rs"]
#[allow(dead_code, reason = "shared with the tests of processes")]
mod place;
mod place_ctl;
#[path = "../processes/program.rs"]
#[allow(dead_code, reason = "shared with the tests of processes")]
mod program;
mod reference;
mod rust_client;
mod sequence;
mod users;
mod watches;
