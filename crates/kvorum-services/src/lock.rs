//! etcd's Lock service, built on [`crate::concurrency`].
//!
//! For compatibility, errors have the same texts and gRPC codes as in etcd, which uses `Unknown` for most of them.

use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use crate::EtcdKv;
use crate::concurrency::{Caller, step_failed};

/// The gRPC service `v3lockpb.Lock`.
#[derive(Clone, Debug)]
pub struct LockService(MemberApi);

impl LockService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        LockService(api)
    }

    async fn acquire(&self, request: Request<LockRequest>) -> Result<LockResponse, Status> {
        let caller = Caller::of(&self.0, &request)?;
        let LockRequest { name, lease } = request.into_inner();
        let (acquired, _) = caller.acquire("mutex", &name, lease, None).await?;
        Ok(LockResponse {
            header: Some(self.0.header(acquired.revision)),
            key: acquired.place.key,
        })
    }

    async fn release(&self, request: Request<UnlockRequest>) -> Result<UnlockResponse, Status> {
        let (metadata, extensions, UnlockRequest { key }) = request.into_parts();
        let delete = pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        };
        let request = Request::from_parts(metadata, extensions, delete);
        let kv = EtcdKv::of(self.0.clone());
        let deleted = kv.whole_deletion(request).await.map_err(step_failed)?;
        Ok(UnlockResponse {
            header: deleted.header,
        })
    }
}

// The gRPC methods.
impl LockService {
    pub(crate) async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        self.0.counted(rpc!("Lock/Lock"), self.acquire(request)).await
    }

    pub(crate) async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        self.0.counted(rpc!("Lock/Unlock"), self.release(request)).await
    }
}
