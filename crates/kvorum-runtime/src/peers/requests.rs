//! The requests that services make of other members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvorum_api::member::peers::PeerCalls;
use kvorum_proto::kvorum::v1::{
    JoinRequest, JoinResponse, PeerChangeRequest, PeerChangeResponse, PeerReportRequest, PeerReportResponse,
    PeerWriteRequest, PeerWriteResponse,
};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::peers::PeerNet;
use crate::peers::dial::{reply_within, unary};
use crate::peers::handshake::encode;

/// How long a request for a report goes on, even if its caller has stopped waiting.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct PeerRequests {
    net: PeerNet,
    /// An open console asks for reports every few seconds, so these connections stay open. They are apart from those of the replica.
    channels: Arc<Mutex<BTreeMap<u64, Channel>>>,
}

#[tonic::async_trait]
impl PeerCalls for PeerRequests {
    async fn forward_join(&self, leader: u64, request: JoinRequest) -> Result<JoinResponse, Status> {
        self.net.forward_join(leader, request).await
    }

    async fn forward_change(
        &self,
        leader: u64,
        request: PeerChangeRequest,
    ) -> Result<PeerChangeResponse, Status> {
        self.net.forward_change(leader, request).await
    }

    async fn forward_write(
        &self,
        leader: u64,
        request: PeerWriteRequest,
    ) -> Result<PeerWriteResponse, Status> {
        self.net.forward_write(leader, request).await
    }

    async fn report(&self, peer: u64, request: PeerReportRequest) -> Result<PeerReportResponse, Status> {
        // On a long link, the handshakes use up the caller's time. The task goes on, so that the next caller finds a connection.
        let requests = self.clone();
        let task =
            tokio::spawn(async move { reply_within(REPORT_TIMEOUT, requests.ask(peer, request)).await });
        task.await
            .map_err(|error| Status::unavailable(error.to_string()))?
    }

    fn describe(&self) -> String {
        self.net.describe_peers()
    }
}

impl PeerRequests {
    pub(crate) fn new(net: PeerNet) -> Self {
        PeerRequests {
            net,
            channels: Arc::default(),
        }
    }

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
        // The caller takes a failure with an outcome for the refusal of a member that runs.
        let channel = self.net.channel(peer).await;
        let channel = channel.map_err(|failure| Status::unavailable(failure.message()))?;
        self.ask_on(channel, peer, request).await
    }

    async fn ask_on(
        &self,
        channel: Channel,
        peer: u64,
        request: PeerReportRequest,
    ) -> Result<PeerReportResponse, Status> {
        let response = unary(
            channel.clone(),
            "/kvorum.v1.PeerInspect/Report",
            Request::new(request),
        )
        .await?;
        let mut channels = self.channels();
        channels.insert(peer, channel);
        channels.retain(|peer, _| self.net.is_member(*peer));
        Ok(response.into_inner())
    }
}
