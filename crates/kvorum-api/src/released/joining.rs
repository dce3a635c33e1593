//! The former path of [`crate::admin::joining`].

use std::pin::Pin;
use std::sync::Arc;

use kvorum_proto::kvorum::v1::{JoinRequest, JoinResponse};
use tonic::Status;

pub use crate::admin::joining::*;
use crate::context::Context;

/// The future of the answer to a forwarded join request.
pub type Forwarding = Pin<Box<dyn Future<Output = Result<JoinResponse, Status>> + Send>>;

/// Forwards a join request to the leader. The first argument is the ID of the leader.
pub type ForwardJoin = Arc<dyn Fn(u64, JoinRequest) -> Forwarding + Send + Sync>;

/// The [`ForwardJoin`] of a member without peers. There is no member to forward to, so it returns `no leader`.
pub fn no_peers() -> ForwardJoin {
    Arc::new(|_, _| Box::pin(async { Err(Status::unavailable("etcdserver: no leader")) }))
}

/// See [`crate::admin::joining::join`].
#[deprecated = "use `admin::joining::join`"]
pub async fn join(
    core: &crate::Core,
    context: &Context,
    request: JoinRequest,
) -> Result<JoinResponse, Status> {
    crate::admin::joining::join(&core.into(), context, request).await
}

/// See [`crate::admin::joining::join_with_token`].
#[deprecated = "use `admin::joining::join_with_token`"]
pub async fn join_with_token(
    core: &crate::Core,
    context: &Context,
    request: JoinRequest,
) -> Result<JoinResponse, Status> {
    crate::admin::joining::join_with_token(&core.into(), context, request).await
}
