//! The connections between members.
//!
//! Each member connects to every peer and sends only on its outgoing connections. There are two streams per peer, so
//! that small, urgent messages do not wait behind log entries and forwarded writes. A stream starts with a handshake,
//! in which both sides send a Hello.
//!
//! [`Links`] decides which addresses to connect to and which connections to accept. This module opens and closes the
//! connections accordingly.
//!
//! Messages never wait for a connection: a message that cannot be sent is dropped, which Raft tolerates. But the client
//! of a forwarded write must learn whether the write may have reached the leader. [`Outbox`] therefore reports two
//! cases to the replica:
//! - There is no connection. The report lists the forwarded writes that were dropped.
//! - A connection broke. The report names the last forwarded write that may have been sent.
//!
//! A lane may run on [another thread](placement) than the replica, which then goes on sending while a report is on its way. So a report
//! says nothing about the writes that it does not name.

pub(crate) mod bulletins;
pub mod dial;
pub mod discovery;
pub mod frames;
pub mod handshake;
pub mod history;
mod incoming;
pub(crate) mod lanes;
mod late_voters;
pub(crate) mod membership_check;
mod message_metrics;
pub(crate) mod outage_log;
pub mod patience;
pub mod placement;
pub mod questions;
pub(crate) mod rebuild;
pub mod refusals;
pub(crate) mod requests;
pub mod service;
pub(crate) mod snapshots;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use kvorum_api::clock;
use kvorum_api::metrics::{Metrics, PeerMetrics};
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::InputSender;
use kvorum_mvcc::ClusterState;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::peer_client::PeerClient;
use kvorum_proto::kvorum::v1::{
    JoinRequest, JoinResponse, PeerChangeRequest, PeerChangeResponse, PeerJoinRequest, PeerWriteRequest,
    PeerWriteResponse, SnapshotChunk,
};
use kvorum_raft::MessageBody;
use kvorum_replica::peers::{Dialer, Hello, Links, REMOVED_PEER_GRACE, Rejection, are_same_addresses};
use kvorum_replica::{Input, Lane, PeerBody, PeerMessage};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

use self::dial::Calls;
use self::handshake::encode;
use self::history::OwnHistory;
use self::incoming::IncomingStreams;
use self::lanes::{Answers, Outbox, ResponseTimeout, run_lane};
use self::placement::Senders;
use self::questions::ask_all;
use self::refusals::refusal;
use crate::ending::OnEnd;
use crate::inbox::{Notice, NoticeSender};
pub(crate) use crate::peers::dial::WINDOW_BYTES;
use crate::peers::message_metrics::note_message;

/// Maximum number of messages that are queued for one stream to a peer.
const LANE_MESSAGES_MAX: usize = 8192;
/// Timeout of the check whether a second process runs with a copy of a connecting peer's data.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Manages the outgoing connections to peers and validates the incoming ones.
#[derive(Clone)]
pub struct PeerNet {
    pub(super) shared: Arc<Shared>,
}

/// The member that the connections belong to.
pub(crate) struct Owner {
    pub(crate) replica: ReplicaHandle,
    pub(crate) runtime: Handle,
    pub(crate) notices: NoticeSender,
    pub(crate) on_end: OnEnd,
    pub(crate) metrics: Arc<Metrics>,
}

pub(super) struct Shared {
    pub(super) calls: Calls,
    /// Lock order: `links` before `peers`.
    links: Mutex<Links>,
    history: OwnHistory,
    pub(super) replica: ReplicaHandle,
    pub(super) inbox: InputSender,
    incoming: IncomingStreams,
    pub(super) on_end: OnEnd,
    metrics: Arc<Metrics>,
    /// The replica's thread.
    pub(super) runtime: Handle,
    senders: Senders,
    peers: RwLock<BTreeMap<u64, Peer>>,
}

struct Peer {
    addresses: Vec<String>,
    peer_metrics: Arc<PeerMetrics>,
    answers: Arc<Answers>,
    control: mpsc::Sender<PeerMessage>,
    bulk: mpsc::Sender<PeerMessage>,
    tasks: [JoinHandle<()>; 2],
    /// Counts this peer as a user of the thread that runs its bulk lane.
    _sender: Arc<Handle>,
}

