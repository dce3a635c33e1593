//! The errors of the commands around a swap.

use std::path::PathBuf;

/// Why a swap cannot be undone, or a founder cannot be chosen. Messages have one line, and do not name the data directory.
#[derive(Debug, thiserror::Error)]
pub enum SwapError {
    /// The data directory does not exist.
    #[error("it does not exist; check --data-dir, and that its disk is mounted")]
    Missing,
    /// The directory of etcd's log does not exist.
    #[error("{} does not exist, and nothing was changed; check --wal-dir, and that its disk is mounted", .0.display())]
    MissingWalDir(PathBuf),
    /// A process uses the directory.
    #[error("it is in use, and nothing was changed; stop all members first")]
    InUse,
    /// The directory has no record of a swap.
    #[error(
        "kvorum has not taken it over from etcd, and nothing was changed; set --wal-dir if the member has one; to move kvorum's \
         data to etcd, use `kvorum snapshot save --format etcd`"
    )]
    NotSwapped,
    /// etcd could not start on its files. Contains the cause.
    #[error(
        "etcd's files are missing or unusable ({0}), and nothing was changed; to move kvorum's data to etcd, use `kvorum snapshot \
         save --format etcd`"
    )]
    NoEtcdData(String),
    /// The log in this directory belongs to another member.
    #[error("{} has the log of another member, and nothing was changed; check --wal-dir", .0.display())]
    OtherMember(PathBuf),
    /// The member has not asked for a choice.
    #[error("its member does not wait for a choice, or cannot be chosen; its log says what it waits for")]
    NoChoiceNeeded,
    /// A read or write failed.
    #[error("{0}; repair that, and run the command again")]
    Io(#[from] std::io::Error),
}
