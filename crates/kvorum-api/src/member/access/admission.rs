//! Authorization of a call that may outlive its token, such as a wait for a lock.
//!
//! The token is verified once, when the call arrives. From then on the call acts as the token's user, for as long as that
//! user exists, has the same password, and has the permissions that the call needs. Each step is still checked against
//! the current permissions. A call with an API token keeps that token instead, and ends with it.

use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{Access, Caller, Error, KeyRange, Secret};
use kvorum_mvcc::AuthState;
use kvorum_proto::status_of;
use tonic::Status;

use crate::activity::now_ms;
use crate::audit::{RequestAudit, Subject};
use crate::auth::api_tokens::{has_ended, valid};
use crate::context::Context;
use crate::member::MemberApi;

/// The authenticated caller of a long call.
#[derive(Clone)]
pub struct Admission {
    /// The request's context without the token of a login. It names the user as a certificate does, which needs no further proof.
    context: Context,
    /// The password hash at the time of the admission; `None` if no password identified the user. Hashes are salted, so
    /// a user that is deleted and added again has another one.
    password: Option<Secret>,
    needs: Vec<(KeyRange, Access)>,
}

impl MemberApi {
    /// Authenticates a long call that reads `range`.
    pub async fn admit(&self, context: &Context, range: KeyRange) -> Result<Admission, Status> {
        // This member may not have applied a new permission yet, or the start of authentication.
        let may_read = |auth: &AuthState, caller: Option<&Caller>| auth.check(caller, &range, Access::Read);
        let may_be_behind = match self.check(context, may_read).await {
            Ok(passed) => passed.0.is_none() && context.token.is_some(),
            Err(_) => self.handle.leader() != 0,
        };
        if may_be_behind {
            self.barrier(context).await?;
        }

        // The hash must come from the same state that accepts the caller.
        let mut password = None;
        let check = |auth: &AuthState, caller: Option<&Caller>| {
            password = caller.and_then(|caller| auth.password(&caller.user).ok());
            may_read(auth, caller)
        };
        let passed = self.permit(context, Subject::Range(&range), check).await;
        let caller = passed.map_err(|error| status_of(&error))?.0;

        let mut context = context.clone();
        if context.token.is_some() {
            context.certified = caller.map(|caller| caller.user.into());
        }
        let is_api_token = context.api_token().is_some();
        if context.token.take_if(|_| !is_api_token).is_none() {
            password = None;
        }
        Ok(Admission {
            context,
            password,
            needs: vec![(range, Access::Read)],
        })
    }
}

impl Admission {
    /// Makes the call depend on the permission to write `key`, too.
    pub fn require_write(&mut self, key: Bytes) {
        self.needs.push((KeyRange::point(key), Access::Write));
    }

    /// The context for the call's next read or write, which gets a request timeout of its own. Fails like [`Self::check`].
    pub fn next_step(&self, api: &MemberApi) -> Result<Context, Status> {
        self.check(api)?;
        Ok(Context {
            deadline: api.handle.deadline(None),
            ..self.context.clone()
        })
    }

    /// Fails if the user was deleted, or has lost its password, its API token or a permission that the call needs.
    pub fn check(&self, api: &MemberApi) -> Result<(), Status> {
        self.check_in(&api.handle.state().auth()).map_err(|error| {
            self.audit().denied(Subject::Nothing, &error);
            status_of(&error)
        })
    }

    fn check_in(&self, auth: &AuthState) -> Result<(), Error> {
        if !auth.is_enabled() {
            return Ok(());
        }
        let user = self.context.certified.as_deref().ok_or(Error::UserEmpty)?;
        let has_new_password = self.password.is_some() && auth.password(user).ok() != self.password;
        if has_new_password || has_ended(auth, self.context.api_token()) {
            return Err(Error::InvalidToken);
        }

        let caller = Caller {
            user: user.to_owned(),
            auth_revision: auth.revision(),
        };
        self.needs
            .iter()
            .try_for_each(|(range, access)| auth.check(Some(&caller), range, *access))
    }

    /// Waits until [`Self::check`] fails, and returns its error. It does not poll, because thousands of calls may wait for long.
    pub async fn revoked(&self, api: &MemberApi) -> Status {
        let mut changes = api.handle.account_changes();
        loop {
            // It is read first, so that a token cannot expire unnoticed between the two.
            let time_left = self.time_left(&api.handle.state().auth());
            if let Err(status) = self.check(api) {
                return status;
            }
            _ = tokio::time::timeout(time_left, changes.changed()).await;
        }
    }

    /// The time until the caller's API token expires.
    fn time_left(&self, auth: &AuthState) -> Duration {
        let token = self.context.api_token().and_then(|hash| valid(auth, hash));
        token.map_or(Duration::MAX, |token| {
            Duration::from_millis(token.expires_ms.saturating_sub(now_ms()))
        })
    }

    /// The audit record of the call.
    pub fn audit(&self) -> &RequestAudit {
        &self.context.audit
    }
}