impl Drop for Peer {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl PeerNet {
    /// Starts without peers. [`Self::learn`] adds them.
    pub(crate) fn new(
        calls: Calls,
        links: Links,
        history: OwnHistory,
        senders: Senders,
        owner: Owner,
    ) -> Self {
        let Owner {
            replica,
            runtime,
            notices,
            on_end,
            metrics,
        } = owner;
        let inbox: InputSender = Arc::new(move |input| notices(Notice::Input(input)));
        let shared = Arc::new(Shared {
            calls,
            links: Mutex::new(links),
            history,
            replica,
            inbox,
            incoming: IncomingStreams::default(),
            on_end,
            metrics,
            runtime,
            senders,
            peers: RwLock::default(),
        });
        PeerNet { shared }
    }

    /// Updates the connections after a change of the replicated member list. Returns the cluster's UUID if this member
    /// did not have the UUID before.
    pub(super) fn learn(&self, cluster: &ClusterState) -> Option<u128> {
        let mut links = self.shared.links();
        let named = links.learn(clock::now(), cluster);
        let peers = self.follow(&links);
        if peers.keys().any(|id| cluster.removed.contains(id)) {
            self.follow_later();
        }
        named
    }

    /// Whether this member, as a joiner, must still greet the addresses in its options.
    pub(super) fn must_greet(&self) -> bool {
        let status = self.shared.replica.status();
        self.shared
            .links()
            .must_greet(clock::now(), &status.configuration)
    }

    /// Records the peer addresses in another member's Hello, and updates the connections.
    pub(super) fn meet(&self, hello: &Hello) {
        let mut links = self.shared.links();
        links.meet(hello);
        self.follow(&links);
    }

    /// Opens and closes connections to match the peer list in `links`. Returns the addresses of all peers, by ID.
    fn follow(&self, links: &Links) -> BTreeMap<u64, Vec<String>> {
        let wanted = links.peers(clock::now());
        let mut peers = self.shared.peers.write().expect("no panic while held");
        peers.retain(|id, peer| {
            wanted
                .get(id)
                .is_some_and(|sought| are_same_addresses(&peer.addresses, sought))
        });
        self.shared.metrics.peers.keep(|id| wanted.contains_key(&id));
        for (id, addresses) in &wanted {
            peers
                .entry(*id)
                .or_insert_with(|| self.start(*id, addresses.clone()));
        }
        wanted
    }

    /// Completes when a peer that has started connects to this member, from this call on.
    pub(super) fn next_peer_start(&self) -> impl Future<Output = ()> + '_ {
        self.shared.incoming.next_start()
    }

    pub(super) fn peer_metrics(&self, peer: u64) -> Arc<PeerMetrics> {
        self.shared.metrics.peers.of(peer)
    }

    /// Closes the connections to removed members after [`REMOVED_PEER_GRACE`].
    fn follow_later(&self) {
        let shared = Arc::downgrade(&self.shared);
        self.shared.runtime.spawn(async move {
            tokio::time::sleep(Duration::from_micros(REMOVED_PEER_GRACE)).await;
            if let Some(shared) = shared.upgrade() {
                let net = PeerNet { shared };
                net.follow(&net.shared.links());
            }
        });
    }

    /// Checks the Hello of a process that opens a connection. Returns the Hello to respond with.
    ///
    /// # Errors
    /// Fails if [`Self::judge`] rejects the Hello, if another process runs with the same data, or if the sender has no
    /// member ID and the cluster does not expect it to join.
    pub(super) async fn receive(&self, hello: &Hello) -> Result<Hello, Status> {
        self.judge(hello)?;
        let duplicate = self.find_duplicate(hello).await;
        let answer = match duplicate {
            Some(at) => Err(Rejection::Doubled {
                member: hello.member,
                at,
            }),
            None => self.shared.links().receive(hello),
        };
        if hello.member == 0 {
            let awaited = answer.as_ref().ok().map(|answer| answer.to);
            self.check_late_voter(hello, awaited).await?;
        }
        let links = self.shared.links();
        let answer = answer.map_err(|rejection| refusal(&rejection, links.own().member))?;
        self.follow(&links);
        Ok(answer)
    }

