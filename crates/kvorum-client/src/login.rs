//! Authentication of the client. It requests a token for its name and password when it needs one, and another when a
//! server no longer accepts it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_proto::codec::decode;
use kvorum_proto::{API_TOKEN_PREFIX, EtcdError, Reason};
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::call::{Call, has_run_out};
use crate::error::judge;
use crate::proto::etcd;
use crate::shared::Shared;
use crate::{Client, Error};

/// The metadata that carries the token.
const TOKEN_METADATA: &str = "token";
/// The metadata of a login that accepts a token for status calls only.
const STATUS_LOGIN_METADATA: &str = "kvorum-status-login";
/// How much longer than its own time limit a login is awaited, so that it reports its own error.
const LOGIN_GRACE: Duration = Duration::from_millis(50);

/// A user and its password. Debug output shows neither.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The user.
    pub user: String,
    /// Its password.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(…)")
    }
}

pub(crate) type Token = MetadataValue<Ascii>;

/// A token that debug output does not show. `None` if it cannot be sent as metadata.
pub(crate) fn sensitive(text: &str) -> Option<Token> {
    let mut token = Token::try_from(text).ok()?;
    token.set_sensitive(true);
    Some(token)
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Login {
    credentials: Credentials,
    /// `None`: authentication was off when a token was requested, so there is none.
    token: Shared<Option<Token>, Status>,
    /// See [`Client::accept_status_login`].
    accepts_status_token: AtomicBool,
    /// How many logins have run out of time since the last successful one.
    timeouts: Arc<AtomicUsize>,
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Login {
            credentials,
            token: Shared::default(),
            accepts_status_token: AtomicBool::new(false),
            timeouts: Arc::default(),
        }
    }

    /// The token, if one is needed. Concurrent callers share the request for it. After timeouts, that request gets more
    /// time than the caller waits, and a later attempt finds the token.
    async fn token(
        &self,
        client: &Client,
        channel: Channel,
        patience: Duration,
    ) -> Result<Option<Token>, Status> {
        let flag = self
            .accepts_status_token
            .load(Ordering::Relaxed)
            .then_some(STATUS_LOGIN_METADATA);
        let token = self.token.get(|| {
            let timeouts = self.timeouts.clone();
            let first = patience.min(client.inner.attempt_timeout);
            let limit = client
                .grown(first, timeouts.load(Ordering::Relaxed))
                .max(patience);
            let login = authenticate(channel, self.credentials.clone(), flag, limit);
            async move {
                let began = Instant::now();
                let result = login.await;
                match &result {
                    Ok(_) => timeouts.store(0, Ordering::Relaxed),
                    Err(status) if has_run_out(judge(status), began, limit) => {
                        timeouts.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(_) => {}
                }
                result
            }
        });
        // The login of another call may have more time than this call.
        match tokio::time::timeout(patience.saturating_add(LOGIN_GRACE), token).await {
            Ok(Some(token)) => token,
            Ok(None) => Err(Status::unavailable("the login was interrupted")),
            Err(_) => Err(Status::unavailable("the login did not end in time")),
        }
    }
}

/// A password from a file or a Kubernetes Secret often ends with a line end. It may have been stored with that, or without it.
async fn authenticate(
    channel: Channel,
    credentials: Credentials,
    flag: Option<&'static str>,
    patience: Duration,
) -> Result<Option<Token>, Status> {
    let trimmed = Credentials {
        user: credentials.user.clone(),
        password: credentials.password.trim_end_matches(['\n', '\r']).to_owned(),
    };
    let has_line_end = trimmed != credentials;
    match request_token(channel.clone(), credentials, flag, patience).await {
        Err(status) if has_line_end && EtcdError::AuthenticationFailed.is_in(status.message()) => {
            request_token(channel, trimmed, flag, patience).await
        }
        answer => answer,
    }
}

async fn request_token(
    channel: Channel,
    credentials: Credentials,
    flag: Option<&'static str>,
    patience: Duration,
) -> Result<Option<Token>, Status> {
    let Credentials { user: name, password } = credentials;
    let mut head = Request::new(());
    head.set_timeout(patience);
    let call = Call::new(
        "/etcdserverpb.Auth/Authenticate",
        etcd::AuthenticateRequest { name, password },
    );
    match call.flag(flag).send(channel, head).await {
        Ok(answer) => {
            let answer: etcd::AuthenticateResponse = decode(answer)?;
            let token = sensitive(&answer.token)
                .ok_or_else(|| Status::internal("the server's token cannot be sent as metadata"))?;
            Ok(Some(token))
        }
        // Authentication is off, or the server does not have it.
        Err(status) if is_off(&status) => Ok(None),
        Err(status) => Err(status),
    }
}

fn is_off(status: &Status) -> bool {
    let off = EtcdError::AuthenticationOff.is_in(status.message());
    status.code() == Code::Unimplemented || (status.code() == Code::FailedPrecondition && off)
}

/// Why a server requires another login, according to its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relogin {
    /// The server does not know the token, or the request has none. The request was not executed.
    Unknown,
    /// Users, roles or permissions changed between the check and the execution.
    Outdated,
}

