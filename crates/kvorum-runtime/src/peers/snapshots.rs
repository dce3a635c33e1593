//! Transfer of snapshots between members. The sender reads from a consistent view of its store. The receiver writes
//! into a new store.
//!
//! A member receives one snapshot at a time. If a transfer breaks off, the receiver keeps the chunks that it has
//! loaded, and the sender resumes at the next one. A complete and verified snapshot is staged until the Raft core
//! decides whether to install it.
//!
//! Frames are compressed for a receiver that says that it reads them. [`TransferRate`] decides how fast they are sent.
//!
//! The leader sends a snapshot when its Raft core says so. Any healthy member sends one to a peer that asks for it because
//! its store is damaged (`rebuild`).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::clock;
use kvorum_api::metrics::{Counter, PeerMetrics};
use kvorum_datadir::claim::Anchors;
use kvorum_mvcc::lsm::{self, Installer};
use kvorum_mvcc::{
    Compressor, LsmStore, Reader, SnapshotError, SnapshotReader, SnapshotSink, StateMachine, Store,
    decompress_frame,
};
use kvorum_proto::kvorum::v1::{SnapshotChunk, SnapshotDone, SnapshotOffer};
use kvorum_raft::{Configuration, LogId, Message, MessageBody, SnapshotMeta};
use kvorum_replica::peers::{Sent, TransferRate, Tries};
use kvorum_replica::{Health, Input, Staged};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::inbox::{Notice, NoticeSender};
use crate::peers::PeerNet;
use crate::peers::handshake::encode;
use crate::peers::rebuild::Rebuilder;

/// Maximum number of frames that are buffered between the disk and the connection.
const FRAMES_AHEAD: usize = 4;
/// The response when a whole snapshot has arrived.
const COMPLETE: SnapshotDone = SnapshotDone {
    complete: true,
    next_chunk: 0,
    reads_compressed: true,
};

type View = <LsmStore as Store>::View;
/// Says whether a transfer must end, because its snapshot is no longer wanted.
type IsObsolete = Arc<dyn Fn() -> bool + Send + Sync>;

/// A snapshot of the present state for the member with this label.
pub(crate) fn snapshot_for(state: &Reader<LsmStore>, peer: &str) -> SnapshotReader<View> {
    state
        .held_by(&format!("a snapshot for member {peer}"))
        .view()
        .snapshot()
}

/// Snapshots that wait for their transfer, by the ID of the receiving member.
#[derive(Clone, Default)]
pub(crate) struct Built(Arc<Mutex<BTreeMap<u64, SnapshotReader<View>>>>);

impl Built {
    pub(crate) fn put(&self, peer: u64, snapshot: SnapshotReader<View>) {
        self.0.lock().expect("no panic while held").insert(peer, snapshot);
    }

    fn take(&self, peer: u64) -> Option<SnapshotReader<View>> {
        self.0.lock().expect("no panic while held").remove(&peer)
    }
}

/// The latest transfer that Raft has ordered for each peer.
#[derive(Clone, Default)]
pub(crate) struct Outgoing(Arc<Mutex<BTreeMap<u64, TransferTask>>>);

