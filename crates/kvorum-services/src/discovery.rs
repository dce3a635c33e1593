//! The service `kvorum.v1.Discovery` on a member that serves clients: the size of a cluster that looks after itself.

use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{FoundRequest, FoundResponse, ResizeRequest, ResizeResponse};
use kvorum_replica::discovery::{Size, Wanted};
use tonic::{Request, Status};

pub(crate) fn service(api: MemberApi) -> Service<MemberApi> {
    Service::new("kvorum.v1.Discovery", api)
        .unary("Found", |api, _: Request<FoundRequest>| {
            Box::pin(api.counted(rpc!("Discovery/Found"), async { Ok(found(api)) }))
        })
        .unary("Resize", |api, request| {
            Box::pin(api.counted(rpc!("Discovery/Resize"), resize(api, request)))
        })
}

/// The cluster exists once its UUID is committed. A copy of a data directory from before that would become another cluster.
fn found(api: &MemberApi) -> FoundResponse {
    let (_, cluster) = api.membership();
    let waits_for = match cluster.uuid {
        0 => "this member is waiting for a leader to commit the first entries of the cluster",
        _ => "",
    };
    FoundResponse {
        waits_for: waits_for.to_owned(),
    }
}

async fn resize(api: &MemberApi, request: Request<ResizeRequest>) -> Result<ResizeResponse, Status> {
    let context = Context::of(&request, &api.handle)?;
    let size = request.get_ref().size as usize;
    let wanted = check(api, &context, size).await;
    let wanted = wanted.map_err(|status| Outcome::NotApplied.mark(status))?;
    let (_, cluster) = api.membership();
    if size != 0 && Size::of(&cluster).map(Size::get) != Some(size) {
        api.write(&context, Size::set(&cluster, size)).await?;
        tracing::info!(size, "set the size of the cluster");
    }
    let (configuration, cluster) = api.membership();
    let leaving = wanted.leaving(&cluster).into_iter();
    let mut leaving: Vec<String> = leaving.map(|known| known.name.clone()).collect();
    // A removed member has no record, but its vote counts until the joint configuration is left.
    let outgoing = configuration
        .outgoing
        .iter()
        .filter(|id| cluster.removed.contains(id));
    leaving.extend(outgoing.map(|id| format!("{id:016x}")));
    Ok(ResizeResponse {
        size: wanted.now(&cluster).len() as u32,
        leaving,
        awaited: wanted.awaited(&cluster, &configuration),
    })
}

async fn check<'a>(api: &'a MemberApi, context: &Context, size: usize) -> Result<&'a Wanted, Status> {
    api.require_token(context, Subject::Nothing)?;
    api.require_admin(context, Subject::Nothing).await?;
    let wanted = api.wanted.as_deref().ok_or_else(|| {
        Status::failed_precondition(
            "kvorum: this member was not started with --discover; change its cluster with `kvorum member add` and `remove`",
        )
    })?;
    let known = wanted.names().len();
    if size > known {
        return Err(Status::invalid_argument(format!(
            "kvorum: the size can be at most {known}, the number of members that --discover names"
        )));
    }
    api.barrier(context).await?;
    Ok(wanted)
}
