//! Identifies the caller by an API token.
//!
//! A member that lags may lack a new token, or still have a revoked one. So it catches up before it refuses a token, and a revoked
//! one is stopped in one of three places:
//!
//! - The applier refuses a write that was checked before the revocation.
//! - [`MemberApi::barrier`] looks the token up again, which covers linearizable reads.
//! - A call that has neither an entry nor a barrier, such as a renewal or a change of members, gets the barrier of
//!   [`MemberApi::confirm_api_token`].

use kvorum_model::{Caller, Error, TokenHash};

use crate::activity::now_ms;
use crate::context::Context;
use crate::errors::RequestError;
use crate::member::MemberApi;
use crate::member::standby::Awaited;

impl MemberApi {
    /// The caller; `None` if authentication is off.
    pub(super) async fn caller_by_api_token(
        &self,
        context: &Context,
        hash: &TokenHash,
    ) -> Result<Option<Caller>, Error> {
        let mut auth = self.handle.state().auth();
        if auth.api_token(hash).is_none() {
            // Boxed, so that the futures of a put and a get stay small.
            let caught_up = Box::pin(self.await_acknowledged(context, Awaited::KeysAndAccounts)).await;
            auth = self.handle.state().auth();
            if !auth.is_enabled() {
                return Ok(None);
            }
            let may_be_behind = caught_up.is_err_and(|error| error.refusal().is_none());
            if may_be_behind && auth.api_token(hash).is_none() {
                return Err(Error::TokenUnconfirmed);
            }
        }

        let token = auth.api_token(hash).ok_or(Error::InvalidToken)?;
        context.audit.api_token(token);
        if token.is_expired(now_ms()) {
            return Err(Error::InvalidToken);
        }
        Ok(Some(Caller {
            user: token.user.clone(),
            auth_revision: auth.revision(),
        }))
    }

    /// Fails if the caller presents an API token that the cluster does not have. Call it after a read barrier.
    #[inline]
    pub(crate) fn refuse_unknown_api_token(&self, context: &Context) -> Result<(), RequestError> {
        // A standby may still have to copy the token.
        match self.lacks_api_token(context) && !self.handle.state().is_following() {
            true => Err(RequestError::refused_read(Error::InvalidToken)),
            false => Ok(()),
        }
    }

    /// Whether the caller presents an API token that this member does not know, although authentication is on.
    #[inline]
    pub(super) fn lacks_api_token(&self, context: &Context) -> bool {
        context.api_token().is_some_and(|hash| {
            let auth = self.handle.state().auth();
            auth.is_enabled() && auth.api_token(hash).is_none()
        })
    }

    /// Catches up if the caller presents an API token, so that the next check knows of each revocation that has returned.
    pub async fn confirm_api_token(&self, context: &Context) -> Result<(), RequestError> {
        if context.api_token().is_none() {
            return Ok(());
        }
        // A stream of renewals outlives the deadline of its first request.
        let context = Context {
            deadline: self.handle.deadline(None),
            ..context.clone()
        };
        Box::pin(self.barrier(&context)).await
    }
}
