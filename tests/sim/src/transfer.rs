//! Snapshots on their way from member to member: the state machine's own frames, cut into pieces, each answered
//! before the next is sent. A transfer that broke off is taken up again at the chunk that is missing, a few times; then the
//! core begins another.

use bytes::{Bytes, BytesMut};
use kvorum_mvcc::{MemView, SnapshotError, SnapshotReader, SnapshotSink, Store, StoreError, Terms};
use kvorum_raft::{LogId, MemberId, Message, MessageBody};
use kvorum_replica::peers::Tries;
use kvorum_replica::{Input, PeerBody, PeerMessage};

use crate::bugs::Bug;
use crate::damage::{REBUILD_TERM, Rot};
use crate::env::{Env, Event, ProcessEvent};
use crate::marks::Mark;
use crate::network::{Frame, HostId, SnapshotName};
use crate::process::Process;
use crate::store::SimStore;
use crate::trials::Trial;

/// Largest piece: small, so that even small states take several.
const PIECE_BYTES: usize = 4096;

/// One transfer to a peer.
#[derive(Debug)]
pub(crate) struct Outgoing {
    peer: MemberId,
    /// Where the peer was found.
    host: HostId,
    /// Another one for each try.
    stream: u64,
    tries: Tries,
    name: SnapshotName,
    reader: SnapshotReader<MemView>,
    message: Bytes,
    /// The piece that is under way, and what is left of its frame. The offer has number 0.
    number: u64,
    rest: Bytes,
    ending: bool,
}

impl Outgoing {
    fn is_rebuild(&self) -> bool {
        self.name.1 == REBUILD_TERM
    }
}

/// The transfer from a peer; what came stays when it breaks off.
#[derive(Debug)]
pub(crate) struct Incoming {
    from: HostId,
    stream: u64,
    name: SnapshotName,
    next: u64,
    frame: BytesMut,
    sink: SnapshotSink<SimStore>,
    is_resumed: bool,
}

impl Process {
    /// Begins to stream the view that was opened for this message's receiver.
    pub(crate) fn send_snapshot(&mut self, env: &mut Env, message: Message) {
        let peer = message.to;
        let Some(reader) = self.views.remove(&peer) else {
            return self.push(env, Input::SnapshotSent { peer, ok: false });
        };
        self.start_transfer(env, message, reader);
    }

    /// Whether this member sends a snapshot to `peer`, or one for a rebuild to anybody.
    pub(crate) fn is_busy_for(&self, peer: MemberId) -> bool {
        self.outgoing
            .iter()
            .any(|out| out.peer == peer || out.is_rebuild())
    }

    pub(crate) fn start_transfer(
        &mut self,
        env: &mut Env,
        message: Message,
        reader: SnapshotReader<MemView>,
    ) {
        let peer = message.to;
        self.note_space(env);
        self.outgoing.retain(|other| other.peer != peer);
        let last = match &message.body {
            MessageBody::Snapshot { meta, .. } => meta.last,
            _ => LogId::default(),
        };
        let name = (self.id, message.term, last);
        let message = PeerMessage {
            from: self.id,
            to: peer,
            body: PeerBody::Raft(message),
        }
        .encode();
        let stream = env.random.next();
        self.outgoing.push(Outgoing {
            peer,
            host: 0,
            stream,
            tries: Tries::default(),
            name,
            reader,
            message,
            number: 0,
            rest: Bytes::new(),
            ending: false,
        });
        self.try_transfer(env, stream);
    }

    /// Tells the replica how much log it may keep for transfers.
    fn note_space(&mut self, env: &Env) {
        if self.space.is_none() && !env.has_bug_of(Trial::SlowTransfer) {
            let free_bytes = if self.log_exhausted { 0 } else { 1 << 30 };
            // These stores are so small that their size says little about the time of a transfer.
            let store_bytes = self.machine().store().disk_bytes().max(64 << 10);
            self.assembly.replica.note_space(free_bytes, store_bytes);
        }
    }

    /// A transfer has ended. The core hears of those that it asked for.
    fn transfer_ended(&mut self, env: &mut Env, at: usize, ok: bool) {
        let out = self.outgoing.remove(at);
        if !out.is_rebuild() {
            self.push(env, Input::SnapshotSent { peer: out.peer, ok });
        }
    }

    /// A leader's transfers end with its term, and without a report (SN1).
    fn end_obsolete_transfers(&mut self) {
        let term = self.replica().raft().term();
        self.outgoing.retain(|out| out.is_rebuild() || out.name.1 == term);
    }

