//! The server side of the connections between members.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::admin::{joining, operations};
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::delegation;
use kvorum_api::member::report::Reporter;
use kvorum_api::memory::write_budget::WriteBudget;
use kvorum_api::metrics::Metrics;
use kvorum_api::port::http::Phase;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_api::replica::pending::Pending;
use kvorum_datadir::InputSender;
use kvorum_datadir::identity::Identity;
use kvorum_proto::kvorum::v1::{
    self as wire, Frame, IntroduceRequest, IntroduceResponse, JoinResponse, PeerChangeRequest,
    PeerChangeResponse, PeerJoinRequest, PeerReportRequest, PeerReportResponse, PeerWriteRequest,
    PeerWriteResponse, SnapshotChunk, SnapshotDone,
};
use kvorum_raft::MessageBody;
use kvorum_replica::discovery::Wanted;
use kvorum_replica::peers::announcing;
use kvorum_replica::{Input, PeerBody, PeerMessage, Refusal};
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::peers::frames::FRAME_BYTES_MAX;
use crate::peers::handshake::{decode, encode};
use crate::peers::message_metrics::note_message;
use crate::peers::snapshots::{SnapshotReceiver, SnapshotSender};
use crate::peers::{PeerNet, discovery};

/// How often a draining member checks whether requests are still pending.
const DRAIN_POLL: Duration = Duration::from_millis(10);

/// Routes each gRPC method of `kvorum.v1.Peer` to its handler in `service`.
fn methods(service: PeerService) -> Service<PeerService> {
    Service::new("kvorum.v1.Peer", service)
        .message_bytes_max(FRAME_BYTES_MAX)
        .bidirectional("Votes", |peer, request| Box::pin(peer.votes(request)))
        .bidirectional("Appends", |peer, request| Box::pin(peer.appends(request)))
        .upload("Snapshot", |peer, request| Box::pin(peer.snapshot(request)))
        .unary("Join", |peer, request| Box::pin(peer.join(request)))
        .unary("Introduce", |peer, request| Box::pin(peer.introduce(request)))
        .unary("Change", |peer, request| Box::pin(peer.change(request)))
        .unary("Write", |peer, request| Box::pin(peer.write(request)))
}

/// Routes with all services for peers.
pub(crate) fn routes(service: &PeerService) -> RoutesBuilder {
    let inspection = Service::new("kvorum.v1.PeerInspect", service.clone())
        .unary("Report", |peer, request| Box::pin(peer.report(request)));
    let backup = Service::new("kvorum.v1.PeerBackup", service.clone())
        .unary("Bulletin", |peer, request| Box::pin(peer.bulletin(request)));
    RoutesBuilder::default()
        .service(methods(service.clone()))
        .service(inspection)
        .service(backup)
        .service(super::history::service(service.net.clone()))
        .service(discovery::service(
            service.handle.clone(),
            service.identity.clone(),
            service.wanted.clone(),
        ))
}

/// Serves the peers of one member.
#[derive(Clone)]
pub struct PeerService {
    pub(crate) inbox: InputSender,
    pub(crate) net: PeerNet,
    pub(crate) snapshots: SnapshotReceiver,
    pub(crate) sender: SnapshotSender,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) backup: std::sync::Weak<kvorum_backup::Writer>,
    pub(crate) handle: ReplicaHandle,
    /// The signal of a port that peers share with clients.
    pub(crate) drain: Option<DrainSignal>,
    /// Whether processes that are not members yet may send join requests to this port.
    pub(crate) open_join: bool,
    /// The memory limit for forwarded writes.
    pub(crate) writes: WriteBudget,
    /// What members that still have a directory of etcd learn from this one.
    pub(crate) adoption: Option<wire::Adoption>,
    pub(crate) identity: Identity,
    pub(crate) wanted: Option<Arc<Wanted>>,
}

/// Tells a draining member when to close the peer streams on a port that peers share with clients.
///
/// The drain waits for all open streams, and peers never close theirs, so this member must close them. Pending client
/// requests still depend on those streams, so the signal fires only after the last request is done.
#[derive(Clone)]
pub(crate) struct DrainSignal {
    pub(crate) phase: watch::Receiver<Phase>,
    pub(crate) pending: Arc<Pending>,
}

impl DrainSignal {
    async fn wait(mut self) {
        // `wait_for` fails only if the server has already stopped, so the error can be ignored.
        let _ = self.phase.wait_for(|phase| *phase >= Phase::Draining).await;
        while !self.pending.is_empty() {
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }
}

impl PeerService {
    /// Whether `id` is a member of the cluster. Checks both the replicated member list and the Raft configuration,
    /// because an initial member enters the list only after it has written its name to the log.
    fn is_member(&self, id: u64) -> bool {
        self.net.is_member(id) || self.handle.status().configuration.contains(id)
    }

