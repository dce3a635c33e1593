//! The reasons why a member ends.

use std::fmt;
use std::sync::Arc;

use kvorum_api::port::BindError;
use kvorum_datadir::StartError;
use kvorum_options::{Key, Spelling};
use tokio::sync::watch;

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
pub struct Restart(watch::Sender<Option<String>>);

impl Restart {
    pub fn request(&self, why: &str) {
        tracing::warn!("restarting: {why}");
        self.0.send_replace(Some(why.to_owned()));
    }

    pub async fn requested(&self) {
        // This holds a sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }

    /// Why the restart was requested, if it was.
    pub fn reason(&self) -> Option<String> {
        self.0.borrow().clone()
    }
}