    /// Calls the receiver, if it was not tried too often.
    pub(crate) fn try_transfer(&mut self, env: &mut Env, stream: u64) {
        self.end_obsolete_transfers();
        let Some(at) = self.outgoing.iter().position(|out| out.stream == stream) else {
            return;
        };
        let peer = self.outgoing[at].peer;
        let mut peers = self.net.links.peers(self.clock.local(env.now));
        let addresses = peers.remove(&peer).unwrap_or_default();
        match self.outgoing[at].tries.next(&addresses) {
            Some(address) => self.call_for_transfer(env, peer, address.to_owned(), stream),
            None => self.transfer_ended(env, at, false),
        }
    }

    /// The receiver was found on this machine, and is asked what it has.
    pub(crate) fn offer(&mut self, env: &mut Env, stream: u64, host: HostId) {
        let Some(out) = self.outgoing.iter_mut().find(|out| out.stream == stream) else {
            return;
        };
        (out.host, out.number) = (host, 0);
        env.note(format_args!("{} offers a snapshot to {}", self.id, out.peer));
        let name = out.name;
        self.send_of_transfer(env, host, stream, 0, Frame::Offer { stream, name });
    }

    /// The receiver wants what follows this chunk.
    pub(crate) fn wanted_from(&mut self, env: &mut Env, stream: u64, chunk: u64) {
        let Some(out) = self
            .outgoing
            .iter_mut()
            .find(|out| out.stream == stream && out.number == 0)
        else {
            return;
        };
        out.tries.resumes_at(chunk);
        match chunk {
            0 => out.reader.restart(),
            chunk => out.reader.resume(chunk),
        }
        (out.number, out.rest, out.ending) = (1, Bytes::new(), false);
        self.send_piece(env, stream);
    }

    fn send_of_transfer(&mut self, env: &mut Env, host: HostId, stream: u64, sent: u64, frame: Frame) {
        // States have few chunks; this is how a transfer breaks off after one of them.
        let is_stormy = env.net.bad_weather || env.net.is_divided();
        if !(is_stormy && matches!(frame, Frame::End { .. }) && env.random.one_in(4)) {
            env.transmit(self.host, host, frame);
        }
        let patience = 2 * env.profile.wait_unit();
        self.after(env, patience, ProcessEvent::TransferTimeout { stream, sent });
        if !env.calm && env.random.one_in(40) {
            // Transfers are short; this is how some of them are hit.
            let host = if env.random.one_in(2) { self.host } else { host };
            let power = env.random.one_in(2);
            let delay = env.random.about(env.profile.link * 4);
            env.schedule(delay, Event::Crash { host, power });
        }
    }

    fn send_piece(&mut self, env: &mut Env, stream: u64) {
        self.end_obsolete_transfers();
        // A snapshot reads the whole store.
        if self.rot == Rot::Hidden {
            self.find_damage(env);
        }
        if self.knows_damage()
            && let Some(at) = self.outgoing.iter().position(|out| out.stream == stream)
        {
            return self.transfer_ended(env, at, false);
        }
        let Some(out) = self.outgoing.iter_mut().find(|out| out.stream == stream) else {
            return;
        };
        if out.rest.is_empty() {
            match out.reader.next_frame() {
                Ok(Some(frame)) => out.rest = frame,
                Ok(None) => out.ending = true,
                Err(error) => {
                    return env.fail(format!("member {}: a snapshot cannot be read: {error}", self.id));
                }
            }
        }
        let frame = if out.ending {
            Frame::End {
                stream,
                number: out.number,
                message: out.message.clone(),
            }
        } else {
            let bytes = out.rest.split_to(out.rest.len().min(PIECE_BYTES));
            Frame::Piece {
                stream,
                number: out.number,
                bytes,
                last: out.rest.is_empty(),
            }
        };
        let (host, sent) = (out.host, out.number);
        self.send_of_transfer(env, host, stream, sent, frame);
    }

    /// The receiver has a piece, or all.
    pub(crate) fn piece_received(&mut self, env: &mut Env, stream: u64, next: u64) {
        let Some(at) = self
            .outgoing
            .iter()
            .position(|out| out.stream == stream && out.number + 1 == next)
        else {
            return;
        };
        if self.outgoing[at].ending {
            return self.transfer_ended(env, at, true);
        }
        self.assembly
            .replica
            .note_snapshot_progress(self.outgoing[at].peer);
        self.outgoing[at].number = next;
        self.send_piece(env, stream);
    }

