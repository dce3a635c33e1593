//! Authorization of all accesses to the state.
//!
//! Every API accesses keys, leases and settings only through [`MemberApi::write`] and the [`MemberApi`] methods in this module.
//! The functions that read the store ([`reads`]) are private to this module. A new API therefore needs no permission
//! checks of its own and cannot forget one. Handlers of membership requests must first call [`MemberApi::require_user`] or
//! [`MemberApi::require_admin`].
//!
//! A token identifies the user. [`credentials`](crate::context::credentials) finds it in a request.
//! Without a token, the certificate of the connection may name the user. While authentication is off, no
//! user is needed. [`status`] has the login at a member without a leader.
//!
//! A read is checked against this member's state; a linearizable read is checked after the read barrier. A write is
//! checked before it is proposed. Every replica makes the authoritative check when applying the write
//! ([`kvorum_mvcc::AuthState::check_command`]). A request is refused if users, roles or permissions have changed since
//! its check.
//!
//! Each function reports the accessed objects, and any denial, to the audit log ([`crate::audit`]).

pub mod admission;
pub mod answers;
mod api_tokens;
pub mod changes;
pub mod download;
pub mod entries;
pub mod inspection;
mod lease_reads;
pub mod list;
pub(crate) mod mirror;
pub mod reads;
mod sender;
pub mod status;

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    Access, AuthCommand, Caller, Command, CommandLimits, Error, KeyRange, RangeRequest, TxnRequest,
};
use kvorum_mvcc::watch::WatchRequest;
use kvorum_mvcc::{AuthState, LeaseRecord};
use kvorum_proto::{Outcome, Reason, refused, status_of};
use tonic::{Code, Status};

use self::answers::Answer;
use self::list::List;
use crate::activity::trace;
use crate::audit::{Proof, Subject};
use crate::auth::api_tokens::valid;
use crate::auth::jwt::Jwt;
use crate::context::Context;
use crate::errors::{Cause, RequestError};
use crate::member::MemberApi;
use crate::member::standby::Awaited;
use crate::replica::local::AtRevision;
use crate::replica::need::Need;
pub use crate::replica::watching::MayWatch;

/// Proof that this caller passed a permission check. After the read, `MemberApi::confirm` refuses the answer if permissions
/// have changed since the check.
#[must_use]
struct Passed(Option<Caller>);

/// Methods that identify and authorize the caller.
impl MemberApi {
    /// The caller; `None` while authentication is off, or if the request has no credentials.
    ///
    /// # Errors
    /// `InvalidToken` if the request's token is unknown, has expired, or fails verification.
    async fn caller(&self, context: &Context) -> Result<Option<Caller>, Error> {
        let state = self.handle.state();
        let mut auth = state.auth();
        if !auth.is_enabled() {
            return Ok(None);
        }
        let Some(token) = context.token.as_deref() else {
            if context.certified.is_none() {
                context.audit.no_user();
            }
            return Ok(context.certified.as_deref().map(|user| Caller {
                user: user.to_owned(),
                auth_revision: auth.revision(),
            }));
        };
        if let Some(hash) = context.api_token() {
            return self.caller_by_api_token(context, hash).await;
        }
        if let Some(jwt) = &self.jwt {
            return self.caller_by_jwt(context, jwt, token).await;
        }
        let mut user = self.handle.tokens().user(token);
        if user.is_none() && crate::auth::tokens::index_of(token).is_some() {
            // This member may be behind, so wait for a read barrier and look again. The token may have just been issued
            // through another member. Or authentication may have been disabled, which removes all tokens.
            let _ = self.barrier(context).await;
            auth = state.auth();
            if !auth.is_enabled() {
                return Ok(None);
            }
            user = self.handle.tokens().user(token);
        }
        let user = user.ok_or(Error::InvalidToken)?;
        context.audit.user(&user, Proof::Token);
        Ok(Some(Caller {
            user: user.as_ref().to_owned(),
            // Use the auth revision from before the token lookup. If the account changes during or after the lookup,
            // this revision is outdated, so the permission check refuses the request.
            auth_revision: auth.revision(),
        }))
    }

    /// Waits for a read barrier if the caller's token may come from a login or creation that this member has not applied yet.
    pub async fn catch_up_with_login(&self, context: &Context) -> Result<(), RequestError> {
        let is_ahead = |token: &str| {
            self.jwt.is_none()
                && crate::auth::tokens::index_of(token)
                    .is_some_and(|index| index > self.handle.status().applied)
                && self.handle.state().auth().is_enabled()
                && self.handle.tokens().user(token).is_none()
        };
        if context.token.as_deref().is_some_and(is_ahead) {
            self.barrier(context).await?;
        }
        if self.lacks_api_token(context) {
            match self.await_acknowledged(context, Awaited::KeysAndAccounts).await {
                Err(error) if error.refusal().is_none() => return Err(error),
                // The caller's permission check refuses a token that is still unknown.
                _ => {}
            }
        }
        Ok(())
    }

