//! The client port as its clients see it: real sockets, real tonic clients and raw HTTP, on a replica that is
//! one thread which applies every command at once, or misbehaves as a test wants it to.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod access;
mod aside;
mod audit;
mod auth;
mod calls;
mod cluster;
mod concurrency;
mod conditions;
mod delegation;
mod dist_kv;
mod etcd_kv;
mod etcd_range;
mod etcd_watch;
mod gateway;
mod hasleader;
mod http_port;
mod inspect;
mod join_tokens;
mod kv_store;
mod kvorum_v1;
mod learner;
mod limits;
mod lists;
mod long_calls;
mod maintenance;
mod raft_kv;
mod replica;
mod rest;
mod surfaces;
mod tls_port;
mod urgent;
mod v1;
mod v1_watch;
mod write_bytes;