    /// Returns the address of another process that runs with the same data as the sender of `hello`, if one is found.
    async fn find_duplicate(&self, hello: &Hello) -> Option<String> {
        let doubts = self.shared.links().doubts(hello);
        let questions = ask_all(doubts, |address| {
            let question = self.shared.links().question(hello.member);
            let hello = hello.clone();
            let calls = self.shared.calls.clone();
            async move {
                let answer = tokio::time::timeout(DUPLICATE_TIMEOUT, calls.ask(&address, question)).await;
                let is_duplicate = matches!(answer, Ok(Ok(answer)) if Links::is_duplicate(&hello, &answer));
                is_duplicate.then_some(address)
            }
        });
        questions
            .until(Option::is_some)
            .await
            .into_iter()
            .flatten()
            .next()
    }

    /// Checks the Hello that comes with a snapshot, a join request or a forwarded request.
    ///
    /// # Errors
    /// Fails if, for example, the sender belongs to another cluster, was removed or has lost its data; see
    /// [`Rejection`].
    pub(super) fn judge(&self, hello: &Hello) -> Result<(), Status> {
        let mut links = self.shared.links();
        let judged = links.judge(hello);
        if matches!(judged, Err(Rejection::OtherCluster { .. })) && hello.to == links.own().member {
            self.shared.note_namesake(hello.name.clone());
        }
        judged.map_err(|rejection| refusal(&rejection, links.own().member))
    }

    /// Checks that member `from` may still send on an open connection. `boot` identifies the sending process.
    ///
    /// # Errors
    /// Fails if, since the handshake, the member was removed, another process replaced it, or its log or data directory
    /// turned out not to match the cluster's.
    pub(super) fn check(&self, from: u64, boot: u64) -> Result<(), Status> {
        let links = self.shared.links();
        let checked = links.check(clock::now(), from, boot);
        checked.map_err(|rejection| refusal(&rejection, links.own().member))
    }

    /// Whether the replicated member list contains `id`.
    pub(super) fn is_member(&self, id: u64) -> bool {
        self.shared.links().is_member(id)
    }

    /// Builds this member's Hello for the peer with ID `to`, or for any peer if `to` is 0.
    pub(super) fn hello(&self, to: u64) -> Hello {
        self.shared.links().hello(to)
    }

    /// Queues a message. If its receiver is unknown or too slow, drops the message and reports that to the replica.
    pub fn send(&self, message: PeerMessage) {
        if let Some(message) = self.queue(message) {
            self.shared
                .note_unsent(message.to, std::slice::from_ref(&message));
            (self.shared.inbox)(Input::Unreachable {
                peer: message.to,
                handed: 0,
                unsent: message.forward().into_iter().collect(),
            });
        }
    }

    /// Queues a message for its peer. Gives the message back if the peer is unknown or the queue is full.
    fn queue(&self, message: PeerMessage) -> Option<PeerMessage> {
        let peers = self.shared.peers.read().expect("no panic while held");
        let Some(peer) = peers.get(&message.to) else {
            return Some(message);
        };
        note_message(&self.shared.metrics, &message);
        if is_heartbeat(&message) {
            peer.peer_metrics.heartbeat_sent();
        }
        let lane = if message.lane() == Lane::Control {
            &peer.control
        } else {
            &peer.bulk
        };
        lane.try_send(message).err().map(TrySendError::into_inner)
    }

    /// Records the responses of a peer to log entries and heartbeats.
    pub(crate) fn note_answer(&self, message: &PeerMessage) {
        let PeerBody::Raft(raft) = &message.body else {
            return;
        };
        let peers = self.shared.peers.read().expect("no panic while held");
        let Some(peer) = peers.get(&message.from) else {
            return;
        };
        match raft.body {
            MessageBody::AppendReply { prev, .. } => peer.answers.note(prev),
            MessageBody::HeartbeatReply { .. } => peer.peer_metrics.heartbeat_answered(),
            _ => {}
        }
    }

    /// The addresses of `peer`.
    pub fn addresses(&self, peer: u64) -> Vec<String> {
        let mut peers = self.shared.links().peers(clock::now());
        peers.remove(&peer).unwrap_or_default()
    }

    /// Forwards a join request to `peer`.
    pub(crate) async fn forward_join(&self, peer: u64, request: JoinRequest) -> Result<JoinResponse, Status> {
        let request = PeerJoinRequest {
            hello: Some(encode(self.hello(peer))),
            request: Some(request),
        };
        let joined = self.client(peer).await?.join(request).await;
        joined.map(tonic::Response::into_inner)
    }