    /// The user that the request names by this member's present state. It is for the text of a refusal, and permits nothing.
    pub fn named_user(&self, context: &Context) -> Option<String> {
        let user = match (context.api_token(), context.token.as_deref(), &self.jwt) {
            (Some(hash), ..) => return Some(valid(&self.handle.state().auth(), hash)?.user.clone()),
            (None, Some(token), Some(jwt)) => return Some(jwt.caller(token).ok()?.user),
            (None, Some(token), None) => self.handle.tokens().user(token),
            (None, None, _) => context.certified.clone(),
        };
        user.as_deref().map(str::to_owned)
    }

    async fn caller_by_jwt(
        &self,
        context: &Context,
        jwt: &Jwt,
        token: &str,
    ) -> Result<Option<Caller>, Error> {
        let caller = jwt.caller(token).map_err(|why| {
            tracing::debug!("auth: refused a token: {why}");
            Error::InvalidToken
        })?;
        let state = self.handle.state();
        if caller.auth_revision > state.auth().revision() {
            // The token has a newer auth revision than this member has applied, so catch up first.
            let _ = self.barrier(context).await;
        }
        if !state.auth().is_enabled() {
            return Ok(None);
        }
        context.audit.user(&caller.user, Proof::Token);
        Ok(Some(caller))
    }

    async fn check(
        &self,
        context: &Context,
        check: impl FnOnce(&AuthState, Option<&Caller>) -> Result<(), Error>,
    ) -> Result<Passed, Error> {
        let caller = self.caller(context).await?;
        if let Some(caller) = &caller {
            trace::note_user(&caller.user);
        }
        check(&self.handle.state().auth(), caller.as_ref())?;
        Ok(Passed(caller))
    }

    /// Identifies the caller, runs the permission check `check`, and records the result in the audit log.
    async fn permit(
        &self,
        context: &Context,
        subject: Subject<'_>,
        check: impl FnOnce(&AuthState, Option<&Caller>) -> Result<(), Error>,
    ) -> Result<Passed, Error> {
        let passed = self.check(context, check).await;
        match &passed {
            Ok(_) => context.audit.passed(subject),
            Err(error) => context.audit.denied(subject, error),
        }
        passed
    }

    /// Call after a read. Fails if users, roles or permissions have changed since the check that returned `passed`.
    fn confirm(&self, context: &Context, passed: Passed) -> Result<(), Error> {
        match passed.0 {
            Some(caller) if caller.auth_revision != self.handle.state().auth().revision() => {
                context.audit.denied(Subject::Nothing, &Error::OldAuthRevision);
                Err(Error::OldAuthRevision)
            }
            _ => Ok(()),
        }
    }

    /// Refuses requests that do not identify a user, unless authentication is off. The user needs no permission.
    pub async fn require_user(&self, context: &Context) -> Result<(), Status> {
        let passed = self
            .permit(context, Subject::Nothing, AuthState::check_known)
            .await;
        passed.map(drop).map_err(|error| status_of(&error))
    }

    /// Refuses callers that are not administrators. `subject` is recorded in the audit log.
    ///
    /// This member may not have applied a newly granted role yet, so it catches up before it refuses. Without a leader
    /// it refuses at once, because many of these requests are for use during an outage. An API token needs a leader.
    pub async fn require_admin(&self, context: &Context, subject: Subject<'_>) -> Result<(), Status> {
        self.confirm_api_token(context).await?;
        if self.check(context, AuthState::check_admin).await.is_err() && self.handle.leader() != 0 {
            let _ = self.barrier(context).await;
        }
        self.require_admin_or(context, subject, |_, _| false).await
    }

    /// Like [`Self::require_admin`], but also permits a user for whose name `is_own` returns `true`.
    pub async fn require_admin_or(
        &self,
        context: &Context,
        subject: Subject<'_>,
        is_own: impl FnOnce(&AuthState, &str) -> bool,
    ) -> Result<(), Status> {
        let check = |auth: &AuthState, caller: Option<&Caller>| match caller {
            Some(caller) if is_own(auth, &caller.user) => Ok(()),
            caller => auth.check_admin(caller),
        };
        match self.check(context, check).await {
            Ok(_) => {
                context.audit.administers(subject);
                Ok(())
            }
            Err(error) => {
                context.audit.denied(subject, &error);
                Err(status_of(&error))
            }
        }
    }

