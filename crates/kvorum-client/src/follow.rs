//! A cluster that follows a running etcd.

use crate::proto::v1::{FollowRequest, FollowResponse};
use crate::{Client, Error};

impl Client {
    /// The phase, lag and last proof of a follower, as the answering member knows them.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn follow_status(&self) -> Result<FollowResponse, Error> {
        self.read("/kvorum.v1.Follow/Status", FollowRequest {}).await
    }

    /// Begins the promotion of a follower. [`Client::follow_status`] tells how it ends.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the cluster does not follow, or is behind. The call may be repeated.
    pub async fn follow_promote(&self) -> Result<FollowResponse, Error> {
        self.admin("/kvorum.v1.Follow/Promote", FollowRequest {}).await
    }
}
