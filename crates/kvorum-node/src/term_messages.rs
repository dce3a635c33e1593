//! Sends and receives the messages that are valid in one term ([`TermBody`]).

use std::collections::BTreeMap;

use kvorum_raft::{MemberId, Micros, Term};

use crate::node::{Context, Node};
use crate::wire::{PeerBody, TermBody};

#[derive(Debug, Default)]
pub(crate) struct TermMessages {
    /// The feature level that this member and each peer could both run when they were last connected.
    levels: BTreeMap<MemberId, u32>,
    announce_at: Micros,
}

impl Node {
    /// A connection to `peer` has opened, and its Hello names this feature level.
    pub fn peer_connected(&mut self, peer: MemberId, feature_level: u32) {
        let level = feature_level.min(self.options.record.feature_level);
        self.term_messages.levels.insert(peer, level);
    }

    pub(crate) fn term_message(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        term: Term,
        body: TermBody,
    ) {
        match body {
            TermBody::Announcement(announcement) => self.raft.note_announcement(from, term, announcement),
            TermBody::Forward { id, commands } => self.forwarded_in_term(context, from, term, id, commands),
            TermBody::Recall(up_to) => self.recall_received(context, from, term, up_to),
            TermBody::Recalled { up_to, last } => self.recall_answered(context, term, up_to, last),
            TermBody::Room(room) => self.deletions.budget.note_peer(from, room, self.now),
            TermBody::Abandon(number) => self.writes.drop_gathered(from, number),
        }
    }

    pub(crate) fn reads_term_messages(&self, peer: MemberId) -> bool {
        self.common_level(peer) >= TermBody::FIRST_LEVEL
    }

    fn common_level(&self, peer: MemberId) -> u32 {
        self.term_messages.levels.get(&peer).copied().unwrap_or(0)
    }

    /// Sends `body`, if the receiver can read it.
    pub(crate) fn send_in_term(&self, context: &mut Context<'_>, to: MemberId, term: Term, body: TermBody) {
        if self.common_level(to) >= body.feature_level() {
            context.send(to, PeerBody::InTerm { term, body });
        }
    }

    /// Sends the leader's announcements once per heartbeat interval (EL14). Called at each sweep.
    pub(crate) fn announce_succession(&mut self, context: &mut Context<'_>) {
        if !self.raft.is_leader() || self.now < self.term_messages.announce_at {
            return;
        }
        self.term_messages.announce_at = self.now + self.options.raft.heartbeat_interval;
        for (voter, announcement) in self.raft.announcements() {
            self.send_in_term(
                context,
                voter,
                self.raft.term(),
                TermBody::Announcement(announcement),
            );
        }
    }
}