    /// Refuses callers that are no administrators and have none of these roles. The audit log counts the request as a read.
    pub async fn require_any_role(&self, context: &Context, roles: &[&str]) -> Result<(), Status> {
        let check = |auth: &AuthState, caller: Option<&Caller>| match caller {
            Some(caller) if roles.iter().any(|role| auth.has_role(&caller.user, role)) => Ok(()),
            caller => auth.check_admin(caller),
        };
        let passed = self.permit(context, Subject::Nothing, check).await;
        passed.map(drop).map_err(|error| status_of(&error))
    }

    /// The user's name for log messages; `None` while authentication is off, or if the request has no credentials.
    ///
    /// # Errors
    /// `InvalidToken` if the request's token is unknown, has expired, or fails verification.
    pub async fn user(&self, context: &Context, subject: Subject<'_>) -> Result<Option<String>, Error> {
        let caller = self.caller(context).await;
        if let Err(error) = &caller {
            context.audit.denied(subject, error);
        }
        Ok(caller?.map(|caller| caller.user))
    }

    /// Checks a user's password. Returns the auth revision used for the check, or `None` if the password is wrong.
    ///
    /// # Errors
    /// Authentication is off, or this member is stopping.
    pub async fn check_password(
        &self,
        context: &Context,
        user: &str,
        password: String,
    ) -> Result<Option<u64>, Status> {
        context.audit.passed(Subject::User(user));
        let auth = self.handle.state().auth();
        let hash = match auth.password(user) {
            Ok(hash) => Some(hash),
            Err(Error::AuthenticationFailed) => None,
            Err(error) => return Err(refused(&error)),
        };
        if self.handle.passwords().verify(password, hash).await? {
            return Ok(Some(auth.revision()));
        }
        context
            .audit
            .denied(Subject::Nothing, &Error::AuthenticationFailed);
        Ok(None)
    }

    /// Refuses a request without credentials while authentication is on. kvorum's gRPC services and the APIs of the
    /// replaced systems call this first, so that the error tells the user to send a token. etcd's own error is only `user name is empty`.
    pub fn require_token(&self, context: &Context, subject: Subject<'_>) -> Result<(), Status> {
        let is_nobody = context.token.is_none() && context.certified.is_none();
        if !is_nobody || !self.handle.state().auth().is_enabled() {
            return Ok(());
        }
        let text = "kvorum: authentication is on; send a token as `Authorization: Bearer TOKEN` (get one from \
                    POST /v1/login, or etcdserverpb.Auth/Authenticate)";
        context.audit.denied(subject, &text);
        Err(Reason::TokenNeeded.refusal(Code::Unauthenticated, text))
    }
}

/// Methods that authorize and run reads.
impl MemberApi {
    /// Reads a range. The read is linearizable unless the context is `local`. If the context allows it, a long answer in key order
    /// comes in several parts, so that it can be sent while it is read.
    pub async fn read(&self, context: &Context, request: RangeRequest) -> Result<List, RequestError> {
        self.prepare_read(context, |_| request.validate()).await?;
        self.metrics.ranges.add_one();

        let passed = self.may_read(context, &request.range).await?;
        let list = if !context.in_parts || !list::can_come_in_parts(&request) {
            List::of(self.reads.whole(request, context.deadline).await?)
        } else if let Some(answered) = self.reads.whole_if_short(&request).await {
            List::of(answered?)
        } else {
            Box::pin(List::begin(self, context, passed.0.clone(), request)).await?
        };
        self.confirm(context, passed)
            .map_err(RequestError::refused_read)?;
        Ok(list)
    }

    /// Like [`MemberApi::read`], for a transaction that only reads. Its errors say that nothing was applied, because a transaction
    /// is a write to its client.
    pub async fn read_txn(&self, context: &Context, txn: TxnRequest) -> Result<Answer, RequestError> {
        let read = async {
            self.prepare_read(context, |limits| txn.validate(limits)).await?;
            self.metrics.txns.add_one();

            let passed = self.may_read_txn(context, &txn).await?;
            let answer = match context.in_parts {
                true => self.reads.txn_in_parts(txn, context.deadline).await?,
                false => self.reads.txn(txn, context.deadline).await?.into(),
            };
            self.confirm(context, passed)
                .map_err(RequestError::refused_read)?;
            Ok::<_, RequestError>(answer)
        };
        read.await
            .map_err(|error| error.with_outcome(Outcome::NotApplied))
    }

