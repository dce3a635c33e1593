//! etcd's files: its snapshot, which this crate reads and writes, and its data directory, which it reads.
//! `docs/internals/design/etcd-files.md` describes them.
//!
//! - [`Database`] reads a snapshot, or the database of a member, into a store.
//! - [`Export`] writes a state as a snapshot.
//! - [`Directory`] adds the log and the membership of a stopped member to its database.
//!
//! The memory of a conversion does not grow with the number of keys. No reader trusts its input or changes it.

// This crate reads and writes files.
#![allow(clippy::disallowed_methods)]

mod bolt;
mod database;
mod directory;
mod export;
mod schema;
#[cfg(test)]
mod tests;

pub use bolt::is_database;
pub use database::{Converted, Database, Status};
pub use directory::{Directory, KeyScan, Member, Position, Replay, has_log};
pub use export::Export;

use kvorum_mvcc::StoreError;
use kvorum_mvcc::exchange::LoadError;

/// Receives the bytes that a long step has read, and their total. Returns false to cancel the step.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> bool;

/// Why etcd's files cannot be read or written. Messages have one line, and do not name the file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read or write failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The content is cut, altered or inconsistent.
    #[error("{0}")]
    Damaged(String),
    /// The content is valid, but kvorum cannot take it over. The message says what to do.
    #[error("{0}")]
    Unsupported(String),
    /// Another process has locked the database.
    #[error("its database is locked by a running process; stop etcd first")]
    InUse,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The caller cancelled the step.
    #[error("cancelled")]
    Cancelled,
    /// A data directory has no database.
    #[error("its database member/snap/db is missing")]
    NoDatabase {
        /// Whether etcd can build the database again from the log.
        is_log_complete: bool,
    },
}

impl From<LoadError> for Error {
    fn from(error: LoadError) -> Error {
        match error {
            LoadError::Store(error) => Error::Store(error),
            LoadError::KeyTooLarge { .. } => Error::Unsupported(format!(
                "{error}; delete that key in etcd, write any other key, and compact the history to that write"
            )),
            LoadError::ChangedTwice => {
                Error::Unsupported(format!("{error}; compact etcd's history to its newest revision"))
            }
            other => damaged(other.to_string()),
        }
    }
}

fn damaged(why: impl Into<String>) -> Error {
    Error::Damaged(why.into())
}
