//! etcd's Lock service, built on [`crate::concurrency`].
//!
//! For compatibility, errors have the same texts and gRPC codes as in etcd, which uses `Unknown` for most of them.

use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use crate::concurrency::{Caller, Queues, step_failed};

/// The gRPC service `v3lockpb.Lock`.
#[derive(Clone, Debug)]
pub struct LockService(Queues);

impl LockService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        LockService(Queues::new(api))
    }

    async fn acquire(&self, request: Request<LockRequest>) -> Result<LockResponse, Status> {
        let caller = Caller::of(&request);
        let LockRequest { name, lease } = request.into_inner();
        let mut entry = self.0.join(&caller, &name, lease, None).await?;
        let header = entry.acquire("mutex: session is expired").await?;
        Ok(LockResponse {
            header: Some(header),
            key: entry.key.clone(),
        })
    }

    async fn release(&self, request: Request<UnlockRequest>) -> Result<UnlockResponse, Status> {
        let (metadata, extensions, UnlockRequest { key }) = request.into_parts();
        let delete = pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        };
        let request = Request::from_parts(metadata, extensions, delete);
        let deleted = self.0.delete(request).await.map_err(step_failed)?;
        Ok(UnlockResponse {
            header: deleted.header,
        })
    }
}

// The gRPC methods.
impl LockService {
    pub(crate) async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.0.api.counted(rpc!("Lock/Lock"), self.acquire(request)).await
    }

    pub(crate) async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        self.0
            .api
            .counted(rpc!("Lock/Unlock"), self.release(request))
            .await
    }
}