    /// Validates a read, and waits until this member's state is as new as the caller requires.
    pub async fn prepare_read(
        &self,
        context: &Context,
        validate: impl FnOnce(&CommandLimits) -> Result<(), Error>,
    ) -> Result<(), RequestError> {
        // The limit on keys is a part of the state.
        self.handle.require(Need::STATE, context.deadline).await?;
        if context.needs_voter && !context.local && self.handle.is_learner() {
            return Err(Cause::Learner.of_read());
        }
        validate(&self.handle.limits()).map_err(RequestError::refused_read)?;
        if !context.local {
            self.await_acknowledged_writes(context).await?;
        }
        Ok(())
    }

    async fn may_read_txn(&self, context: &Context, txn: &TxnRequest) -> Result<Passed, RequestError> {
        trace::note_txn(txn);
        // For a put, `check_txn` looks up the keys attached to the put's lease. This transaction has no puts, so a stub
        // is enough.
        let no_leases = |_| Ok::<_, Error>(Vec::new());
        let check = |auth: &AuthState, caller: Option<&Caller>| auth.check_txn(caller, txn, &no_leases);
        let permitted = self.permit(context, Subject::Txn(txn), check).await;
        permitted.map_err(RequestError::refused_read)
    }

    async fn may_read(&self, context: &Context, range: &KeyRange) -> Result<Passed, RequestError> {
        trace::note_key(&range.key);
        let check = |auth: &AuthState, caller: Option<&Caller>| auth.check(caller, range, Access::Read);
        let passed = self.permit(context, Subject::Range(range), check).await;
        passed.map_err(RequestError::refused_read)
    }

    /// Checks whether the caller may watch a range. The watch hub checks again whenever permissions change.
    ///
    /// # Errors
    /// The credentials are missing, invalid or outdated, or the user has no read permission for the range.
    pub async fn may_watch(&self, context: &Context, range: &KeyRange) -> Result<MayWatch, Error> {
        let mut range = range.clone();
        if range.key.is_empty() {
            // As in etcd, an empty key stands for the smallest possible key.
            range.key = Bytes::from_static(&[0]);
        }
        let check = |auth: &AuthState, caller: Option<&Caller>| auth.check(caller, &range, Access::Read);
        let checked = Arc::downgrade(&self.handle.state().auth());
        let Passed(caller) = self.permit(context, Subject::Range(&range), check).await?;
        Ok(MayWatch {
            caller: caller.or_else(|| caller_once_enabled(context)),
            api_token: context.api_token().copied(),
            checked,
        })
    }

    /// Grants [`MayWatch`] without a permission check if the start revision is negative. This is safe, because the
    /// watch hub refuses every such watch. As in etcd, the client then gets `Compacted`, not a permission error.
    pub fn refused_anyway(&self, request: &WatchRequest) -> Option<MayWatch> {
        (request.start_revision < 0).then(|| MayWatch {
            caller: None,
            api_token: None,
            checked: Arc::downgrade(&self.handle.state().auth()),
        })
    }
}

/// Methods that authorize access to leases.
impl MemberApi {
    /// The keys of a lease; `None` if there is no such lease. The caller needs read permission for each key.
    pub async fn lease_keys(
        &self,
        context: &Context,
        id: i64,
    ) -> Result<AtRevision<Option<Vec<Bytes>>>, Status> {
        let caller = self.named_caller(context, Subject::Lease(id)).await?;
        let seen = self.reads.lease_keys(id).await?;
        let keys = || Ok(seen.answer.clone().unwrap_or_default());
        self.check_keys(context, Subject::Lease(id), caller, Access::Read, keys)?;
        context.audit.passed(Subject::Lease(id));
        Ok(seen)
    }

    /// Whether a lease has other keys than `key`; `None` if there is no such lease. This names no key, and checks no permission.
    pub async fn lease_has_other_keys(&self, id: i64, key: &[u8]) -> Result<Option<bool>, Status> {
        let keys = self.reads.lease_keys(id).await?.answer;
        Ok(keys.map(|keys| keys.iter().any(|other| *other != key)))
    }

    /// All leases. The caller needs read permission for the keys of all leases.
    pub async fn leases(&self, context: &Context) -> Result<AtRevision<Vec<LeaseRecord>>, Status> {
        let caller = self.named_caller(context, Subject::Nothing).await?;
        let leases = self.reads.leases().await?;
        let auth = self.handle.state().auth();
        if let Some(user) = &caller
            && auth.check_admin(Some(user)).is_err()
        {
            let keys = self.reads.keys_deciding_list(&leases.answer, user).await?;
            self.check_keys(context, Subject::Nothing, caller, Access::Read, || Ok(keys))?;
        }
        context.audit.passed(Subject::Nothing);
        Ok(leases)
    }