struct TransferTask {
    is_replaced: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Outgoing {
    /// Runs `transfer` in the place of the earlier one to `peer` (SN1). That one ends first, so the peer can resume after its
    /// chunks. A transfer must end when its flag `is_replaced` is set.
    fn replace(
        &self,
        runtime: &Handle,
        peer: u64,
        is_replaced: Arc<AtomicBool>,
        transfer: impl Future<Output = ()> + Send + 'static,
    ) {
        let mut latest = self.0.lock().expect("no panic while held");
        let earlier = latest.remove(&peer).map(|earlier| {
            earlier.is_replaced.store(true, Ordering::Relaxed);
            earlier.task
        });
        let task = runtime.spawn(async move {
            if let Some(earlier) = earlier {
                // Its outcome no longer matters.
                let _ = earlier.await;
            }
            transfer.await;
        });
        latest.insert(peer, TransferTask { is_replaced, task });
    }
}

#[derive(Clone)]
pub(crate) struct SnapshotSender {
    pub(crate) net: PeerNet,
    pub(crate) built: Built,
    pub(crate) outgoing: Outgoing,
    pub(crate) notices: NoticeSender,
    pub(crate) runtime: Handle,
    pub(crate) state: Reader<LsmStore>,
    pub(crate) health: watch::Receiver<Health>,
    /// Has one permit: this member sends one snapshot for a rebuild at a time.
    pub(crate) rebuilds: Arc<Semaphore>,
}

impl SnapshotSender {
    /// Streams the prepared snapshot to the peer `message.to`, followed by `message` itself. Reports the result to the
    /// replica, unless a later call for this peer has replaced the transfer, or the term of `message` has ended.
    pub(crate) fn send(&self, message: Message) {
        let sender = self.clone();
        let peer = message.to;
        let built = self.built.take(peer);
        let is_replaced = Arc::new(AtomicBool::new(false));
        // The peer would ignore the snapshot of an earlier term. Its link and its disk are needed for that of the next leader.
        let is_obsolete: IsObsolete = {
            let (is_replaced, replica, term) =
                (is_replaced.clone(), self.net.shared.replica.clone(), message.term);
            Arc::new(move || is_replaced.load(Ordering::Relaxed) || replica.status().term > term)
        };
        self.outgoing
            .replace(&self.runtime, peer, is_replaced, async move {
                let peer_metrics = sender.net.peer_metrics(peer);
                let transfer = async {
                    let snapshot =
                        built.ok_or_else(|| Status::internal("no snapshot was built for this peer"))?;
                    tracing::info!(peer = sender.net.shared.label(peer), "sending a snapshot");
                    sender
                        .transfer(message, snapshot, false, is_obsolete.clone())
                        .await
                };
                let ok = match peer_metrics.snapshots_sent.count(transfer).await {
                    _ if is_obsolete() => return,
                    Ok(()) => {
                        tracing::info!(peer = sender.net.shared.label(peer), "sent a snapshot");
                        true
                    }
                    Err(status) => {
                        tracing::warn!(
                            peer = sender.net.shared.label(peer),
                            "cannot send a snapshot: {}",
                            status.message()
                        );
                        false
                    }
                };
                (sender.notices)(Notice::Input(Input::SnapshotSent { peer, ok }));
            });
    }

    /// Sends a snapshot of the current state to `peer`, whose store is damaged.
    ///
    /// # Errors
    /// `ResourceExhausted` if the peer should wait and ask this member again. `Unavailable` if this member is damaged, not
    /// ready or behind `at_least`, or if the transfer fails.
    pub(crate) async fn send_for_rebuild(&self, peer: u64, at_least: u64) -> Result<SnapshotDone, Status> {
        let replica = &self.net.shared.replica;
        if replica.damage().is_some() {
            return Err(Status::unavailable("its store is damaged, too"));
        }
        let status = replica.status();
        let is_fed = status
            .peers
            .iter()
            .any(|fed| fed.id == peer && fed.state == "snapshot");
        let Some(_permit) = self.rebuilds.try_acquire().ok().filter(|_| !is_fed) else {
            return Err(Status::resource_exhausted("it sends another snapshot"));
        };
        let snapshot = snapshot_for(&self.state, &self.net.shared.label(peer));
        let header = snapshot.header();
        if !replica.is_ready() || header.index < at_least {
            return Err(Status::unavailable("it has not caught up yet"));
        }
        let meta = SnapshotMeta {
            last: LogId {
                term: header.term,
                index: header.index,
            },
            configuration: Configuration::decode(&header.configuration)
                .map_err(|error| Status::internal(error.to_string()))?,
        };
        let message = Message {
            cluster: replica.identity().cluster_id,
            from: status.id,
            to: peer,
            term: status.term,
            body: MessageBody::Snapshot {
                epoch: 0,
                round: 0,
                meta,
            },
        };
        tracing::info!(
            peer = self.net.shared.label(peer),
            "sending a snapshot to replace the peer's damaged store"
        );
        let peer_metrics = self.net.peer_metrics(peer);
        let sent = peer_metrics
            .snapshots_sent
            .count(self.transfer(message, snapshot, true, Arc::new(|| false)))
            .await;
        sent.map_err(|status| Status::unavailable(status.message()))?;
        Ok(COMPLETE)
    }