impl Relogin {
    /// Classifies the text of a refusal.
    pub(crate) fn of(text: &str) -> Option<Relogin> {
        if EtcdError::InvalidToken.is_in(text)
            || EtcdError::NoUser.is_in(text)
            || Reason::TokenNeeded.is_in(text)
        {
            Some(Relogin::Unknown)
        } else if EtcdError::OldAuthRevision.is_in(text) {
            Some(Relogin::Outdated)
        } else {
            None
        }
    }
}

impl Client {
    /// Logs in now, if the client has credentials. Every call logs in when it must; this tells a failed login from a
    /// failed request.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the name or the password is wrong, [`Error::Unavailable`] if no server answers.
    pub async fn log_in(&self) -> Result<(), Error> {
        match self.inner.login {
            Some(_) => self.read_call(&Call::nothing()).await,
            None => Ok(()),
        }
    }

    /// Whether the client holds a token for its password. While authentication is off, [`Client::log_in`] succeeds without one.
    pub fn is_logged_in(&self) -> bool {
        let token = self.inner.login.as_ref().and_then(|login| login.token.peek());
        token.flatten().is_some()
    }

    /// Lets this client and its clones log in at a member without a leader. Until there is one, such a login is good only for
    /// the status of members and for checkups. Other calls are rejected, and do not wait for the leader.
    pub fn accept_status_login(&self) {
        if let Some(login) = &self.inner.login {
            login.accepts_status_token.store(true, Ordering::Relaxed);
        }
    }

    /// Adds the token to a request. Logs in if that is necessary.
    ///
    /// # Errors
    /// The server refused the login, or did not answer.
    pub(crate) async fn sign<T>(
        &self,
        channel: &Channel,
        patience: Duration,
        request: &mut Request<T>,
    ) -> Result<(), Status> {
        let token = match &self.inner.login {
            Some(login) => login.token(self, channel.clone(), patience).await?,
            None => self.inner.token.clone(),
        };
        if let Some(token) = token {
            request.metadata_mut().insert(TOKEN_METADATA, token);
        }
        Ok(())
    }

    /// Why the server requires another login, if this refusal says so. The client then drops its token.
    pub(crate) fn relogin(&self, text: &str) -> Option<Relogin> {
        let why = Relogin::of(text)?;
        let Some(login) = &self.inner.login else {
            // Unlike a JWT, an API token outlasts a change of users, so the call only has to be repeated.
            let is_api_token = |token: &Token| token.as_bytes().starts_with(API_TOKEN_PREFIX.as_bytes());
            let has_api_token = self.inner.token.as_ref().is_some_and(is_api_token);
            return (has_api_token && why == Relogin::Outdated).then_some(why);
        };
        login.token.forget();
        Some(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        let credentials = Credentials {
            user: "me".to_owned(),
            password: "secret".to_owned(),
        };
        let login = Login::new(credentials.clone());
        assert!(!format!("{credentials:?} {login:?}").contains("secret"));
    }
}
