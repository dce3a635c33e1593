//! Why a new member must not use a directory.

use std::io;
use std::path::PathBuf;

use kvorum_options::{Key, MemberOptions, Spelling};

use crate::StartError;

/// A field `found` says which directory holds which entry.
#[derive(Debug)]
pub enum Misplaced {
    InsideMember(PathBuf),
    AboveMember(PathBuf),
    UnfinishedRestore {
        cure: String,
    },
    Unreadable(PathBuf, io::Error),
    NoIdentity {
        found: String,
        root: PathBuf,
        cure: String,
    },
    DataOfEtcd {
        found: String,
    },
    OtherMember {
        found: String,
    },
    OtherFiles {
        found: String,
    },
}

impl Misplaced {
    pub fn at_start(self, options: &MemberOptions) -> StartError {
        StartError::directory(options, self.spelled(&options.spelling))
    }

    /// The message, which continues "data directory PATH: ".
    pub(super) fn spelled(&self, spelling: &Spelling) -> String {
        let data_dir = spelling.flag(Key::DataDir);
        match self {
            Misplaced::InsideMember(member) => format!(
                "it is inside {}, the data directory of a member, so a new and empty cluster is not started here; set {data_dir} to \
                 that directory to run the member, or to another place for a new cluster",
                member.display()
            ),
            Misplaced::AboveMember(member) => format!(
                "it holds {}, the data directory of a member, so a new and empty cluster is not started here; set {data_dir} to that \
                 directory to run the member, or to another place for a new cluster; if it is a copy, move it elsewhere",
                member.display()
            ),
            Misplaced::UnfinishedRestore { cure } => format!(
                "a restore into it has not finished, so a new and empty cluster is not started here; {cure}"
            ),
            Misplaced::Unreadable(dir, error) => format!("{} cannot be read: {error}", dir.display()),
            Misplaced::NoIdentity { found, root, cure } => format!(
                "{found}, but the file `identity` is missing from {}, so the owner of the data is unknown; mount its disk, restore \
                 that file, or {cure}",
                root.display()
            ),
            Misplaced::DataOfEtcd { found } => format!(
                "{found}: the data of an etcd; to take it over, start with `kvorum etcd` and etcd's flags, including --wal-dir if it \
                 had one; to copy it, use `kvorum restore`"
            ),
            Misplaced::OtherMember { found } => format!(
                "{found}, the data directory of a member; set {data_dir} to that directory to run the member, or choose an empty \
                 {data_dir}; if it is a copy, move it elsewhere"
            ),
            Misplaced::OtherFiles { found } => {
                format!("{found}, which is not kvorum data; choose an empty {data_dir}")
            }
        }
    }
}
