//! One file for each command. `compact.rs` is a short one to copy.
//!
//! A file has the struct of the arguments, whose doc comment is the command's help and whose `before_help` is its example, and
//! a function `run`. One row in `kvorum/src/command.rs` names the two.
//!
//! `run` is neither async nor generic. Such code is compiled in the crate that uses it, and `kvorum` is built last and fully
//! optimized. So `run` starts the runtime here, and the command's work is in `execute`.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod backup;
pub mod cert;
pub mod choose;
pub mod cluster;
pub mod compact;
pub mod completion;
pub mod context;
pub mod cp;
pub mod defrag;
pub mod del;
pub mod diff;
pub mod doctor;
pub mod du;
pub mod edit;
pub mod elect;
pub mod etcdctl;
pub mod etcdutl;
pub mod exec;
pub mod export;
pub mod get;
pub mod history;
pub mod import;
pub mod lease;
pub mod lock;
pub mod ls;
pub mod member;
pub mod mv;
pub mod promote;
pub mod put;
pub mod recover;
pub mod restore;
pub mod role;
pub mod search;
pub mod send;
pub mod settings;
pub mod snapshot;
pub mod standby;
pub mod status;
pub mod token;
pub mod top;
pub mod tree;
pub mod txn;
pub mod ui;
pub mod undo;
pub mod unswap;
pub mod upgrade;
pub mod user;
pub mod watch;
