//! The reasons why a member fails to start or stops.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use kvorum_api::port::BindError;
use kvorum_options::{Key, MemberOptions, Spelling};
use tokio::sync::watch;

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

    pub(crate) fn directory(options: &MemberOptions, why: String) -> Self {
        let dir = options.data_dir.clone();
        StartError::Directory { dir, why }
    }

    pub(crate) fn other(error: impl fmt::Display) -> Self {
        StartError::Other(error.to_string())
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spelled(&Spelling::Kvorum))
    }
}

impl std::error::Error for StartError {}

/// Why a member did not start, or ended.
#[derive(Debug)]
pub enum ServeError {
    /// The member did not start.
    Start(StartError),
    /// An address cannot be bound.
    Bind {
        /// The setting that has the address.
        setting: Key,
        /// The address and the cause.
        error: BindError,
    },
    /// A port cannot serve, for lack of its certificates or its threads.
    Listen(String),
    /// The member was removed from the cluster.
    Removed,
    /// The member stopped itself, because it could not guarantee correct behaviour any longer.
    Fatal(String),
}

impl ServeError {
    /// The message, with the settings in this spelling.
    pub fn spelled(&self, spelling: &Spelling) -> String {
        match self {
            ServeError::Start(error) => error.spelled(spelling),
            ServeError::Bind { setting, error } => {
                let of_address = error.address().map(|address| spelling.about(address));
                let spelling = of_address.as_ref().unwrap_or(spelling);
                error.explain(&spelling.name(*setting), &spelling.flag(*setting))
            }
            ServeError::Listen(why) => why.clone(),
            ServeError::Removed => "this member was removed from the cluster; keep its data directory until \
                                    `kvorum status` shows that the cluster has the data"
                .to_owned(),
            ServeError::Fatal(why) => format!("this member stopped: {why}"),
        }
    }
}

impl From<StartError> for ServeError {
    fn from(error: StartError) -> Self {
        ServeError::Start(error)
    }
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spelled(&Spelling::Kvorum))
    }
}

impl std::error::Error for ServeError {}

/// Why a running member ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The member was asked to stop.
    Stopped,
    /// The member was removed from the cluster.
    Removed,
    /// The data directory belongs to one cluster, and most peers to another. Contains the message for the user.
    Stranger(String),
    /// An invariant was violated, or the disk or the store failed. Contains the error message.
    Fatal(String),
}

/// Callback that stops this member when it turns out to be removed, or to belong to a different cluster than its peers.
pub(crate) type OnEnd = Arc<dyn Fn(End) + Send + Sync>;

/// The way back to waiting: the member stops, and its process starts anew. Only a new process is sure to hold none of the old files.
#[derive(Clone, Default)]
pub(crate) struct Restart(watch::Sender<Option<String>>);

impl Restart {
    pub(crate) fn request(&self, why: &str) {
        tracing::warn!("restarting: {why}");
        self.0.send_replace(Some(why.to_owned()));
    }

    pub(crate) async fn requested(&self) {
        // This holds a sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }

    /// Why the restart was requested, if it was.
    pub(crate) fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }
}
