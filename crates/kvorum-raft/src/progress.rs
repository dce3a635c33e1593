//! What a leader knows of one peer: how far it has the log, and how the stream to it stands (RP1).
//!
//! Invariants: match < next; the window stays within its limits; a new epoch at each entry into probe, so that
//! answers of an earlier stream move nothing but match.

use std::collections::VecDeque;

use crate::ack_time::AckTime;
use crate::types::{Index, LogId, Micros};

/// The most heartbeats for reads that a peer may leave unanswered before it gets no further ones (RD8).
const READ_ROUNDS_MAX: usize = 32;

/// How the stream to a peer stands.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stream {
    /// One append at a time, until one is accepted.
    Probe {
        /// An append is out, or the peer was reported unreachable. Only appends without data follow (RP2).
        paused: bool,
    },
    /// Appends are pipelined within the window.
    Replicate,
    /// The log no longer reaches back far enough, or cannot be read.
    Snapshot(Transfer),
}

/// The stages of a snapshot on its way to a peer (SN1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Transfer {
    /// To be asked for as soon as the peer is active.
    Wanted,
    /// The shell builds it.
    Building,
    /// The shell streams it.
    Sending(LogId),
    /// The peer has all of it and installs it; without a sign of that until the deadline, probe.
    Sent(LogId, Micros),
    /// Probe at the next heartbeat's answer.
    Failed,
}

/// Entries that the shell reads for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerFetch {
    pub id: u64,
    pub epoch: u64,
    pub from: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    /// The peer's log equals ours up to here, durably.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    pub stream: Stream,
    /// Names the stream; see the module.
    pub epoch: u64,
    /// `matched` when the epoch began: every message of the epoch was sent after the peer acknowledged it (RS7).
    pub epoch_matched: Index,
    /// (last index, bytes) of appends in flight.
    window: VecDeque<(Index, usize)>,
    window_bytes: usize,
    pub fetch: Option<PeerFetch>,
    /// The first entry of the last read for it that failed, or 0. Its snapshot must cover that entry (RP9).
    pub unreadable: Index,
    /// An append is due even without entries (RP2).
    pub poked: bool,
    /// The earliest time of the next such append.
    poke_from: Micros,
    pub ack_time: AckTime,
    /// The commit index that the peer was told, as far as it has the entries (RP10).
    pub told_commit: Index,
    /// The newest read round that it confirmed.
    pub round: u64,
    /// The rounds that it was sent for the sake of reads, and has not confirmed.
    read_rounds: VecDeque<u64>,
    /// When it last answered something sent in this term.
    pub contact: Option<Micros>,
    /// Its boot nonce, once known.
    pub boot: Option<u64>,
    /// The end of what it was sent in this term: beyond it, it has confirmed nothing of this log (RP5).
    sent_up_to: Index,
    /// It lost data when this epoch began: acknowledgements of earlier ones are void (RS7).
    honest_since: u64,
    /// It has committed another history; it is neither fed nor counted (RS8).
    pub conflicts: bool,
    /// It says that it could not lead now (FL4).
    pub is_hindered: bool,
}

impl Progress {
    /// A peer of a new leader, or a new peer: match 0, next last+1, probe (RP1).
    pub fn new(last: Index, epoch: u64) -> Progress {
        Progress {
            matched: 0,
            next: last + 1,
            stream: Stream::Probe { paused: false },
            epoch,
            epoch_matched: 0,
            window: VecDeque::new(),
            window_bytes: 0,
            fetch: None,
            unreadable: 0,
            poked: false,
            poke_from: 0,
            ack_time: AckTime::default(),
            told_commit: 0,
            round: 0,
            read_rounds: VecDeque::new(),
            contact: None,
            boot: None,
            sent_up_to: 0,
            honest_since: 0,
            conflicts: false,
            is_hindered: false,
        }
    }

    /// What counts towards a commit.
    pub fn counted_match(&self) -> Index {
        if self.conflicts { 0 } else { self.matched }
    }

    /// Whether it answered since `since`.
    pub fn is_active(&self, since: Micros) -> bool {
        !self.conflicts && self.contact.is_some_and(|at| at >= since)
    }

    pub fn is_replicating(&self) -> bool {
        self.stream == Stream::Replicate && !self.conflicts
    }

    /// Whether leadership may be handed to it (TR1).
    pub fn could_lead(&self, since: Micros) -> bool {
        self.is_active(since) && self.is_replicating() && !self.is_hindered
    }

    /// Makes an append due, unless that was done less than `pause` ago (RP2).
    pub fn poke(&mut self, now: Micros, pause: Micros) {
        if now >= self.poke_from {
            self.poked = true;
            self.poke_from = now + pause;
        }
    }

