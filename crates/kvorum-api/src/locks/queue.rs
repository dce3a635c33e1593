//! One caller's access to the queue of a lock: its reads, writes and watches, and what ends its wait.
//!
//! A request may wait for longer than its token lives, so its steps use an [`Admission`] instead of the token.

use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{Command, Error, KeyRange, RangeRequest, RangeResponse, Revision};
use kvorum_proto::EtcdError;
use tonic::{Code, Status};

use super::{LockName, Obstacle};
use crate::context::Context;
use crate::errors::{Cause, RequestError};
use crate::grpc::patience::Patience;
use crate::grpc::streamed::leaderless;
use crate::member::MemberApi;
use crate::member::access::admission::Admission;
use crate::member::access::answers::Answer;
use crate::member::access::changes::Changes;
use crate::member::access::mirror::Subscription;
use crate::member::access::reads::Answered;
use crate::replica::need::Need;

/// Maximum number of attempts of a step. An attempt fails if users or roles change while it runs.
const STEP_ATTEMPTS_MAX: usize = 10;
/// The errors after which a waiting request repeats a read.
const TEMPORARY: [EtcdError; 4] = [
    EtcdError::TimedOut,
    EtcdError::NoLeader,
    EtcdError::TooManyRequests,
    EtcdError::OldAuthRevision,
];
/// Pause before a waiting request repeats a read.
const READ_PAUSE: Duration = Duration::from_millis(100);

/// How new the state must be that a read sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// At least this revision. If this member has applied it, no other member is asked.
    Since(Revision),
    /// The read is linearizable.
    Current,
    /// The same, but the read is repeated through an outage or an overload. [`Queue::within`] limits that.
    CurrentPatiently,
}

/// What ends a wait, whatever happens in the queue.
#[derive(Clone, Copy)]
struct Limits {
    patience: Patience,
    require_leader: bool,
}

impl Limits {
    async fn around<T>(self, api: &MemberApi, wait: impl Future<Output = T>) -> Result<T, Obstacle> {
        let ended = tokio::select! {
            biased;
            result = self.patience.wait_for(api, wait) => result,
            refusal = api.handle.end_of_changes(self.require_leader) => Err(refusal),
            () = leaderless(api), if self.require_leader => Err(Cause::NoLeader.of_read().into()),
        };
        ended.map_err(Obstacle::Interrupted)
    }
}

/// The queue of a lock or an election, as one caller may see it.
#[derive(Clone)]
pub struct Queue {
    pub(super) api: MemberApi,
    pub(super) name: LockName,
    pub(super) admission: Admission,
    limits: Limits,
}

impl Queue {
    /// Authenticates the caller, who must have the permission to read the whole queue. `patience` covers all later steps.
    pub async fn enter(
        api: &MemberApi,
        context: &Context,
        patience: Patience,
        name: LockName,
    ) -> Result<Queue, Obstacle> {
        let context = Context {
            deadline: api.handle.deadline(None),
            // A session's number stands for one write, and this request may make several.
            session: None,
            ..context.clone()
        };
        let limits = Limits {
            patience,
            require_leader: context.require_leader,
        };
        let admit = Box::pin(async {
            api.handle.require(Need::STATE, context.deadline).await?;
            api.admit(&context, name.keys().clone()).await
        });
        Ok(Queue {
            admission: limits.around(api, admit).await??,
            api: api.clone(),
            name,
            limits,
        })
    }

    /// Awaits `wait`. Fails if the caller's deadline passes or its user loses its access, if this member stops, or if its site is
    /// fenced. If the caller requires a leader, also fails after some time without one.
    pub async fn within<T>(&self, wait: impl Future<Output = Result<T, Obstacle>>) -> Result<T, Obstacle> {
        let result = tokio::select! {
            result = self.limits.around(&self.api, wait) => result?,
            refusal = self.admission.revoked(&self.api) => return Err(refusal.into()),
        };
        // This member may have applied a change of the user during the last read barrier. Such a change also ends the
        // call's watch, whose error says less.
        match &result {
            Ok(_) => self.check_access()?,
            Err(Obstacle::Step(status)) if status.code() == Code::PermissionDenied => self.check_access()?,
            Err(_) => {}
        }
        result
    }

    /// Fails if the caller's user has lost its access.
    pub fn check_access(&self) -> Result<(), Status> {
        self.admission.check(&self.api)
    }

    /// Watches a part of the queue from `start_revision` on.
    pub async fn watch(&self, range: KeyRange, start_revision: Revision) -> Result<Changes, Status> {
        let watched = &range;
        let check = |context: Context| async move {
            let passed = self.api.may_watch(&context, watched).await;
            passed.map_err(RequestError::refused_read)
        };
        let passed = self.step(check).await?;
        Ok(Changes::open(&self.api, passed, range, start_revision).await)
    }

    pub(super) fn subscribe(&self, key: Option<&Bytes>) -> Result<Subscription, Status> {
        self.api.subscribe(&self.admission, self.name.keys(), key)
    }

    pub(super) async fn read(
        &self,
        request: RangeRequest,
        freshness: Freshness,
    ) -> Result<Answered<RangeResponse>, Status> {
        let applied = self.api.handle.state().facts().revision;
        // A member with a full disk leaves a write to the leader, and may not have applied it.
        let local = matches!(freshness, Freshness::Since(revision) if revision <= applied);
        let request = &request;
        // The box keeps the futures of waiting requests small.
        let read = |context| {
            Box::pin(async move {
                self.api
                    .read(&Context { local, ..context }, request.clone())
                    .await
            })
        };
        loop {
            let status = match self.step(read).await {
                Ok(list) => return Ok(list.into_first()),
                Err(error) => Status::from(error),
            };
            let is_temporary = TEMPORARY.iter().any(|error| error.is_in(status.message()));
            if freshness != Freshness::CurrentPatiently || !is_temporary {
                return Err(status);
            }
            tokio::time::sleep(READ_PAUSE).await;
        }
    }

    /// An error without an outcome has come before the write.
    pub(super) async fn write(&self, command: &Command) -> Result<Answer, RequestError> {
        let write = |context| Box::pin(async move { self.api.write(&context, command.clone()).await });
        self.step(write).await
    }

    /// Runs one step of a request. Any change of users or roles refuses the steps that are in progress, so it is repeated then.
    async fn step<T, F>(&self, attempt: impl Fn(Context) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let is_outdated = |error: &RequestError| error.refusal() == Some(&Error::OldAuthRevision);
        let mut attempts = 0;
        loop {
            attempts += 1;
            match attempt(self.admission.next_step(&self.api)?).await {
                Err(error) if attempts < STEP_ATTEMPTS_MAX && is_outdated(&error) => {}
                result => return result,
            }
        }
    }
}