    /// The receiver does not want it, or nothing was heard for too long since piece `sent`.
    pub(crate) fn transfer_failed(&mut self, env: &mut Env, stream: u64, sent: Option<u64>) {
        let failed = |out: &Outgoing| out.stream == stream && sent.is_none_or(|sent| sent == out.number);
        if let Some(out) = self.outgoing.iter_mut().find(|out| failed(out)) {
            env.note(format_args!("{}'s snapshot for {} breaks off", self.id, out.peer));
            env.reach(Mark::SnapshotInterrupted);
            let stream = env.random.next();
            out.stream = stream;
            self.after(env, Tries::PAUSE, ProcessEvent::Transfer { stream });
        }
    }

    /// A snapshot is to come. What came of it before is kept.
    pub(crate) fn offered(&mut self, env: &mut Env, from: HostId, stream: u64, name: SnapshotName) {
        let kept = self.incoming.take();
        if kept.is_some() {
            env.reach(Mark::SnapshotInterrupted);
        }
        let kept = kept.filter(|kept| kept.name == name && kept.sink.next_chunk() > 0);
        let is_resumed = kept.is_some();
        if is_resumed {
            env.reach(Mark::SnapshotResumed);
        }
        let sink = kept.map_or_else(
            || {
                SnapshotSink::new(SimStore::new(self.machine().store().volume()))
                    .expect("a new store is empty")
            },
            |kept| kept.sink,
        );
        let chunk = sink.next_chunk();
        env.note(format_args!("{} wants a snapshot from chunk {chunk} on", self.id));
        self.incoming = Some(Incoming {
            from,
            stream,
            name,
            next: 1,
            frame: BytesMut::new(),
            sink,
            is_resumed,
        });
        env.transmit(self.host, from, Frame::Wanted { stream, chunk });
    }

    /// A piece came.
    pub(crate) fn piece(
        &mut self,
        env: &mut Env,
        from: HostId,
        stream: u64,
        number: u64,
        bytes: &[u8],
        last: bool,
    ) {
        let fits = |incoming: &&mut Incoming| {
            (incoming.from, incoming.stream, incoming.next) == (from, stream, number)
        };
        let Some(incoming) = self.incoming.as_mut().filter(fits) else {
            return env.transmit(self.host, from, Frame::Declined { stream });
        };
        incoming.frame.extend_from_slice(bytes);
        incoming.next += 1;
        if last {
            let frame = incoming.frame.split().freeze();
            let taken = incoming.sink.push(frame);
            if taken == Err(SnapshotError::Store(StoreError::NoSpace))
                || taken.is_err() && incoming.is_resumed
            {
                // The disk is full, or the sender has removed history meanwhile. The snapshot comes anew.
                self.incoming = None;
                return env.transmit(self.host, from, Frame::Declined { stream });
            }
            if let Err(error) = taken {
                return env.fail(format!(
                    "member {}: a snapshot's frame is refused: {error}",
                    self.id
                ));
            }
        }
        env.transmit(
            self.host,
            from,
            Frame::Received {
                stream,
                next: number + 1,
            },
        );
    }

    /// All pieces came.
    pub(crate) fn transfer_ends(
        &mut self,
        env: &mut Env,
        from: HostId,
        stream: u64,
        number: u64,
        message: Bytes,
    ) {
        let fits = |incoming: &mut Incoming| (incoming.stream, incoming.next) == (stream, number);
        let Some(incoming) = self.incoming.take_if(fits) else {
            return env.transmit(self.host, from, Frame::Declined { stream });
        };
        let PeerBody::Raft(message) = PeerMessage::decode(message).expect("it was encoded here").body else {
            unreachable!("transfers carry a message of the core");
        };
        match incoming.sink.finish(self.machine_options()) {
            Ok(machine) => {
                let (term, index) = machine.applied();
                let terms = match env.has_bug(Bug::SnapshotNotCompared) {
                    true => Terms::default(),
                    false => machine.terms().clone(),
                };
                self.staged_count += 1;
                let staged = self.staged_count;
                self.staged.insert(staged, machine);
                let last = LogId { term, index };
                let input = match message.term {
                    REBUILD_TERM => Input::RebuildReceived { staged, last },
                    _ => Input::SnapshotReceived {
                        staged,
                        last,
                        terms,
                        message,
                    },
                };
                self.push(env, input);
                env.transmit(
                    self.host,
                    from,
                    Frame::Received {
                        stream,
                        next: number + 1,
                    },
                );
            }
            Err(SnapshotError::Store(StoreError::NoSpace)) => {
                env.transmit(self.host, from, Frame::Declined { stream })
            }
            Err(error) => env.fail(format!(
                "member {}: a whole snapshot is refused: {error}",
                self.id
            )),
        }
    }
}
