//! A request that has been received, and its ways to the store.

use bytes::Bytes;
use http::request::Parts;
use kvorum_api::context::Context;
use kvorum_api::grpc::routes::Services;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::Answered;
use kvorum_api::methods::rpc::Rpc;
use kvorum_api::rpc;
use kvorum_model::{Command, RangeRequest, RangeResponse, Reply, Revision};
use prost_reflect::prost::Message;
use tonic::Status;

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
}

/// A write that the state machine has accepted.
pub(super) struct Written {
    pub(super) revision: Revision,
    pub(super) reply: Reply,
}

impl Call<'_> {
    /// Proposes a command, which the metrics count as a call of `method`.
    pub(super) async fn write(&self, method: Rpc, command: Command) -> Result<Written, Status> {
        let Call { api, context, .. } = self;
        let write = async { Ok(api.write(context, command).await?) };
        let answer = api.counted(method, write).await?.into_inner();
        Ok(Written {
            revision: answer.revision,
            reply: answer.reply,
        })
    }

    /// Refuses a command that [`Call::write`] would refuse now. Only a refusal counts as a call of `method`.
    pub(super) async fn check_write(&self, method: Rpc, command: &Command) -> Result<(), Status> {
        match self.api.check_write(&self.context, command).await {
            Ok(()) => Ok(()),
            Err(error) => self.api.metrics.begin_call(method).end(Err(error.into())),
        }
    }

    pub(super) fn caller(&self) -> Caller {
        Caller::of(&self.head.headers, &self.head.extensions)
    }

    /// Calls a gRPC method of this member.
    pub(super) async fn grpc<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<A, Status> {
        self.caller().unary(self.services, path, request).await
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
