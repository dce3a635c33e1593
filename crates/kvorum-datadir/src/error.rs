//! Why an operation on the data directory fails.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_wal::WalError;

use super::claim::Replaced;
use super::identity::IdentityError;
use super::member_folder::TwoRoots;
use super::{identity_error, log_error};
use crate::StartError;

#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Replaced(#[from] Replaced),
    #[error("it was replaced by another directory's files while this member waited; start the member again")]
    Occupied,
    #[error(transparent)]
    TwoRoots(#[from] TwoRoots),
    #[error("the new data in {} has lost a file; remove that directory, and repeat the restore or the recovery", .0.display())]
    Incomplete(PathBuf),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] WalError),
    #[error("cannot change its files: {0}; check the directory's permissions and free space")]
    Io(#[from] io::Error),
}

impl ChangeError {
    /// The error of a start in `dir`. For a full disk, it says how much space the member needs.
    pub fn at_start(self, dir: &Path) -> StartError {
        match self {
            ChangeError::Identity(error) => identity_error(dir, error),
            ChangeError::Log(error) => log_error(error),
            ChangeError::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
                identity_error(dir, error.into())
            }
            error => StartError::Directory {
                dir: dir.to_owned(),
                why: error.to_string(),
            },
        }
    }
}
