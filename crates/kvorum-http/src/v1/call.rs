//! A request that has been received, and its ways to the store.

use bytes::Bytes;
use http::request::Parts;
use kvorum_api::context::{Context, Idempotency};
use kvorum_api::errors::RequestError;
use kvorum_api::grpc::routes::Services;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::answers::Answer;
use kvorum_api::member::access::reads::Answered;
use kvorum_api::member::keyed::Keyed;
use kvorum_api::methods::rpc::Rpc;
use kvorum_api::rpc;
use kvorum_model::{Command, Error, RangeRequest, RangeResponse, Reply, Revision};
use kvorum_proto::Outcome;
use prost_reflect::prost::Message;
use tonic::Status;

use super::Failure;
use super::idempotency::Attempt;
use super::query::Query;
use crate::calls::Caller;

pub(super) struct Call<'a> {
    pub(super) api: &'a MemberApi,
    pub(super) services: &'a Services,
    pub(super) head: &'a Parts,
    pub(super) context: Context,
    pub(super) query: Query,
    /// The decoded rest of the path. It is empty if the route has none.
    pub(super) name: Bytes,
    /// Set if the request has an idempotency key.
    pub(super) attempt: Option<Attempt>,
}

/// A write that the state machine has accepted.
pub(super) struct Written {
    pub(super) revision: Revision,
    pub(super) reply: Reply,
}

impl From<Answer> for Written {
    fn from(Answer { revision, reply, .. }: Answer) -> Written {
        Written { revision, reply }
    }
}

impl Call<'_> {
    /// A key or a name is in the path, or in a parameter, which proxies do not rewrite.
    pub(super) fn path_or_parameter(&self, parameter: &str) -> Result<Bytes, Failure> {
        match self.query.bytes(parameter) {
            Some(_) if !self.name.is_empty() => Err(Failure::invalid(format!(
                "both the path and the parameter `{parameter}` give a {parameter}; remove one"
            ))),
            Some(value) => Ok(value),
            None => Ok(self.name.clone()),
        }
    }

    /// Proposes a command, which the metrics count as a call of `method`.
    pub(super) async fn write(&self, method: Rpc, command: Command) -> Result<Written, Status> {
        let write = async { Ok(self.propose(&self.context, command).await?) };
        Ok(self.api.counted(method, write).await?.into_inner().into())
    }

    /// Proposes the request's write, under its idempotency key if it has one.
    pub(super) async fn propose(&self, context: &Context, command: Command) -> Result<Answer, RequestError> {
        match &self.attempt {
            None => self.api.write(context, command).await,
            // Boxed, so that the future of other writes stays small.
            Some(attempt) => Box::pin(self.write_once(context, attempt, attempt.keyed, command)).await,
        }
    }

    /// Like [`Call::write`] for a keyed command whose lease this member provides. Returns `None` if that lease does not exist, which
    /// leaves the key unused.
    pub(super) async fn try_write(
        &self,
        attempt: &Attempt,
        method: Rpc,
        command: Command,
    ) -> Result<Option<Written>, Status> {
        let keyed = Keyed {
            keeps_refusal: false,
            ..attempt.keyed
        };
        let write = async {
            match self.write_once(&self.context, attempt, keyed, command).await {
                Err(error) if error.refusal() == Some(&Error::LeaseNotFound) => Ok(None),
                written => Ok(Some(written?.into())),
            }
        };
        Ok(self.api.counted(method, write).await?.into_inner())
    }

    async fn write_once(
        &self,
        context: &Context,
        attempt: &Attempt,
        keyed: Keyed,
        command: Command,
    ) -> Result<Answer, RequestError> {
        let written = self.api.write_once(context, keyed, command).await;
        if !written
            .as_ref()
            .is_err_and(|error| error.outcome != Some(Outcome::NotApplied))
        {
            attempt.note_recorded();
        }
        written
    }

    /// The same request, for the steps that prepare its write, and may be repeated.
    pub(super) fn without_idempotency_key(&self) -> Self {
        Call {
            context: Context {
                idempotency: Idempotency::Off,
                ..self.context.clone()
            },
            query: self.query.clone(),
            name: self.name.clone(),
            attempt: None,
            ..*self
        }
    }

    /// Refuses a command that [`Call::write`] would refuse now. Only a refusal counts as a call of `method`.
    pub(super) async fn check_write(&self, method: Rpc, command: &Command) -> Result<(), Status> {
        match self.api.check_write(&self.context, command).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.api.metrics.begin_call(method).fail(error.into())),
        }
    }

    /// Calls a gRPC method of this member.
    pub(super) async fn grpc<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<A, Status> {
        let caller = Caller::of(&self.head.headers, &self.head.extensions);
        caller.unary(self.services, path, request).await
    }
}

/// Reads a few keys.
pub(super) async fn read(
    api: &MemberApi,
    context: &Context,
    request: RangeRequest,
) -> Result<Answered<RangeResponse>, Status> {
    let read = async { Ok(api.read(context, request).await?.into_first()) };
    Ok(api.counted(rpc!("KV/Range"), read).await?.into_inner())
}