    /// Forwards a membership change to `peer`.
    pub(crate) async fn forward_change(
        &self,
        peer: u64,
        request: PeerChangeRequest,
    ) -> Result<PeerChangeResponse, Status> {
        let request = PeerChangeRequest {
            hello: Some(encode(self.hello(peer))),
            ..request
        };
        let changed = self.client(peer).await?.change(request).await;
        changed.map(tonic::Response::into_inner)
    }

    /// Forwards a write to `peer`.
    pub(crate) async fn forward_write(
        &self,
        peer: u64,
        request: PeerWriteRequest,
    ) -> Result<PeerWriteResponse, Status> {
        let request = PeerWriteRequest {
            hello: Some(encode(self.hello(peer))),
            ..request
        };
        let written = self.client(peer).await?.write(request).await;
        written.map(tonic::Response::into_inner)
    }

    /// Asks `peer` for a snapshot that covers `at_least`, to replace this member's damaged store. Returns when the snapshot
    /// has arrived.
    pub(crate) async fn request_rebuild(&self, peer: u64, at_least: u64) -> Result<(), Status> {
        let request = SnapshotChunk {
            hello: Some(encode(self.hello(peer))),
            rebuild_from: Some(at_least),
            ..SnapshotChunk::default()
        };
        let mut client = self.client(peer).await?;
        client.snapshot(tokio_stream::iter([request])).await.map(drop)
    }

    async fn client(&self, peer: u64) -> Result<PeerClient<Channel>, Status> {
        self.channel(peer).await.map(dial::client_on)
    }

    /// Tries the addresses of `peer` in order, and returns the first connection that succeeds.
    async fn channel(&self, peer: u64) -> Result<Channel, Status> {
        let mut last = Status::unavailable("the member's address is not known yet");
        for address in self.addresses(peer) {
            match self.shared.calls.channel(&address).await {
                Ok(channel) => return Ok(channel),
                Err(status) => last = status,
            }
        }
        Err(Outcome::NotApplied.mark(last))
    }

    /// Closes all connections.
    pub fn close(&self) {
        self.shared.peers.write().expect("no panic while held").clear();
    }

    fn start(&self, id: u64, addresses: Vec<String>) -> Peer {
        let answers = Arc::new(Answers::default());
        let peer_metrics = self.shared.metrics.peers.of(id);
        let lane = |lane: Lane, thread: &Handle| {
            let (sender, receiver) = mpsc::channel(LANE_MESSAGES_MAX);
            let timeout = ResponseTimeout {
                patience: patience::Patience::new(self.shared.calls.timeouts.append),
                answers: answers.clone(),
            };
            let outbox = Outbox {
                peer: id,
                messages: receiver,
                handed: 0,
                inbox: self.shared.inbox.clone(),
                peer_metrics: peer_metrics.clone(),
                metrics: self.shared.metrics.clone(),
            };
            let dialer = Dialer::new(addresses.clone());
            let run = run_lane(self.shared.clone(), dialer, lane, outbox, timeout);
            (sender, thread.spawn(run))
        };
        // Small messages cost less to send than to pass to another thread.
        let (control, control_task) = lane(Lane::Control, &self.shared.runtime);
        let sender = self.shared.senders.assign();
        let (bulk, bulk_task) = lane(Lane::Bulk, &sender);
        Peer {
            addresses,
            peer_metrics,
            answers,
            control,
            bulk,
            tasks: [control_task, bulk_task],
            _sender: sender,
        }
    }
}

fn is_heartbeat(message: &PeerMessage) -> bool {
    matches!(&message.body, PeerBody::Raft(raft) if matches!(raft.body, MessageBody::Heartbeat { .. }))
}

/// Counts messages that were dropped.
pub(super) fn note_unsent(metrics: &Metrics, peer_metrics: &PeerMetrics, messages: &[PeerMessage]) {
    peer_metrics.send_failures.add(messages.len() as u64);
    let heartbeats = messages.iter().filter(|message| is_heartbeat(message)).count();
    metrics.heartbeat_failures.add(heartbeats as u64);
}

impl Shared {
    pub(super) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().expect("no panic while held")
    }

    /// Whether there are no peers, or [`PeerNet::close`] was called.
    pub(super) fn is_closed(&self) -> bool {
        self.peers.read().expect("no panic while held").is_empty()
    }

    fn note_unsent(&self, peer: u64, messages: &[PeerMessage]) {
        note_unsent(&self.metrics, &self.metrics.peers.of(peer), messages);
    }
}