    /// Records that the peer gets the heartbeat of a round for reads. Returns `false` if it is too far behind for that (RD8).
    pub fn joins_read_round(&mut self, round: u64) -> bool {
        let has_room = self.read_rounds.len() < READ_ROUNDS_MAX;
        if has_room {
            self.read_rounds.push_back(round);
        }
        has_room
    }

    /// Records a response to `round`, which also confirms the earlier rounds.
    pub fn confirm_round(&mut self, round: u64) {
        self.round = self.round.max(round);
        while self.read_rounds.pop_front_if(|sent| *sent <= round).is_some() {}
    }

    /// Sets every remembered time to nothing.
    pub fn forget_times(&mut self) {
        self.contact = self.contact.map(|_| 0);
        self.poke_from = 0;
        self.ack_time = AckTime::default();
        if let Stream::Snapshot(Transfer::Sent(_, deadline)) = &mut self.stream {
            *deadline = 0;
        }
    }

    /// Enters probe, in a new epoch.
    pub fn probe(&mut self, epoch: u64, next: Index, paused: bool) {
        self.leave_stream();
        self.epoch = epoch;
        self.epoch_matched = self.matched;
        self.next = next.max(self.matched + 1);
        self.stream = Stream::Probe { paused };
    }

    /// It no longer has what it acknowledged: whatever it said before is forgotten, and it is fed like a new member,
    /// from `next` on (RS7).
    pub fn start_over(&mut self, epoch: u64, next: Index) {
        self.matched = 0;
        self.honest_since = epoch;
        self.probe(epoch, next, false);
    }

    /// An append or a snapshot that ends at `index` goes to it.
    pub fn note_sent(&mut self, index: Index) {
        self.sent_up_to = self.sent_up_to.max(index);
    }

    /// Whether an acknowledgement of this epoch up to `index` says that the logs are equal there.
    pub fn confirms(&self, epoch: u64, index: Index) -> bool {
        epoch >= self.honest_since && index <= self.sent_up_to
    }

    /// The peer's log joins ours at `matched`: entries flow.
    pub fn replicate(&mut self) {
        self.leave_stream();
        self.next = self.matched + 1;
        self.stream = Stream::Replicate;
    }

    /// Only a snapshot can help.
    pub fn want_snapshot(&mut self) {
        self.leave_stream();
        self.stream = Stream::Snapshot(Transfer::Wanted);
    }

    fn leave_stream(&mut self) {
        self.window.clear();
        self.window_bytes = 0;
        self.fetch = None;
        self.poked = false;
        self.ack_time.cancel();
        // What was told beyond its log went with messages that it did not take.
        self.told_commit = self.told_commit.min(self.matched);
    }

    /// The peer acknowledged everything up to `index`. True if that is news.
    pub fn acknowledge(&mut self, index: Index) -> bool {
        let news = index > self.matched;
        if news {
            self.matched = index;
            self.next = self.next.max(index + 1);
        }
        news
    }

    /// Appends up to `index` arrived: their place in the window is free.
    pub fn free_window(&mut self, index: Index) {
        while self.window.front().is_some_and(|&(last, _)| last <= index) {
            if let Some((_, bytes)) = self.window.pop_front() {
                self.window_bytes -= bytes;
            }
        }
    }

    /// Whether nothing may be sent now. The append that fills the window may be larger than its rest.
    pub fn is_window_full(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.window.len() >= messages_max || self.window_bytes >= bytes_max
    }

    /// An append with entries up to `last` is out.
    pub fn sent(&mut self, last: Index, bytes: usize) {
        self.window.push_back((last, bytes));
        self.window_bytes += bytes;
        self.next = last + 1;
    }

    /// The first index that must not be purged for this peer's sake (LG4), less one.
    pub fn needs_above(&self) -> Index {
        match self.stream {
            Stream::Snapshot(Transfer::Sending(id) | Transfer::Sent(id, _)) => self.matched.max(id.index),
            _ => self.matched,
        }
    }

    /// The structure's own invariants; the error names the broken one.
    pub fn check(&self, last: Index, messages_max: usize, bytes_max: usize) -> Result<(), String> {
        if self.matched >= self.next || self.next > last + 1 {
            return Err(format!(
                "match {} < next {} ≤ last {last} + 1 does not hold",
                self.matched, self.next
            ));
        }
        let newest = self.window.back().map_or(0, |&(_, bytes)| bytes);
        if self.window.len() > messages_max || (newest > 0 && self.window_bytes - newest >= bytes_max) {
            return Err(format!(
                "{} appends, {} bytes are in flight",
                self.window.len(),
                self.window_bytes
            ));
        }
        Ok(())
    }

    /// Appends and bytes in flight.
    pub fn in_flight(&self) -> (usize, usize) {
        (self.window.len(), self.window_bytes)
    }
}
