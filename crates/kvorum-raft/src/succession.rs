//! Replaces a lost leader without the wait for a random timeout (EL14–EL17).
//!
//! A leader announces to each voter whether it reads from a lease, and the voter's rank among its successors. When the
//! leader falls silent or refuses a connection, the voters campaign in the order of their ranks.
//!
//! Ranks only decide when a member asks for pre-votes, so a wrong one costs time and nothing else. Safety depends on one
//! rule: a follower leaves its leader before T_min only if that leader has announced, in this term, that it has no lease.

use std::cmp::Reverse;

use crate::raft::{Raft, State};
use crate::types::{LogId, MemberId, Micros, Term};

/// How many ranks have their turn within one heartbeat interval.
const TURNS_PER_HEARTBEAT: u64 = 4;
/// How often a member asks for pre-votes in its first round, which lasts one heartbeat interval.
const REQUESTS_PER_ROUND: u64 = 16;

/// What a leader tells a voter for the case that the leader is lost. It is valid in the leader's term only (EL14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Announcement {
    /// Whether the leader may hold a lease at any time of its term (RD6).
    pub uses_lease: bool,
    /// The number of voters that campaign before the receiver.
    pub rank: u8,
}

/// The state of a member that has an announcement of this term's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Succession {
    announcement: Announcement,
    turn: Turn,
}

/// The first round of pre-votes after the loss of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Turn {
    /// It begins at this time, unless a message of the leader arrives before.
    Awaited(Micros),
    /// It has begun.
    Running { repeat_at: Micros, ends_at: Micros },
    /// The random timeout applies.
    Over,
}

impl Succession {
    pub fn forget_times(&mut self) {
        self.turn = match self.turn {
            Turn::Awaited(_) => Turn::Awaited(0),
            Turn::Running { .. } => Turn::Running {
                repeat_at: 0,
                ends_at: 0,
            },
            Turn::Over => Turn::Over,
        };
    }
}

impl Raft {
    /// At a leader: the announcement for each other voter. The runtime sends them once per heartbeat interval, with the
    /// current term. They may be lost, late or repeated.
    pub fn announcements(&self) -> Vec<(MemberId, Announcement)> {
        let Some(leader) = self.as_leader() else {
            return Vec::new();
        };
        let configuration = self.log.configuration();
        let since = self.active_since();
        let mut voters: Vec<_> = leader.peers.iter().collect();
        voters.retain(|(id, peer)| configuration.is_voter(**id) && !peer.conflicts);
        voters.sort_by_key(|(_, peer)| Reverse((peer.could_lead(since), peer.matched)));
        let uses_lease = self.options.lease_reads;
        let ranked = voters.into_iter().zip(0..=u8::MAX);
        ranked
            .map(|((id, _), rank)| (*id, Announcement { uses_lease, rank }))
            .collect()
    }

    /// Takes the announcement that `from` has sent in `term`. It does not count as contact with the leader.
    pub fn note_announcement(&mut self, from: MemberId, term: Term, announcement: Announcement) {
        // Without pre-votes, one member's early campaign would raise the term.
        if self.options.pre_vote && term == self.hard_state.term && self.follows(from) {
            let turn = self.succession.map_or(Turn::Over, |succession| succession.turn);
            self.succession = Some(Succession { announcement, turn });
            self.await_turn();
        }
    }

    /// EL15.
    pub(crate) fn on_connection_refused(&mut self, peer: MemberId) {
        let has_no_lease = self
            .succession
            .is_some_and(|succession| !succession.announcement.uses_lease);
        if has_no_lease && self.follows(peer) {
            self.leave_leader();
        }
    }

    fn follows(&self, id: MemberId) -> bool {
        id != 0 && self.leader == id && !self.is_leader()
    }

    /// Ends the commitment of EL5 until the leader's next message. The silence after a start stays (RS6).
    fn leave_leader(&mut self) {
        self.clock.promised = None;
        let at = self.clock.now.max(self.clock.silent_until) + self.delay_of_rank();
        if let Some(Turn::Awaited(planned)) = self.turn() {
            self.set_turn(Turn::Awaited(planned.min(at)));
        }
    }

    /// EL16: the turns begin T_min after the leader's last message.
    pub(crate) fn await_turn(&mut self) {
        if let Some((_, heard_at)) = self.clock.promised {
            self.set_turn(Turn::Awaited(heard_at + self.clock.t_min + self.delay_of_rank()));
        }
    }

    fn delay_of_rank(&self) -> Micros {
        let rank = self
            .succession
            .map_or(0, |succession| succession.announcement.rank);
        let delay = u64::from(rank) * self.options.heartbeat_interval / TURNS_PER_HEARTBEAT;
        delay.min(self.clock.t_min)
    }

    fn turn(&self) -> Option<Turn> {
        self.succession.map(|succession| succession.turn)
    }

    fn set_turn(&mut self, turn: Turn) {
        if let Some(succession) = &mut self.succession {
            succession.turn = turn;
        }
    }

    /// When a member that does not lead asks for votes next.
    pub(crate) fn election_due(&self) -> Micros {
        match self.turn() {
            Some(Turn::Awaited(at) | Turn::Running { repeat_at: at, .. }) => at,
            Some(Turn::Over) | None => self.clock.election_at,
        }
    }

    /// Campaigns if that is due.
    pub(crate) fn tick_election(&mut self) {
        let now = self.clock.now;
        if now < self.election_due() || self.clock.is_silent() {
            return;
        }
        match self.turn() {
            Some(Turn::Awaited(_)) => {
                self.time_out();
                self.continue_turn(now + self.options.heartbeat_interval);
            }
            // EL17: the voters lose the leader at slightly different times, and refuse until then.
            Some(Turn::Running { ends_at, .. }) if now < ends_at && self.may_campaign() => {
                self.repeat_pre_vote();
                self.continue_turn(ends_at);
            }
            Some(Turn::Running { .. }) => self.set_turn(Turn::Over),
            Some(Turn::Over) | None => self.time_out(),
        }
    }

    fn continue_turn(&mut self, ends_at: Micros) {
        let repeat_at = self.clock.now + self.options.heartbeat_interval.div_ceil(REQUESTS_PER_ROUND);
        self.set_turn(match self.state {
            State::PreCandidate(_) => Turn::Running { repeat_at, ends_at },
            _ => Turn::Over,
        });
    }

    /// EL17: whether this member refuses the pre-vote of `rival` in favour of its own first round. Two pre-candidates with
    /// equal logs would grant each other's, and then split the vote.
    pub(crate) fn precedes(&self, rival: MemberId, last: LogId) -> bool {
        matches!(self.turn(), Some(Turn::Running { .. }))
            && matches!(self.state, State::PreCandidate(_))
            && last == self.log.last()
            && self.options.id < rival
    }
}
