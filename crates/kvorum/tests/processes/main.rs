//! Real processes on loopback with their data on a real file system, killed with kill -9: what only shows
//! where operating system, sockets and files are not simulated.
//!
//! `KVORUM_TEST_BINARY` names another program to test than the one that Cargo built, a release build for
//! instance; `KVORUM_TEST_SEED` draws other members to kill; `KVORUM_TEST_PEER_THREADS` gives each member so many
//! `--peer-threads`. At most six clusters run at once.

#![allow(clippy::disallowed_methods, reason = "real processes, files and sockets")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod advice;
mod backup;
mod bad_input;
mod balancer;
mod bench;
mod bodies;
mod cluster;
mod command_line;
mod compat;
mod completion;
mod contexts;
mod damage;
mod damaged_log;
mod dashboards;
mod defaults;
mod demo;
mod descriptors;
mod discovery;
#[cfg(target_os = "linux")]
mod doctor;
mod etcd_place;
mod failover;
mod floor;
mod forbidding;
mod handshakes;
mod history;
mod http;
mod idle;
mod import;
mod inspect;
#[cfg(target_os = "linux")]
mod jobs;
mod joining;
mod journey;
mod kill_cycles;
mod leases;
mod lists;
mod load;
mod local;
mod lost_files;
mod member_folder;
mod member_list;
mod memory;
mod messages;
mod moving;
mod old_disks;
mod one_member;
mod output;
mod peer_threads;
mod peer_tls;
mod place;
mod poison;
mod portions;
mod privacy;
mod program;
mod quota;
mod recover;
mod recovery;
#[path = "../etcd/reference.rs"]
#[allow(dead_code, reason = "shared with the comparison with etcd")]
mod reference;
mod released;
mod removal;
mod replaced;
mod replacement;
mod restarts;
mod restore;
mod rust_client;
mod settings;
mod sick;
mod sites;
mod slow_peers;
mod starting;
mod stop;
mod strangers;
mod systemd;
mod terminal;
mod tls;
mod turns;
mod unknown;
mod upgrade;
mod users;
mod users_clients;
mod waiting;
mod way_back;
