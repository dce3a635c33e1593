//! Why a restore fails, sorted by what the caller can do about it.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_datadir::identity::IdentityError;
use kvorum_mvcc::{SnapshotError, StoreError};
use kvorum_wal::WalError;

/// What the caller can do about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The options, the moment, the key or the source do not suit. Correct them.
    Invalid,
    /// The source cannot be read now. It may work later.
    Unavailable,
    /// The source is cut off or altered. Use another copy or moment.
    Damaged,
    /// The target or the temporary space cannot be written. Free up space, or choose another place.
    Target,
}

/// Why a source cannot be restored, checked or saved. The message is one line.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct Error {
    kind: ErrorKind,
    pub(crate) cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Directory { dir: PathBuf, why: String },
    #[error("cannot read the snapshot: {0}")]
    Read(io::Error),
    #[error("invalid snapshot: {0}; save it again")]
    Snapshot(SnapshotError),
    #[error("invalid snapshot: its checksum does not match; save it again")]
    Hash,
    #[error(transparent)]
    Store(StoreError),
    #[error(transparent)]
    Log(WalError),
    #[error(transparent)]
    Identity(IdentityError),
    #[error("{0}")]
    Message(String),
}

impl Error {
    /// What the caller can do.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The data directory that the message names.
    pub fn directory(&self) -> Option<&Path> {
        match &self.cause {
            Cause::Directory { dir, .. } => Some(dir),
            _ => None,
        }
    }

    /// The system's error, if a snapshot cannot be read.
    pub fn read_error(&self) -> Option<&io::Error> {
        match &self.cause {
            Cause::Read(error) => Some(error),
            _ => None,
        }
    }
}

impl ErrorKind {
    pub(crate) fn caused_by(self, cause: Cause) -> Error {
        Error { kind: self, cause }
    }

    pub(crate) fn because(self, why: impl ToString) -> Error {
        self.caused_by(Cause::Message(why.to_string()))
    }

    pub(crate) fn in_directory(self, dir: &Path, why: impl ToString) -> Error {
        self.caused_by(Cause::Directory {
            dir: dir.to_owned(),
            why: why.to_string(),
        })
    }

    pub(super) fn of_backup(error: &kvorum_backup::Error) -> ErrorKind {
        match error {
            kvorum_backup::Error::Unavailable(_) => ErrorKind::Unavailable,
            kvorum_backup::Error::Damaged { .. } => ErrorKind::Damaged,
            _ => ErrorKind::Invalid,
        }
    }
}

impl From<kvorum_backup::Error> for Error {
    fn from(error: kvorum_backup::Error) -> Error {
        ErrorKind::of_backup(&error).because(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        // The base of a backup is read as a stream.
        let error = match error.downcast::<kvorum_backup::Error>() {
            Ok(error) => return error.into(),
            Err(error) => error,
        };
        let kind = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::IsADirectory => ErrorKind::Invalid,
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof => {
                ErrorKind::Damaged
            }
            _ => ErrorKind::Unavailable,
        };
        kind.caused_by(Cause::Read(error))
    }
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Error {
        // Only a damaged snapshot is called invalid, because saving it again cures nothing else.
        match error {
            SnapshotError::Format { .. } | SnapshotError::FeatureLevel { .. } => {
                ErrorKind::Invalid.because(error)
            }
            SnapshotError::Store(error) => ErrorKind::Target.caused_by(Cause::Store(error)),
            _ => ErrorKind::Damaged.caused_by(Cause::Snapshot(error)),
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        let kind = match error {
            StoreError::Corrupt(_) => ErrorKind::Damaged,
            _ => ErrorKind::Target,
        };
        kind.caused_by(Cause::Store(error))
    }
}

impl From<WalError> for Error {
    fn from(error: WalError) -> Error {
        ErrorKind::Target.caused_by(Cause::Log(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_target_is_not_blamed_on_the_snapshot() {
        let error = Error::from(SnapshotError::Store(StoreError::NoSpace));
        assert_eq!(error.kind(), ErrorKind::Target);
        assert_eq!(error.to_string(), StoreError::NoSpace.to_string());
    }

    #[test]
    fn a_snapshot_of_a_newer_version_asks_only_for_an_upgrade() {
        let error = Error::from(SnapshotError::FeatureLevel { found: 12, known: 11 });
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().ends_with("upgrade kvorum"), "{error}");
    }
}
