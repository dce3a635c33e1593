//! The client commands of `kvorum`, its tools for backups and certificates, and etcdctl's commands.
//!
//! What version 0.3.0 exported keeps working. Newer items are internal to kvorum, and may change.

// Commands may use the clock and threads, which `clippy.toml` disallows elsewhere.
#![allow(clippy::disallowed_methods)]
// Only the `kvorum` program uses this crate, so docs are optional. Doc comments on clap arguments become help texts.
#![allow(missing_docs)]

#[macro_use(println, eprintln)]
extern crate kvorum_cli;

mod accounts;
pub mod auth;
pub mod backup;
pub mod cert;
pub mod cluster;
mod command;
pub mod completion;
pub mod concurrency;
pub mod context;
mod diagnosis;
pub mod etcdctl;
pub mod follow;
pub mod history;
pub mod inspect;
pub mod join_token;
pub mod kv;
pub mod lease;
pub mod member;
mod member_text;
mod patience;
mod progress;
mod restore;
pub mod send;
pub mod signals;
pub mod snapshot;
pub mod status;
pub mod swap;
mod table;
pub mod tree;
pub mod txn;
pub mod ui;
pub mod upgrade;
pub mod upkeep;
pub mod watch;

pub use command::{Command, block_on, in_background, run};
pub use diagnosis::CommandFuture;
pub use kvorum_cli::args::{LONG_TIMEOUT, is_dash};
pub use kvorum_cli::failure::revision_failure;
pub use kvorum_cli::new_file;
pub use kvorum_records::{export, import, record};

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::args::{ClientArgs, Format, Identity};
use kvorum_cli::failure::Failure;
use kvorum_cli::print::Output;

/// Default timeout of an operation.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes of an argument, which need not be UTF-8.
pub fn bytes(argument: OsString) -> Bytes {
    argument.into_vec().into()
}

/// Converts an argument into a key, which must not be empty.
pub fn key(argument: OsString) -> Result<Bytes, Failure> {
    if argument.is_empty() {
        return Err(Failure::usage("the key is empty; give at least one byte"));
    }
    Ok(bytes(argument))
}
