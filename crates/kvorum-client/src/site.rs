//! Sites: clusters with the same store, of which one takes the writes.

use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::{READS_COMPRESSED, STANDBY_LEVEL};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};

use crate::call::Call;
use crate::endpoint::Unreachable;
use crate::proto::v1::replication_client::ReplicationClient;
use crate::proto::v1::{SiteBytes, SiteChangeRequest, SitePiece, SiteStatus, SiteStatusRequest};
use crate::snapshot::failed;
use crate::transfer::Transfer;
use crate::{Client, Error};

impl Client {
    /// The role of this cluster among its sites, and the lag of a standby, as the answering member knows them.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn site_status(&self) -> Result<SiteStatus, Error> {
        let send = || self.read("/kvorum.v1.Site/Status", SiteStatusRequest {});
        self.at_a_kvorum(send).await
    }

    /// Forces a switch, or repairs what one has left. [`Client::follow_promote`] begins a planned switch.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the action does not fit the state of the sites. The call may be repeated.
    pub async fn change_site(&self, request: SiteChangeRequest) -> Result<SiteStatus, Error> {
        self.change_site_with(request, false).await
    }

    /// [`Client::change_site`] with the option `--ignore-rejection` of `kvorum promote`.
    #[doc(hidden)]
    pub async fn change_site_with(
        &self,
        request: SiteChangeRequest,
        ignores_rejection: bool,
    ) -> Result<SiteStatus, Error> {
        let flag = ignores_rejection.then_some("kvorum-ignore-rejection");
        let call = Call::new("/kvorum.v1.Site/Change", request).flag(flag);
        let send = || self.admin_call(&call);
        self.at_a_kvorum(send).await
    }

    /// `Replication/Call`, for kvorum's own members.
    #[doc(hidden)]
    pub async fn call_site(&self, bytes: Bytes) -> Result<Bytes, Error> {
        let answer: SiteBytes = self
            .read("/kvorum.v1.Replication/Call", SiteBytes { bytes })
            .await?;
        Ok(answer.bytes)
    }

    /// `Replication/Pull` for a wish, or else `Replication/Snapshot`, for kvorum's own members. It is not repeated.
    #[doc(hidden)]
    pub async fn pull_site(&self, wish: Option<Bytes>, feature_level: u32) -> Result<Pieces, Error> {
        let (_, endpoint) = self.inner.endpoints.preferred();
        let channel = endpoint.channel(self.attempt_timeout()).await;
        let channel = channel.map_err(Unreachable::into_error)?;
        let is_pull = wish.is_some();
        let mut request = Request::new(SiteBytes {
            bytes: wish.unwrap_or_default(),
        });
        let metadata = request.metadata_mut();
        metadata.insert(STANDBY_LEVEL, feature_level.into());
        metadata.insert(READS_COMPRESSED, MetadataValue::from_static("true"));
        let signed = self.sign(&channel, self.attempt_timeout(), &mut request).await;
        signed.map_err(|status| failed(&status))?;
        let transfer = Transfer::begin();
        let mut client = ReplicationClient::new(transfer.meter(channel));
        let open = async {
            match is_pull {
                true => client.pull(request).await,
                false => client.snapshot(request).await,
            }
        };
        let answer = timeout(self.timeout, open)
            .await
            .map_err(|_| silence(self.timeout))?;
        Ok(Pieces {
            stream: answer.map_err(|status| failed(&status))?.into_inner(),
            transfer,
            patience: self.timeout,
        })
    }
}

/// The answer of [`Client::pull_site`]. It may take any time, as long as it makes progress.
#[doc(hidden)]
#[derive(Debug)]
pub struct Pieces {
    stream: Streaming<SitePiece>,
    transfer: Transfer,
    patience: Duration,
}

impl Pieces {
    /// `None` after the last piece.
    pub async fn next(&mut self) -> Result<Option<SitePiece>, Error> {
        let message = self
            .transfer
            .wait_for(self.stream.message(), self.patience, None)
            .await;
        let piece = message.ok_or_else(|| silence(self.patience))?;
        piece.map_err(|status| failed(&status))
    }
}

fn silence(patience: Duration) -> Error {
    Error::Unavailable {
        message: format!("no answer within {patience:?}"),
    }
}
