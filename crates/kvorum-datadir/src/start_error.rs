//! The reasons why a member fails to start.

use std::fmt;
use std::path::PathBuf;

use kvorum_options::{Key, MemberOptions, Spelling};

/// The reason why a member failed to start. Each message is one line.
#[derive(Debug)]
pub enum StartError {
    /// The directory cannot be used.
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// Another process uses the directory.
    InUse {
        /// The directory.
        dir: PathBuf,
        /// The ID of the process that has locked the directory.
        pid: u32,
    },
    /// The disk is full.
    NoSpace {
        /// The directory.
        dir: PathBuf,
        /// The number of bytes that must be free.
        bytes: u64,
    },
    /// The peers refuse this member, or none of them answers.
    Refused(String),
    /// No member accepted the join request in time.
    NotJoined {
        /// The last address that the request was sent to.
        through: String,
        /// How long the member tried.
        seconds: f64,
        /// The last error.
        last: String,
    },
    /// The member was asked to stop before it started.
    Stopped,
    /// Any other reason.
    Other(String),
}

impl StartError {
    /// The message, with the settings in this spelling.
    pub fn spelled(&self, spelling: &Spelling) -> String {
        match self {
            StartError::Directory { dir, why } => format!("data directory {}: {why}", dir.display()),
            StartError::InUse { dir, pid } => format!(
                "data directory {} is in use by process {pid}: stop it, or use another {}",
                dir.display(),
                spelling.flag(Key::DataDir)
            ),
            StartError::NoSpace { dir, bytes } => format!(
                "not enough space in {}: this member needs {} MiB free to start; free up space, or choose another {}, \
                 then start it again",
                dir.display(),
                bytes.div_ceil(1 << 20),
                spelling.flag(Key::DataDir)
            ),
            StartError::Refused(why) => format!("cannot join the cluster: {why}"),
            StartError::NotJoined {
                through,
                seconds,
                last,
            } => format!(
                "could not join through {through} within {seconds} s: {last}; check that {} names a running member, \
                 and that the cluster has a quorum",
                spelling.flag(Key::JoinThrough)
            ),
            StartError::Stopped => "stopped before it joined the cluster".to_owned(),
            StartError::Other(why) => why.clone(),
        }
    }

    pub fn directory(options: &MemberOptions, why: String) -> Self {
        let dir = options.data_dir.clone();
        StartError::Directory { dir, why }
    }

    pub fn other(error: impl fmt::Display) -> Self {
        StartError::Other(error.to_string())
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spelled(&Spelling::Kvorum))
    }
}

impl std::error::Error for StartError {}
