//! Sends and receives the messages that are valid in one term ([`TermBody`]).

use kvorum_raft::{MemberId, Term};

use crate::replica::{Context, Replica};
use crate::wire::{PeerBody, TermBody};

impl Context<'_> {
    pub(crate) fn send_in_term(&mut self, to: MemberId, term: Term, body: TermBody) {
        self.send(to, PeerBody::InTerm { term, body });
    }
}

impl Replica {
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

    /// Sends the leader's announcements once per heartbeat interval (EL14). Called at each sweep.
    pub(crate) fn announce_succession(&mut self, context: &mut Context<'_>) {
        if !self.raft.is_leader() || self.now < self.announce_at {
            return;
        }
        self.announce_at = self.now + self.options.raft.heartbeat_interval;
        for (voter, announcement) in self.raft.announcements() {
            context.send_in_term(voter, self.raft.term(), TermBody::Announcement(announcement));
        }
    }
}