    async fn transfer(
        &self,
        message: Message,
        snapshot: SnapshotReader<View>,
        is_rebuild: bool,
        is_obsolete: IsObsolete,
    ) -> Result<(), Status> {
        let peer = message.to;
        let offer = SnapshotOffer {
            id: snapshot_id(&message),
            is_rebuild,
            ..SnapshotOffer::default()
        };
        let mut snapshot = Some(snapshot);
        let mut last = Status::unavailable("the peer's address is not known");
        let mut tries = Tries::default();
        while let Some(address) = tries.next(&self.net.addresses(peer)).map(str::to_owned)
            && !is_obsolete()
        {
            let reader = snapshot.take().expect("each attempt returns it");
            let (reader, result) = self
                .try_once(
                    &address,
                    offer.clone(),
                    &message,
                    reader,
                    &mut tries,
                    is_obsolete.clone(),
                )
                .await?;
            match result {
                Ok(()) => return Ok(()),
                Err(status) => last = status,
            }
            snapshot = Some(reader);
            tokio::time::sleep(Duration::from_micros(Tries::PAUSE)).await;
        }
        Err(last)
    }

    /// Makes one transfer attempt. Returns its result together with `reader`, so that a failed attempt can be resumed.
    /// Returns `Err` only if the local snapshot cannot be read or the transfer is obsolete, which ends it.
    async fn try_once(
        &self,
        address: &str,
        offer: SnapshotOffer,
        message: &Message,
        mut reader: SnapshotReader<View>,
        tries: &mut Tries,
        is_obsolete: IsObsolete,
    ) -> Result<(SnapshotReader<View>, Result<(), Status>), Status> {
        let mut client = match self.net.shared.calls.connect(address).await {
            Ok(client) => client,
            Err(status) => return Ok((reader, Err(status))),
        };
        let hello = encode(self.net.hello(message.to));
        let question = SnapshotChunk {
            hello: Some(hello.clone()),
            offer: Some(offer.clone()),
            ..Default::default()
        };
        let wanted = match client.snapshot(tokio_stream::iter([question])).await {
            Ok(done) => done.into_inner(),
            Err(status) => return Ok((reader, Err(status))),
        };
        tries.resumes_at(wanted.next_chunk);
        let (chunks, receiver) = mpsc::channel(FRAMES_AHEAD);
        let first = SnapshotChunk {
            hello: Some(hello),
            offer: Some(offer),
            ..Default::default()
        };
        let last = SnapshotChunk {
            message: encoded(message),
            ..SnapshotChunk::default()
        };
        let after_frame = self.pacer(message.to, is_obsolete);
        let read = tokio::task::spawn_blocking(move || {
            let result = stream_frames(&mut reader, wanted, first, last, &chunks, after_frame);
            (reader, result)
        });
        let answer = client.snapshot(ReceiverStream::new(receiver)).await;
        let (reader, read) = read
            .await
            .map_err(|_| Status::internal("reading the snapshot panicked"))?;
        let result = match (read, answer) {
            (Err(why), _) => return Err(why),
            (Ok(()), Ok(done)) if done.get_ref().complete => Ok(()),
            (Ok(()), Ok(_)) => Err(Status::unavailable(
                "the peer received only a part of the snapshot",
            )),
            (Ok(()), Err(status)) => Err(status),
        };
        Ok((reader, result))
    }