    /// Rejects a request that does not come from a member.
    fn judge_member(&self, hello: Option<wire::Hello>) -> Result<(), Status> {
        let hello = decode(hello)?;
        self.net.judge(&hello)?;
        match self.is_member(hello.member) {
            true => Ok(()),
            false => Err(Status::permission_denied("only members can forward requests")),
        }
    }

    async fn report(
        &self,
        request: Request<PeerReportRequest>,
    ) -> Result<Response<PeerReportResponse>, Status> {
        let mut request = request.into_inner();
        self.judge_member(request.hello.take())?;
        self.reporter
            .answer(&self.metrics, request)
            .await
            .map(Response::new)
    }

    async fn bulletin(
        &self,
        request: Request<wire::BackupBulletinRequest>,
    ) -> Result<Response<wire::BackupBulletin>, Status> {
        self.judge_member(request.into_inner().hello)?;
        let json = self
            .backup
            .upgrade()
            .map(|writer| writer.bulletin())
            .unwrap_or_default();
        Ok(Response::new(wire::BackupBulletin { json }))
    }

    async fn serve(&self, request: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        let mut frames = request.into_inner();
        let first = frames.message().await?.and_then(|frame| frame.hello);
        let hello = decode(first)?;
        let answer = self.net.receive(&hello).await?;
        let (answers, receiver) = mpsc::channel(1);
        let first = Frame {
            hello: Some(encode(answer)),
            ..Frame::default()
        };
        answers.try_send(Ok(first)).expect("a new channel has room");
        let (inbox, metrics) = (self.inbox.clone(), self.metrics.clone());
        let (from, boot) = (hello.member, hello.boot);
        let (drain, net) = (self.drain.clone(), self.net.clone());
        let writes = self.writes.clone();
        let peer_metrics = (from != 0).then(|| metrics.peers.of(from));
        tokio::spawn(async move {
            // Moves `answers` into this task, so that the response stream ends when the task does. The peer then treats
            // the connection as closed.
            let answers = answers;
            let _open = net.shared.incoming.open(from, boot);
            let mut let_go = pin!(async {
                match drain {
                    Some(drain) => drain.wait().await,
                    None => std::future::pending().await,
                }
            });
            loop {
                let frame = tokio::select! {
                    frame = frames.message() => frame,
                    () = &mut let_go => break,
                };
                let Ok(Some(frame)) = frame else {
                    if let Some(peer_metrics) = &peer_metrics {
                        peer_metrics.disconnections.add_one();
                    }
                    break;
                };
                if let Some(peer_metrics) = &peer_metrics {
                    peer_metrics.received_bytes.add(frame.payload.len() as u64);
                }
                if let Err(refusal) = net.check(from, boot) {
                    let _ = answers.send(Err(refusal)).await;
                    break;
                }
                match PeerMessage::decode(frame.payload.clone()) {
                    Ok(message) if message.from == from && from != 0 => {
                        note_message(&metrics, &message);
                        net.note_answer(&message);
                        match admitted(message, frame.payload, &writes) {
                            Ok(message) if is_removal(&message) => net.on_removal_notice(message),
                            Ok(message) => inbox(Input::Peer(message)),
                            Err(refusal) => net.send(*refusal),
                        }
                    }
                    Ok(_) => break,
                    Err(error) => {
                        tracing::warn!(peer = net.shared.label(from), "dropped a connection: {error}");
                        if let Some(peer_metrics) = &peer_metrics {
                            peer_metrics.receive_failures.add_one();
                        }
                        let _ = answers
                            .send(Err(Status::invalid_argument(error.to_string())))
                            .await;
                        break;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// Applies the memory limit to a message with forwarded writes. Returns the message if it fits. Otherwise, returns a
/// refusal to send back, and none of the writes reaches the log. Other kinds of messages always pass.
///
/// `payload` is the encoded message. The decoded writes point into it and keep it allocated, so all of `payload` counts
/// against the limit until the leader's log has accepted the writes.
fn admitted(
    message: PeerMessage,
    payload: Bytes,
    writes: &WriteBudget,
) -> Result<PeerMessage, Box<PeerMessage>> {
    let Some(id) = message.forward() else {
        return Ok(message);
    };
    let held = writes.hold(payload).map(PeerMessage::decode);
    held.and_then(Result::ok).ok_or_else(|| {
        let why = Refusal::Overloaded;
        Box::new(PeerMessage {
            from: message.to,
            to: message.from,
            body: PeerBody::ForwardRefused { id, why },
        })
    })
}

/// Whether the message says that this member was removed.
fn is_removal(message: &PeerMessage) -> bool {
    matches!(&message.body, PeerBody::Raft(message) if message.body == MessageBody::Removed)
}

pub type FrameStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

// The gRPC methods.
impl PeerService {
    async fn votes(&self, request: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        self.serve(request).await
    }

    async fn appends(&self, request: Request<Streaming<Frame>>) -> Result<Response<FrameStream>, Status> {
        self.serve(request).await
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotDone>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let hello = decode(first.hello.clone())?;
        self.net.judge(&hello)?;
        if hello.member == 0 {
            return Err(Status::permission_denied("only members can send snapshots"));
        }
        if self.handle.lost_files().is_some() {
            return Err(Status::unavailable("its files were deleted or replaced"));
        }
        if let Some(at_least) = first.rebuild_from {
            if !self.is_member(hello.member) {
                return Err(Status::permission_denied("only members can ask for snapshots"));
            }
            let sent = self.sender.send_for_rebuild(hello.member, at_least).await;
            return sent.map(Response::new);
        }
        let peer_metrics = self.metrics.peers.of(hello.member);
        let received = self.snapshots.receive(first, chunks, &peer_metrics);
        received.await.map(Response::new)
    }

    async fn change(
        &self,
        request: Request<PeerChangeRequest>,
    ) -> Result<Response<PeerChangeResponse>, Status> {
        let mut request = request.into_inner();
        self.judge_member(request.hello.take())?;
        operations::forwarded(&self.handle, request)
            .await
            .map(Response::new)
    }

    async fn write(&self, request: Request<PeerWriteRequest>) -> Result<Response<PeerWriteResponse>, Status> {
        let mut request = request.into_inner();
        self.judge_member(request.hello.take())?;
        delegation::for_member(&self.handle, request)
            .await
            .map(Response::new)
    }

    async fn join(&self, request: Request<PeerJoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let PeerJoinRequest { hello, request } = request.into_inner();
        let hello = decode(hello)?;
        self.net.judge(&hello)?;
        let from_member = self.is_member(hello.member);
        if !from_member && !self.open_join {
            return Err(Status::permission_denied(
                "members cannot join by themselves here, because this server was started without --open-join",
            ));
        }
        // A joining process cannot authenticate on the peer port, so it may add itself only while authentication is
        // disabled. Wait for a read barrier, so that the `is_enabled` check below is not stale.
        if !from_member {
            let deadline = self.handle.deadline(None);
            self.handle.read_barrier(deadline).await?;
        }
        let request = request.unwrap_or_default();
        if !from_member && self.handle.state().auth().is_enabled() {
            return Err(Status::permission_denied(format!(
                "authentication is enabled, so members cannot join by themselves; an administrator must add the \
                 new member with `{}`",
                announcing(&request.name, &request.peer_addresses)
            )));
        }
        let leader = self.handle.leader();
        if !from_member && leader != self.handle.identity().member_id {
            return self.net.forward_join(leader, request).await.map(Response::new);
        }
        let deadline = self.handle.deadline(None);
        joining::at_leader(&self.handle, &request, deadline)
            .await
            .map(Response::new)
    }

    async fn introduce(
        &self,
        request: Request<IntroduceRequest>,
    ) -> Result<Response<IntroduceResponse>, Status> {
        let (own, cluster) = (self.handle.identity(), self.handle.state().cluster());
        let caller = cluster.members.get(&request.get_ref().member_id);
        Ok(Response::new(IntroduceResponse {
            is_forcing: false,
            name: own.name.clone(),
            cluster_id: own.cluster_id,
            member_id: own.member_id,
            has_leader: self.handle.leader() != 0,
            adoption: self.adoption,
            caller_has_run: caller.is_some_and(|caller| caller.incarnation != 0),
            caller_is_unknown: caller.is_none() && !cluster.members.is_empty(),
            ..IntroduceResponse::default()
        }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Forwarded writes must not use unlimited memory while the leader's disk stalls.
    #[test]
    fn forwards_without_room_are_refused_and_everything_else_passes() {
        let writes = WriteBudget::new(6000);
        let message = |body| PeerMessage { from: 1, to: 2, body };
        let forward = |id| {
            let commands = vec![Bytes::from(vec![7; 1000]), Bytes::from(vec![8; 1000])];
            message(PeerBody::Forward { id, commands })
        };
        let receive = |message: PeerMessage| {
            let payload = message.encode();
            admitted(PeerMessage::decode(payload.clone()).unwrap(), payload, &writes)
        };
        let first = receive(forward(1)).unwrap();
        assert_eq!(first, forward(1));
        // The log accepts one of the two commands. The other one keeps the whole frame in memory.
        let PeerBody::Forward { mut commands, .. } = first.body else {
            unreachable!("it is a forward")
        };
        commands.pop();
        let second = receive(forward(2)).unwrap();
        let refusal = PeerMessage {
            from: 2,
            to: 1,
            body: PeerBody::ForwardRefused {
                id: 3,
                why: Refusal::Overloaded,
            },
        };
        assert_eq!(receive(forward(3)), Err(Box::new(refusal)));
        let digest = message(PeerBody::Digest { index: 9, digest: 9 });
        assert_eq!(receive(digest.clone()), Ok(digest));
        drop((commands, second));
        assert!(receive(forward(4)).is_ok());
        assert_eq!(writes.used(), 0);
    }
}
