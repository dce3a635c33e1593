//! The routes with which the console controls the members of `kvorum demo`. Only the demo's own server has them.
//!
//! `GET demo/members` returns the state of each member, the last [`Pause`], and the command that recovers the cluster.
//! `POST demo/action` runs an [`Action`].

use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::body::Body;

use super::uncached;
use crate::bodies::discard_body;

/// The path prefix of the routes.
pub(super) const PREFIX: &str = "/demo/";
/// Maximum size of an action, in bytes.
const BODY_MAX: usize = 1024;

/// What the demo has done to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The process runs and can reach its peers.
    Running,
    /// There is no process.
    Killed,
    /// The process is stopped by SIGSTOP.
    Paused,
    /// The process runs, but has no connection to its peers.
    CutOff,
    /// The process runs, but has lost its data, and waits for a recovery.
    Empty,
}

/// A request to the demo. `member` is a name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the names say it")]
pub enum Action {
    Kill { member: String },
    Pause { member: String },
    Resume { member: String },
    CutOff { member: String },
    Reconnect { member: String },
    Restart { member: String },
    Sample,
    LoseDisks,
}

/// What a client saw when the demo last disturbed a member.
#[derive(Clone, Debug, Serialize)]
pub struct Pause {
    /// The name of the disturbed member.
    pub member: String,
    /// A line for the user.
    pub message: String,
}

impl Pause {
    /// The console shows `message` below the buttons of `member`.
    pub fn new(member: &str, message: &str) -> Self {
        Pause {
            member: member.to_owned(),
            message: message.to_owned(),
        }
    }
}

/// Takes the result of an action. An error is a message for the user.
pub type Reply = oneshot::Sender<Result<(), String>>;

/// The server's connection to the demo.
#[derive(Clone, Debug)]
pub struct Controls {
    members: watch::Receiver<Vec<(String, State)>>,
    actions: mpsc::Sender<(Action, Reply)>,
    pause: Option<watch::Receiver<Option<Pause>>>,
    recover_command: Option<String>,
}

impl Controls {
    /// The demo publishes the name and state of each member in `members`, in the order of the server's endpoints. It
    /// runs what it receives from `actions`.
    pub fn new(
        members: watch::Receiver<Vec<(String, State)>>,
        actions: mpsc::Sender<(Action, Reply)>,
    ) -> Self {
        Controls {
            members,
            actions,
            pause: None,
            recover_command: None,
        }
    }

    /// Also shows what the demo publishes in `pause`.
    #[must_use]
    pub fn with_pause(mut self, pause: watch::Receiver<Option<Pause>>) -> Self {
        self.pause = Some(pause);
        self
    }

    /// Shows `command` while members are [empty](State::Empty).
    #[must_use]
    pub fn with_recover_command(mut self, command: String) -> Self {
        self.recover_command = Some(command);
        self
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.members
            .borrow()
            .iter()
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Handles a request for `path` below [`PREFIX`]. The caller has checked its origin.
    pub(super) async fn answer(&self, path: &str, request: Request<Incoming>) -> Response<Body> {
        let response = match (request.method(), path) {
            (&Method::POST, "action") => return self.act(request.into_body()).await,
            (&Method::GET, "members") => self.members(),
            (_, "action") => failure(StatusCode::METHOD_NOT_ALLOWED, "only POST is allowed here"),
            (_, "members") => failure(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed here"),
            _ => failure(StatusCode::NOT_FOUND, "the demo has no such route"),
        };
        discard_body(request);
        response
    }

    fn members(&self) -> Response<Body> {
        let members = self.members.borrow();
        let members = members
            .iter()
            .map(|(name, state)| json!({ "name": name, "state": state }));
        let pause = self.pause.as_ref().and_then(|pause| pause.borrow().clone());
        uncached(
            StatusCode::OK,
            &json!({ "members": members.collect::<Vec<_>>(), "pause": pause, "recover": self.recover_command }),
        )
    }

    async fn act(&self, body: Incoming) -> Response<Body> {
        let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
            let text = format!("the body is larger than {BODY_MAX} bytes, or incomplete");
            return failure(StatusCode::PAYLOAD_TOO_LARGE, &text);
        };
        let action = match serde_json::from_slice(&body.to_bytes()) {
            Ok(action) => action,
            Err(error) => return failure(StatusCode::BAD_REQUEST, &format!("invalid action: {error}")),
        };
        let (reply, result) = oneshot::channel();
        // If the demo has ended, the reply is dropped, which the next line notices.
        let _ = self.actions.send((action, reply)).await;
        match result.await {
            Ok(Ok(())) => uncached(StatusCode::OK, &json!({})),
            Ok(Err(message)) => failure(StatusCode::CONFLICT, &message),
            Err(_) => failure(StatusCode::SERVICE_UNAVAILABLE, "the demo is stopping"),
        }
    }
}

fn failure(status: StatusCode, message: &str) -> Response<Body> {
    uncached(status, &json!({ "message": message }))
}
