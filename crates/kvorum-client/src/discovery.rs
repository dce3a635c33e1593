//! A cluster whose members were started with `--discover`.

use crate::proto::v1::{FoundRequest, FoundResponse, ResizeRequest, ResizeResponse};
use crate::{Client, Error};

impl Client {
    /// Permits the founding of the cluster for a few seconds. Repeat it until the member waits for nothing.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn cluster_found(&self) -> Result<FoundResponse, Error> {
        self.read("/kvorum.v1.Discovery/Found", FoundRequest { force: false })
            .await
    }

    /// Like [`Client::cluster_found`], but also against evidence of an earlier cluster, such as a backup or data that was set aside.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn cluster_found_by_force(&self) -> Result<FoundResponse, Error> {
        let request = FoundRequest { force: true };
        self.read("/kvorum.v1.Discovery/Found", request).await
    }

    /// Sets the size of the cluster, unless `size` is 0. The answer names the members that have yet to leave or join.
    ///
    /// # Errors
    /// See [`Error`]. The call may be repeated.
    pub async fn cluster_resize(&self, size: u32) -> Result<ResizeResponse, Error> {
        self.admin("/kvorum.v1.Discovery/Resize", ResizeRequest { size })
            .await
    }
}
