//! Members ask each other for their parts of `top` and `doctor`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_api::activity::AskPeer;
use kvorum_proto::kvorum::v1::peer_inspect_client::PeerInspectClient;
use kvorum_proto::kvorum::v1::{PeerReportRequest, PeerReportResponse};
use tonic::Status;
use tonic::transport::Channel;

use crate::peers::PeerNet;
use crate::peers::handshake::encode;

/// An open console asks every few seconds, so connections stay open. They are apart from those of the replica.
struct Asker {
    net: PeerNet,
    channels: Mutex<BTreeMap<u64, Channel>>,
}

pub(crate) fn asker(net: PeerNet) -> AskPeer {
    let channels = Mutex::default();
    let asker = Arc::new(Asker { net, channels });
    Arc::new(move |peer, request| {
        let asker = asker.clone();
        Box::pin(async move { asker.ask(peer, request).await })
    })
}

impl Asker {
    fn channels(&self) -> MutexGuard<'_, BTreeMap<u64, Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self, peer: u64, mut request: PeerReportRequest) -> Result<PeerReportResponse, Status> {
        request.hello = Some(encode(self.net.hello(peer)));
        // A connection is kept only after an answer. So one that hangs, or whose peer has moved, is not used again.
        let kept = self.channels().remove(&peer);
        if let Some(channel) = kept
            && let Ok(response) = self.ask_on(channel, peer, request.clone()).await
        {
            return Ok(response);
        }
        self.ask_on(self.net.channel(peer).await?, peer, request).await
    }

    async fn ask_on(
        &self,
        channel: Channel,
        peer: u64,
        request: PeerReportRequest,
    ) -> Result<PeerReportResponse, Status> {
        let response = PeerInspectClient::new(channel.clone()).report(request).await?;
        let mut channels = self.channels();
        channels.insert(peer, channel);
        channels.retain(|peer, _| self.net.is_member(*peer));
        Ok(response.into_inner())
    }
}
