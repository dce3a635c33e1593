//! Access to the state of members, which must work without a majority.
//!
//! A login is a write, and so needs a leader. A caller that wants only `status` or `doctor` says so in its login. A member
//! without a leader then checks the password against its own state, and returns a [status token](status_tokens).
//!
//! Invariant: only [`MemberApi::require_observer`] and [`MemberApi::is_rescuer`] accept such a token, and only while this member has no leader.
//! For every other check it is an invalid token.

use std::time::Instant;

use kvorum_model::{Error, ROOT_ROLE};
use kvorum_proto::{refused, status_of};
use tonic::Status;

use crate::activity::now_ms;
use crate::audit::{Proof, Subject};
use crate::auth::status_tokens::{self, is_status_token};
use crate::context::Context;
use crate::errors::Cause;
use crate::member::MemberApi;

/// A caller that may see the state of members.
#[derive(Clone, Copy, Debug)]
pub struct Observer {
    /// Whether it may also learn the number and sizes of keys.
    pub is_admin: bool,
}

impl MemberApi {
    /// Returns when this member has had no leader for longer than an election takes, or for a good part of the caller's time.
    pub async fn outage(&self, context: &Context) {
        if self.handle.lost_files().is_some() {
            return;
        }
        let latest = Instant::now() + context.deadline.saturating_duration_since(Instant::now()) / 4;
        let mut changes = self.handle.leaderless_since();
        loop {
            let since = *changes.borrow_and_update();
            let due = since.map_or(latest, |since| {
                latest.min(since + self.options.raft.election_timeout)
            });
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = tokio::time::sleep_until(due.into()), if since.is_some() => return,
                else => std::future::pending().await,
            }
        }
    }

    /// Checks a password against this member's own state, and returns a status token. Call it after [`MemberApi::outage`].
    ///
    /// # Errors
    /// Authentication is off, the password is wrong, or the user's logins have failed too often.
    pub async fn log_in_for_status(
        &self,
        context: &Context,
        user: &str,
        password: String,
    ) -> Result<String, Status> {
        context.audit.status_only();
        context.audit.passed(Subject::User(user));
        let hash = match self.handle.state().auth().password(user) {
            Ok(hash) => Some(hash),
            Err(Error::AuthenticationFailed) => None,
            Err(error) => return Err(refused(&error)),
        };
        let verified = self
            .handle
            .passwords()
            .verify_throttled(user, password, hash.clone())
            .await;
        let refusal = match (verified, hash) {
            (Ok(true), Some(hash)) => {
                tracing::info!(user, "auth: logged in without a leader, for status only");
                return Ok(status_tokens::issue(user, &hash, now_ms()));
            }
            (Ok(_), _) => {
                tracing::warn!(user, "auth: login failed");
                refused(&Error::AuthenticationFailed)
            }
            (Err(status), _) => status,
        };
        context.audit.denied(Subject::Nothing, &refusal.message());
        Err(refusal)
    }

    /// Like [`MemberApi::require_user`], for calls that show the state of members and no key. It never waits for a leader.
    pub async fn require_observer(&self, context: &Context) -> Result<Observer, Status> {
        self.require_token(context, Subject::Nothing)?;
        if let Some(user) = self.status_user(context) {
            context.audit.status_only();
            context.audit.user(&user, Proof::Token);
            context.audit.passed(Subject::Nothing);
            return Ok(Observer { is_admin: false });
        }
        // An unknown token is looked up again after a read barrier. Without a leader, the caller would get only a timeout.
        let impatient = Context {
            require_leader: true,
            ..context.clone()
        };
        let passed = self
            .permit(&impatient, Subject::Nothing, kvorum_mvcc::AuthState::check_known)
            .await;
        let caller = passed.map_err(|error| status_of(&error))?.0;
        let auth = self.handle.state().auth();
        Ok(Observer {
            is_admin: caller.is_none_or(|caller| auth.has_role(&caller.user, ROOT_ROLE)),
        })
    }

    /// Whether a status token permits the calls that save a snapshot. It does for an administrator at a member that has lost its files,
    /// where no other login will ever be possible. Returns false for a request without a valid status token.
    ///
    /// # Errors
    /// The token's user is no administrator, or must wait for a leader and log in again.
    pub fn is_rescuer(&self, context: &Context) -> Result<bool, Status> {
        let Some(user) = self.status_user(context) else {
            return Ok(false);
        };
        context.audit.user(&user, Proof::Token);
        if self.handle.lost_files().is_none() {
            return Err(Cause::NoLeader.of_read().into());
        }
        if !self.handle.state().auth().has_role(&user, ROOT_ROLE) {
            context.audit.denied(Subject::Nothing, &Error::PermissionDenied);
            return Err(status_of(&Error::PermissionDenied));
        }
        context.audit.administers(Subject::Nothing);
        Ok(true)
    }

    /// The user of the request's status token, if this member accepts that token now.
    fn status_user(&self, context: &Context) -> Option<String> {
        let token = context.token.as_deref().filter(|token| is_status_token(token))?;
        if self.handle.leader() != 0 {
            return None;
        }
        status_tokens::user(token, now_ms(), |user| {
            self.handle.state().auth().password(user).ok()
        })
    }
}
