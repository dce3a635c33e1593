//! Sends and receives [`TermMessage`]s, and takes the runtime's reports about connections.
//!
//! [`Input`](crate::Input) and [`Effect`] are released and exhaustive, so these have methods of their own. A runtime that
//! calls none of them gets the protocol of 0.3.0.

use std::collections::BTreeMap;

use kvorum_raft::{MemberId, Micros, Term};

use crate::interface::Effect;
use crate::node::Node;
use crate::wire::{TermBody, TermMessage};

#[derive(Debug, Default)]
pub(crate) struct TermMessages {
    /// The feature level that this member and each peer could both run when they were last connected.
    levels: BTreeMap<MemberId, u32>,
    outbox: Vec<TermMessage>,
    announce_at: Micros,
}

impl Node {
    /// A connection to `peer` has opened, and its Hello names this feature level. A runtime that reports this must also
    /// call [`Node::take_term_messages`].
    pub fn peer_connected(&mut self, peer: MemberId, feature_level: u32) {
        let level = feature_level.min(self.options.record.feature_level);
        self.term_messages.levels.insert(peer, level);
    }

    /// The connections of `peer` have closed, and each of its addresses refused a new one (EL15).
    pub fn peer_refused(&mut self, now: Micros, peer: MemberId, out: &mut Vec<Effect>) {
        let context = &mut self.context(now, out);
        self.with_raft(context, |raft, now, effects| {
            raft.connection_refused(now, peer, effects)
        });
        self.end_step(context);
    }

    /// The messages to send after the effects of the last steps. The runtime treats them as those of [`Effect::Send`].
    pub fn take_term_messages(&mut self) -> std::vec::Drain<'_, TermMessage> {
        self.term_messages.outbox.drain(..)
    }

    /// A peer's message, from an authenticated connection.
    pub fn receive_term_message(&mut self, now: Micros, message: TermMessage, out: &mut Vec<Effect>) {
        let TermMessage { from, to, term, body } = message;
        if to != self.id() {
            return;
        }
        let context = &mut self.context(now, out);
        match body {
            TermBody::Announcement(announcement) => self.raft.note_announcement(from, term, announcement),
            TermBody::Forward { id, commands } => self.forwarded_in_term(context, from, term, id, commands),
            TermBody::Recall(up_to) => self.recall_received(from, term, up_to),
            TermBody::Recalled { up_to, last } => self.recall_answered(context, term, up_to, last),
            TermBody::Room(room) => self.deletions.budget.note_peer(from, room, self.now),
            TermBody::Abandon(number) => self.writes.drop_gathered(from, number),
        }
        self.end_step(context);
    }

    pub(crate) fn reads_term_messages(&self, peer: MemberId) -> bool {
        self.common_level(peer) >= TermMessage::FEATURE_LEVEL
    }

    fn common_level(&self, peer: MemberId) -> u32 {
        self.term_messages.levels.get(&peer).copied().unwrap_or(0)
    }

    /// Sends `body`, if the receiver can read it.
    pub(crate) fn send_in_term(&mut self, to: MemberId, term: Term, body: TermBody) {
        if self.common_level(to) >= body.feature_level() {
            let from = self.id();
            self.term_messages
                .outbox
                .push(TermMessage { from, to, term, body });
        }
    }

    /// Sends the leader's announcements once per heartbeat interval (EL14). Called at each sweep.
    pub(crate) fn announce_succession(&mut self) {
        if !self.raft.is_leader() || self.now < self.term_messages.announce_at {
            return;
        }
        self.term_messages.announce_at = self.now + self.options.raft.heartbeat_interval;
        for (voter, announcement) in self.raft.announcements() {
            self.send_in_term(voter, self.raft.term(), TermBody::Announcement(announcement));
        }
    }
}