    /// What follows each frame for `peer`: it reports the progress, and sleeps for as long as the rate requires.
    fn pacer(&self, peer: u64, is_obsolete: IsObsolete) -> impl FnMut(Sent) -> Result<(), Status> + use<> {
        let (sender, peer_metrics) = (self.clone(), self.net.peer_metrics(peer));
        let mut rate = None;
        move |sent| {
            peer_metrics.sent_bytes.add(sent.wire_bytes);
            if is_obsolete() {
                return Err(Status::cancelled("the snapshot is no longer wanted"));
            }
            (sender.notices)(Notice::SnapshotProgress(peer));
            // Otherwise this leader has committed nothing yet. As after a recovery, its quorum may be waiting for this very snapshot.
            if sender.net.shared.replica.is_ready() {
                // A copy, because the replica cannot publish its health while that is borrowed.
                let (now, health) = (clock::now(), sender.health.borrow().clone());
                let rate = rate.get_or_insert_with(|| TransferRate::new(now, &health));
                std::thread::sleep(Duration::from_micros(rate.pause_after(sent, now, &health)));
            }
            Ok(())
        }
    }
}

/// Sends the `wanted` frames as fast as the receiver and `after_frame` allow. A closed connection is not an error here, because the
/// RPC already reports it to the caller.
fn stream_frames(
    reader: &mut SnapshotReader<View>,
    wanted: SnapshotDone,
    first: SnapshotChunk,
    last: SnapshotChunk,
    chunks: &mpsc::Sender<SnapshotChunk>,
    mut after_frame: impl FnMut(Sent) -> Result<(), Status>,
) -> Result<(), Status> {
    let unreadable =
        |error: kvorum_mvcc::StoreError| Status::internal(format!("cannot read the snapshot: {error}"));
    // 0 means that the receiver has no chunks, for example because it restarted.
    match wanted.next_chunk {
        0 => reader.restart(),
        chunk => reader.resume(chunk),
    }
    if chunks.blocking_send(first).is_err() {
        return Ok(());
    }
    let mut compressor = Compressor::default();
    while let Some(frame) = reader.next_frame().map_err(unreadable)? {
        let frame_bytes = frame.len() as u64;
        let data = match wanted.reads_compressed {
            true => compressor.pack(frame),
            false => frame,
        };
        let wire_bytes = data.len() as u64;
        if chunks
            .blocking_send(SnapshotChunk {
                data,
                ..SnapshotChunk::default()
            })
            .is_err()
        {
            return Ok(());
        }
        after_frame(Sent {
            frame_bytes,
            wire_bytes,
        })?;
    }
    let _ = chunks.blocking_send(last);
    Ok(())
}

/// The response while a receiver lacks chunks.
fn wanting(next_chunk: u64) -> SnapshotDone {
    SnapshotDone {
        complete: false,
        next_chunk,
        ..COMPLETE
    }
}

/// The ID of a snapshot: a hash of the cluster ID, the sender's ID, and the snapshot's last entry. An interrupted transfer
/// resumes if the ID matches, also after its sender was elected again. If the frames differ after all, the receiver refuses the
/// closing hash, and the next attempt starts over.
fn snapshot_id(message: &Message) -> Bytes {
    let mut hash = Sha256::new();
    for number in [message.cluster, message.from] {
        hash.update(number.to_le_bytes());
    }
    if let MessageBody::Snapshot { meta, .. } = &message.body {
        hash.update(meta.last.term.to_le_bytes());
        hash.update(meta.last.index.to_le_bytes());
    }
    Bytes::copy_from_slice(&hash.finalize()[..16])
}

fn encoded(message: &Message) -> Bytes {
    let mut bytes = Vec::new();
    kvorum_raft::encode_message(message, &mut bytes);
    bytes.into()
}

/// Received snapshots that the Raft core has not accepted or rejected yet.
#[derive(Clone, Default)]
pub(crate) struct Stage(Arc<Mutex<Staging>>);

#[derive(Default)]
struct Staging {
    held: BTreeMap<Staged, StateMachine<LsmStore>>,
    last: Staged,
}

impl Stage {
    /// Keeps a received snapshot until [`Self::take`] is called. Returns an ID for it, unique within this process.
    fn put(&self, machine: StateMachine<LsmStore>) -> Staged {
        let mut staging = self.0.lock().expect("no panic while held");
        staging.last += 1;
        let place = staging.last;
        staging.held.insert(place, machine);
        place
    }

