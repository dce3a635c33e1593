//! The command line of `kvorum`. Each command is a file in [`commands`], [`etcdctl`] has those of etcd's programs, and
//! [`settings`] reads the configuration of a member. The other modules are what they share.

// Commands may use the clock and threads, which `clippy.toml` disallows elsewhere.
#![allow(clippy::disallowed_methods)]
// Only the `kvorum` program uses this crate, so docs are optional. Doc comments on clap arguments become help texts.
#![allow(missing_docs)]

#[macro_use(println, eprintln)]
extern crate kvorum_cli;

mod acquire;
pub mod commands;
mod copying;
mod diagnosis;
pub mod etcdctl;
mod expiry;
pub mod inspect;
pub mod kubernetes;
pub mod local;
mod member_text;
mod neighbours;
mod one_transaction;
mod patience;
mod range;
mod runner;
pub mod settings;
pub mod signals;
mod site;
mod standby;
mod table;

pub use diagnosis::CommandFuture;
pub use kvorum_cli::args::{LONG_TIMEOUT, is_dash};
pub use kvorum_cli::failure::revision_failure;
pub use kvorum_cli::new_file;
pub use runner::{block_on, in_background};

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::args::{ClientArgs, Format, Identity};
use kvorum_cli::failure::Failure;
use kvorum_cli::print::Output;

use self::runner::run_client;

/// Default timeout of an operation.
pub const TIMEOUT: Duration = kvorum_cli::args::TIMEOUT;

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
