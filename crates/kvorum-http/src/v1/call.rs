//! A request that has been received, and its ways to the store.

use bytes::Bytes;
use http::request::Parts;
use kvorum_api::context::Context;
use kvorum_api::core::Core;
use kvorum_api::core::access::reads::Answered;
use kvorum_api::grpc::routes::Services;
use kvorum_api::methods::rpc::Rpc;
use kvorum_api::rpc;
use kvorum_model::{Command, RangeRequest, RangeResponse, Reply, Revision};
use kvorum_node::Readiness;
use kvorum_proto::{refused, status_of};
use prost_reflect::prost::Message;
use tonic::Status;

use super::query::Query;
use crate::calls::Caller;

pub(super) struct Call<'a> {
    pub(super) core: &'a Core,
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
        let Call { core, context, .. } = self;
        let write = async {
            await_state(core, context).await?;
            if core.handle.state().is_following() {
                core.handle.refuse_as_standby(context.deadline).await?;
            }
            let applied = core.write_and_answer(context, command, false).await?.applied;
            Ok(Written {
                revision: applied.revision,
                reply: applied.result.map_err(|error| refused(&error))?,
            })
        };
        Ok(core.counted(method, write).await?.into_inner())
    }

    pub(super) fn caller(&self) -> Result<Caller, Status> {
        Caller::of(&self.head.headers, &self.head.extensions)
    }

    /// Calls a gRPC method of this member.
    pub(super) async fn grpc<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<A, Status> {
        self.caller()?.unary(self.services, path, request).await
    }
}

/// Reads a few keys.
pub(super) async fn read(
    core: &Core,
    context: &Context,
    request: RangeRequest,
) -> Result<Answered<RangeResponse>, Status> {
    let read = async {
        prepare_read(core, context, &request).await?;
        core.range(context, request).await
    };
    Ok(core.counted(rpc!("KV/Range"), read).await?.into_inner())
}

/// Validates a read, and waits until this member has all acknowledged writes, unless the caller accepts stale data.
pub(super) async fn prepare_read(
    core: &Core,
    context: &Context,
    request: &RangeRequest,
) -> Result<(), Status> {
    request
        .validate(&core.handle.limits())
        .map_err(|error| status_of(&error))?;
    await_state(core, context).await?;
    if !context.local {
        core.barrier(context).await?;
        core.source_barrier(context).await?;
    }
    core.metrics.ranges.add_one();
    Ok(())
}

/// The context for a later step of a long request.
pub(super) fn with_new_deadline(core: &Core, context: &Context) -> Context {
    Context {
        deadline: core.handle.deadline(None),
        ..context.clone()
    }
}

/// Waits until a member that has restarted has its earlier state again.
pub(super) async fn await_state(core: &Core, context: &Context) -> Result<(), Status> {
    if core.handle.is_ready_for(Readiness::LocalOnly) {
        return Ok(());
    }
    core.handle
        .ready_for(Readiness::LocalOnly, context.deadline)
        .await
}