    pub(crate) fn take(&self, place: Staged) -> Option<StateMachine<LsmStore>> {
        self.0.lock().expect("no panic while held").held.remove(&place)
    }
}

/// Receives snapshots from peers, and keeps them until the Raft core decides whether to install them.
#[derive(Clone)]
pub struct SnapshotReceiver {
    shared: Arc<ReceiverShared>,
}

struct ReceiverShared {
    store_dir: PathBuf,
    anchors: Anchors,
    store_options: lsm::Options,
    machine_options: kvorum_mvcc::Options,
    stage: Stage,
    notices: NoticeSender,
    rebuilder: Rebuilder,
    /// The received part of an interrupted transfer, if any. [`ReceiverShared::load`] takes it out to resume.
    partial: Mutex<Option<Partial>>,
    latest: Mutex<Option<IncomingStream>>,
}

/// A stream of chunks that may still be open.
#[derive(Clone)]
struct IncomingStream {
    id: Bytes,
    /// A value ends the stream. The channel closes when the stream's chunks are in [`ReceiverShared::partial`].
    stop: watch::Sender<()>,
}

struct Partial {
    id: Bytes,
    sink: SnapshotSink<LsmStore>,
}

impl SnapshotReceiver {
    pub(crate) fn new(
        store_dir: PathBuf,
        anchors: Anchors,
        store_options: lsm::Options,
        machine_options: kvorum_mvcc::Options,
        stage: Stage,
        notices: NoticeSender,
        rebuilder: Rebuilder,
    ) -> Self {
        let partial = Mutex::new(None);
        let shared = ReceiverShared {
            store_dir,
            anchors,
            store_options,
            machine_options,
            stage,
            notices,
            rebuilder,
            partial,
            latest: Mutex::default(),
        };
        SnapshotReceiver {
            shared: Arc::new(shared),
        }
    }

    /// Receives one snapshot stream. `first` carries the snapshot's ID. If no other chunk follows, the sender is only
    /// asking where to resume, and the response gives the number of the next chunk that this member needs.
    pub(crate) async fn receive(
        &self,
        first: SnapshotChunk,
        mut chunks: Streaming<SnapshotChunk>,
        peer_metrics: &PeerMetrics,
    ) -> Result<SnapshotDone, Status> {
        let offer = first
            .offer
            .ok_or_else(|| Status::invalid_argument("the first chunk of the snapshot has no offer"))?;
        let Some(next) = chunks.message().await? else {
            self.shared.end_stream_of(&offer.id).await;
            return Ok(wanting(self.shared.next_chunk(&offer.id)));
        };
        let load = self.load(offer, next, chunks, &peer_metrics.received_bytes);
        peer_metrics.snapshots_received.count(load).await
    }

    async fn load(
        &self,
        offer: SnapshotOffer,
        first: SnapshotChunk,
        mut chunks: Streaming<SnapshotChunk>,
        received_bytes: &Counter,
    ) -> Result<SnapshotDone, Status> {
        let (frames, receiver) = mpsc::channel(FRAMES_AHEAD);
        let shared = self.shared.clone();
        let mut stop = shared.begin_stream_of(offer.id.clone());
        let loading = stop.clone();
        let load = tokio::task::spawn_blocking(move || {
            let done = shared.load(offer, receiver);
            drop(loading);
            done
        });
        let mut chunk = Some(first);
        while let Some(some) = chunk {
            received_bytes.add(some.data.len() as u64);
            // Sending fails only if the `load` task has ended. Its result is returned below.
            if frames.send(some).await.is_err() {
                break;
            }
            chunk = tokio::select! {
                next = chunks.message() => next?,
                Ok(()) = stop.changed() => None,
            };
        }
        drop(frames);
        load.await
            .map_err(|_| Status::internal("loading the snapshot panicked"))?
    }
}

impl ReceiverShared {
    fn begin_stream_of(&self, id: Bytes) -> watch::Receiver<()> {
        let (stop, stopped) = watch::channel(());
        *self.latest.lock().expect("no panic while held") = Some(IncomingStream { id, stop });
        stopped
    }

    /// The sender can be back before this member has noticed the broken connection, or has stored the last chunks. The old stream
    /// then still holds all that has arrived, and the transfer would start from nothing.
    async fn end_stream_of(&self, id: &Bytes) {
        let latest = self.latest.lock().expect("no panic while held").clone();
        if let Some(stream) = latest.filter(|stream| stream.id == *id) {
            stream.stop.send_replace(());
            stream.stop.closed().await;
        }
    }

