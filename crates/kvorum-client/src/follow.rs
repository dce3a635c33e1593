//! A standby of a running etcd, or of another site.

use crate::call::Call;
use crate::proto::v1::{FollowRequest, FollowResponse};
use crate::{Client, Error};

impl Client {
    /// The phase, lag and last proof of a standby, as the answering member knows them.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn follow_status(&self) -> Result<FollowResponse, Error> {
        self.read("/kvorum.v1.Follow/Status", FollowRequest {}).await
    }

    /// Lets a standby compare HashKV with etcd, and check what else a promotion needs. The preferred server must be the leader. etcd
    /// applies no write while it hashes, and the call takes at least as long.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the hashes differ, or a promotion would be refused.
    pub async fn standby_check(&self) -> Result<FollowResponse, Error> {
        let call = Call::new("/kvorum.v1.Follow/Status", FollowRequest {}).flag(Some("kvorum-check"));
        self.admin_call(&call).await.map_err(Self::read_error)
    }

    /// Begins the promotion of a standby. [`Client::follow_status`] tells how it ends.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the cluster is no standby, or is behind. The call may be repeated.
    pub async fn follow_promote(&self) -> Result<FollowResponse, Error> {
        self.admin("/kvorum.v1.Follow/Promote", FollowRequest {}).await
    }
}