    /// Checks whether the caller may renew a lease. The caller needs write permission for each key of the lease.
    pub async fn may_renew(&self, context: &Context, id: i64) -> Result<(), Status> {
        self.confirm_api_token(context).await?;
        let subject = Subject::Lease(id);
        let caller = self.named_caller(context, subject).await?;
        let auth = self.handle.state().auth();
        if let Some(user) = &caller
            && auth.check_admin(Some(user)).is_err()
        {
            let keys = self.reads.keys_deciding_renewal(id, user).await?;
            self.check_keys(context, subject, caller, Access::Write, || Ok(keys))?;
        }
        context.audit.passed(subject);
        Ok(())
    }

    async fn named_caller(&self, context: &Context, subject: Subject<'_>) -> Result<Option<Caller>, Status> {
        let passed = self.check(context, AuthState::check_known).await;
        passed.map(|Passed(caller)| caller).map_err(|error| {
            context.audit.denied(subject, &error);
            status_of(&error)
        })
    }

    fn check_keys(
        &self,
        context: &Context,
        subject: Subject<'_>,
        caller: Option<Caller>,
        access: Access,
        keys: impl FnOnce() -> Result<Vec<Bytes>, Error>,
    ) -> Result<(), Status> {
        let auth = self.handle.state().auth();
        if auth.check_admin(caller.as_ref()).is_ok() {
            // As in etcd, permit an administrator even if users or roles have changed since the caller was identified.
            return Ok(());
        }
        let checked = auth.check_keys(caller.as_ref(), access, keys);
        if let Err(error) = checked {
            context.audit.denied(subject, &error);
            return Err(status_of(&error));
        }
        let confirmed = self.confirm(context, Passed(caller));
        confirmed.map_err(|error| status_of(&error))
    }
}

/// Methods that authorize writes.
impl MemberApi {
    /// Checks whether a command may be proposed, and returns the caller to store with the command. Permissions on a
    /// lease's keys are checked only at apply time.
    ///
    /// This member may not have applied a newly granted permission yet, or the end of authentication. Before denying
    /// permission, it therefore waits for a read barrier and checks again.
    ///
    /// # Errors
    /// Only while authentication is on: the command is invalid, the user lacks a permission, or the credentials are
    /// missing, invalid or outdated.
    pub(crate) async fn permit_command(
        &self,
        context: &Context,
        command: &Command,
        limits: &CommandLimits,
    ) -> Result<Option<Caller>, Error> {
        if !self.handle.state().auth().is_enabled() {
            return Ok(caller_while_off(command));
        }
        command.validate(limits)?;
        let check = |auth: &AuthState, caller: Option<&Caller>| {
            if !matches!(command, Command::Auth(AuthCommand::Authenticate { .. })) {
                auth.check_known(caller)?;
            }
            auth.check_command(caller, command, |id| {
                if !caller.is_some_and(|caller| auth.has_keyless_permission(&caller.user)) {
                    return Ok::<_, Error>(Vec::new());
                }
                // The applier would honour that permission, so the keys of the lease are checked here.
                let keys = self
                    .handle
                    .state()
                    .lease_keys(id)
                    .map_err(|_| Error::PermissionDenied)?;
                Ok(keys.answer.unwrap_or_default())
            })
        };
        match self.check(context, check).await {
            Err(
                Error::PermissionDenied | Error::UserEmpty | Error::UserNotFound | Error::OldAuthRevision,
            ) if self.barrier(context).await.is_ok() => self.check(context, check).await,
            permitted => permitted,
        }
        .map(|Passed(caller)| caller)
    }
}

/// The user of a watch that begins while authentication is off, for when it is enabled. That user may not exist yet.
fn caller_once_enabled(context: &Context) -> Option<Caller> {
    let user = context.certified.as_deref().filter(|_| context.token.is_none())?;
    Some(Caller {
        user: user.to_owned(),
        auth_revision: u64::MAX,
    })
}

/// The caller to attach to a client's command while authentication is off.
///
/// Authentication may be enabled before the command is applied. A command without a caller could then pass as an
/// internal command, which is always permitted. To prevent this, command types that the cluster also proposes
/// internally get an anonymous caller, who has no permissions.
fn caller_while_off(command: &Command) -> Option<Caller> {
    let is_of_clients = matches!(
        command,
        Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::Register
            | Command::Auth(_)
    );
    (!is_of_clients).then(Caller::default)
}