    fn next_chunk(&self, id: &Bytes) -> u64 {
        let partial = self.partial.lock().expect("no panic while held");
        partial
            .as_ref()
            .filter(|partial| partial.id == *id)
            .map_or(0, |partial| partial.sink.next_chunk())
    }

    /// Loads the chunks from `frames` into a new store. The final chunk carries the sender's Raft message and completes
    /// the snapshot. If the stream ends before that chunk, the received part is kept for the next attempt.
    fn load(
        &self,
        offer: SnapshotOffer,
        mut frames: mpsc::Receiver<SnapshotChunk>,
    ) -> Result<SnapshotDone, Status> {
        let SnapshotOffer { id, is_rebuild, .. } = offer;
        let kept = self.partial.lock().expect("no panic while held").take();
        let mut partial = match kept.filter(|partial| partial.id == id) {
            Some(partial) => partial,
            None => Partial {
                id,
                sink: self.sink()?,
            },
        };
        while let Some(chunk) = frames.blocking_recv() {
            if !chunk.message.is_empty() {
                return self.stage(partial.sink, chunk.message, is_rebuild);
            }
            let pushed = decompress_frame(chunk.data).and_then(|frame| partial.sink.push(frame));
            pushed.map_err(|error| self.failure(error))?;
        }
        let next_chunk = partial.sink.next_chunk();
        *self.partial.lock().expect("no panic while held") = Some(partial);
        Ok(wanting(next_chunk))
    }

    /// Tells a failure of this member's disk from a bad snapshot.
    fn failure(&self, error: SnapshotError) -> Status {
        let SnapshotError::Store(error) = error else {
            return Status::data_loss(error.to_string());
        };
        let status = Status::internal(format!("the receiver cannot store the snapshot: {error}"));
        self.rebuilder.note_own_failure(error);
        status
    }

    fn sink(&self) -> Result<SnapshotSink<LsmStore>, Status> {
        let begin = match self.rebuilder.is_damaged() {
            true => Installer::begin_rebuild,
            false => Installer::begin,
        };
        self.anchors
            .check()
            .map_err(|replaced| Status::unavailable(replaced.to_string()))?;
        let installer =
            begin(&self.store_dir, self.store_options.clone()).map_err(|error| self.failure(error.into()))?;
        SnapshotSink::new(installer.into_store()).map_err(|error| self.failure(error))
    }

    fn stage(
        &self,
        sink: SnapshotSink<LsmStore>,
        message: Bytes,
        is_rebuild: bool,
    ) -> Result<SnapshotDone, Status> {
        let message = kvorum_raft::decode_message(message);
        let message = message.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let machine = sink.finish(self.machine_options.clone());
        let machine = machine.map_err(|error| self.failure(error))?;
        let (term, index) = machine.applied();
        let terms = machine.terms().clone();
        let staged = self.stage.put(machine);
        let last = LogId { term, index };
        let input = match is_rebuild {
            true => Input::RebuildReceived { staged, last },
            false => Input::SnapshotReceived {
                staged,
                last,
                terms,
                message,
            },
        };
        (self.notices)(Notice::Input(input));
        Ok(COMPLETE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn later_transfer_to_a_peer_ends_the_earlier_one_and_waits_for_it() {
        let outgoing = Outgoing::default();
        let (ended, mut order) = mpsc::unbounded_channel();
        let start = |name: &'static str, peer: u64, frames: usize| {
            let is_replaced = Arc::new(AtomicBool::new(false));
            let ended = ended.clone();
            outgoing.replace(&Handle::current(), peer, is_replaced.clone(), async move {
                for _ in 0..frames {
                    tokio::task::yield_now().await;
                }
                ended
                    .send((name, is_replaced.load(Ordering::Relaxed)))
                    .expect("the test waits");
            });
        };
        start("earlier", 1, 10);
        start("later", 1, 0);
        start("to another peer", 2, 0);
        for expected in [("to another peer", false), ("earlier", true), ("later", false)] {
            assert_eq!(order.recv().await, Some(expected));
        }
    }
}
