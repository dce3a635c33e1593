//! The client commands of `kvorum`, its tools for backups and certificates, and etcdctl's commands.

// Commands may use the clock and threads, which `clippy.toml` disallows elsewhere.
#![allow(clippy::disallowed_methods)]
// Only the `kvorum` program uses this crate, so docs are optional. Doc comments on clap arguments become help texts.
#![allow(missing_docs)]

#[macro_use(println, eprintln)]
extern crate kvorum_cli;

pub mod auth;
pub mod cert;
mod command;
pub mod concurrency;
mod diagnosis;
pub mod etcdctl;
pub mod export;
pub mod history;
pub mod import;
pub mod join_token;
pub mod kv;
pub mod lease;
pub mod member;
mod member_text;
pub mod new_file;
pub mod record;
pub mod send;
pub mod signals;
pub mod snapshot;
pub mod status;
mod table;
pub mod tree;
pub mod txn;
pub mod ui;
pub mod upgrade;
pub mod upkeep;
pub mod watch;

pub use command::{Command, block_on, in_background, run};
pub use diagnosis::CommandFuture;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::args::{ClientArgs, Format, Identity};
use kvorum_cli::failure::Failure;
use kvorum_cli::print::Output;
use kvorum_client::{Client, Error};

/// Converts the error of a read or compaction at `revision`. If the revision is out of range, the message gives the
/// valid range.
pub async fn revision_failure(client: &Client, revision: i64, error: Error) -> Failure {
    let out_of_range = matches!(
        &error,
        Error::Rejected {
            code: kvorum_client::Code::OutOfRange,
            ..
        }
    );
    if !out_of_range || revision <= 0 {
        return error.into();
    }
    match client.status().await {
        Ok(status) if revision > status.revision => Failure::error(format!(
            "revision {revision} is in the future: the newest is {}",
            status.revision
        )),
        Ok(status) if revision < status.compact_revision => Failure::error(format!(
            "revision {revision} is compacted: revisions {} to {} can be read",
            status.compact_revision, status.revision
        )),
        _ => error.into(),
    }
}

/// Default timeout of an operation.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Default timeout per operation in long-running commands such as `import`. Long enough to outlast a leader election.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);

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

/// True if a path argument means standard input or output.
pub fn is_dash(path: &OsStr) -> bool {
    path.as_bytes() == b"-"
}
