//! The reasons why a member fails to start or stops.

use std::path::PathBuf;
use std::sync::Arc;

use kvorum_options::MemberOptions;
use tokio::sync::watch;

/// The reason why a member failed to start. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The directory cannot be used.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// Another process uses the directory.
    #[error("data directory {dir} is in use by process {pid}: stop it, or use another --data-dir", dir = .dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
        /// The ID of the process that has locked the directory.
        pid: u32,
    },
    /// The disk is full.
    #[error(
        "not enough space in {dir}: this member needs {} MiB free to start; free up space, or choose another \
         --data-dir, then start it again", .bytes.div_ceil(1 << 20), dir = .dir.display()
    )]
    NoSpace {
        /// The directory.
        dir: PathBuf,
        /// The number of bytes that must be free.
        bytes: u64,
    },
    /// The peers refuse this member, or none of them answers.
    #[error("cannot join the cluster: {0}")]
    Refused(String),
    /// No member accepted the join request in time.
    #[error(
        "could not join through {through} within {seconds} s: {last}; check that --join-through \
         (SERVICE_RAFT_JOIN_ADDR) names a running member, and that the cluster has a quorum"
    )]
    NotJoined {
        /// The last address that the request was sent to.
        through: String,
        /// How long the member tried.
        seconds: f64,
        /// The last error.
        last: String,
    },
    /// The member was asked to stop before it started.
    #[error("stopped before it joined the cluster")]
    Stopped,
    /// Any other reason.
    #[error("{0}")]
    Other(String),
}

impl StartError {
    pub(crate) fn directory(options: &MemberOptions, why: String) -> Self {
        let dir = options.data_dir.clone();
        StartError::Directory { dir, why }
    }

    pub(crate) fn other(error: impl std::fmt::Display) -> Self {
        StartError::Other(error.to_string())
    }
}

/// Why a member did not start, or ended.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The member did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A port cannot be opened.
    #[error("{0}")]
    Listen(String),
    /// The member was removed from the cluster.
    #[error(
        "this member was removed from the cluster; keep its data directory until `kvorum status` shows that the cluster has the data"
    )]
    Removed,
    /// The member stopped itself, because it could not guarantee correct behaviour any longer.
    #[error("this member stopped: {0}")]
    Fatal(String),
}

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
