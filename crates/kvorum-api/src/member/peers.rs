//! What services ask of other members. The runtime has the connections.

use kvorum_proto::kvorum::v1::{
    JoinRequest, JoinResponse, PeerChangeRequest, PeerChangeResponse, PeerReportRequest, PeerReportResponse,
    PeerWriteRequest, PeerWriteResponse,
};
use tonic::Status;

/// Calls to other members, by their IDs. None has a timeout of its own.
#[tonic::async_trait]
pub trait PeerCalls: Send + Sync {
    /// Forwards the request of a joining member.
    async fn forward_join(&self, leader: u64, request: JoinRequest) -> Result<JoinResponse, Status>;

    /// Forwards a membership change.
    async fn forward_change(
        &self,
        leader: u64,
        request: PeerChangeRequest,
    ) -> Result<PeerChangeResponse, Status>;

    /// Lets the leader answer a write, while the disk of this member is full.
    async fn forward_write(
        &self,
        leader: u64,
        request: PeerWriteRequest,
    ) -> Result<PeerWriteResponse, Status>;

    /// Asks a member for its part of `doctor` or `top`.
    async fn report(&self, peer: u64, request: PeerReportRequest) -> Result<PeerReportResponse, Status>;

    /// Each peer with its address and last error, for messages.
    fn describe(&self) -> String;
}
