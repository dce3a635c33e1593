//! Why a new member must not use a directory. Each message continues "data directory PATH: ".

use std::io;
use std::path::{Path, PathBuf};

use crate::ending::StartError;

/// A field `found` says which directory holds which entry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Misplaced {
    #[error(
        "it is inside {0}, the data directory of a member, so a new and empty cluster is not started here; set --data-dir to that \
         directory to run the member, or to another place for a new cluster"
    )]
    InsideMember(PathBuf),
    #[error(
        "it holds {0}, the data directory of a member, so a new and empty cluster is not started here; set --data-dir to that \
         directory to run the member, or to another place for a new cluster; if it is a copy, move it elsewhere"
    )]
    AboveMember(PathBuf),
    #[error("a restore into it has not finished, so a new and empty cluster is not started here; {cure}")]
    UnfinishedRestore { cure: String },
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, io::Error),
    #[error(
        "{found}, but the file `identity` is missing from {root}, so the owner of the data is unknown; mount its disk, restore that \
         file, or {cure}"
    )]
    NoIdentity {
        found: String,
        root: PathBuf,
        cure: String,
    },
    #[error(
        "{found}: the data of an etcd; to take it over, start with `kvorum etcd` and etcd's flags, including --wal-dir if it had \
         one; to copy it, use `kvorum restore`"
    )]
    DataOfEtcd { found: String },
    #[error(
        "{found}, the data directory of a member; set --data-dir to that directory to run the member, or choose an empty \
         --data-dir; if it is a copy, move it elsewhere"
    )]
    OtherMember { found: String },
    #[error("{found}, which is not kvorum data; choose an empty --data-dir")]
    OtherFiles { found: String },
}

impl Misplaced {
    pub(crate) fn at_start(self, data_dir: &Path) -> StartError {
        StartError::Directory {
            dir: data_dir.to_owned(),
            why: self.to_string(),
        }
    }
}
