//! How long a member lets an election run before it starts another one (EL18–EL22, FL4, FL5).
//!
//! An election needs two writes in a row: the candidate's vote, and then those of its voters. On slow disks, that takes longer
//! than an election timeout, and each new term would discard the votes of the one before it.
//!
//! These rules only postpone campaigns, so safety does not depend on them. T_min, on which leases rely, never changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::message::{Message, MessageBody};
use crate::raft::Raft;
use crate::types::{HardState, LogId, MemberId, Micros, Seq, Term};

/// The most election timeouts that one election may last.
const TIMEOUTS_MAX: u64 = 8;

/// A member's record of the elections since it last had a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ElectionBackoff {
    /// The term of the newest election in which this member took part, or 0.
    term: Term,
    /// How many earlier elections have failed although a quorum was reachable.
    failures: u32,
    /// The members that have responded to this one since the last of those failures.
    reachable: BTreeSet<MemberId>,
    /// The write of the own term and vote, until it is durable.
    write: Option<VoteWrite>,
    /// How often the election timeout may pass before a new campaign begins.
    timeouts: u64,
    /// How often it has passed in this election.
    passed: u64,
    /// Whether another candidate of this term should begin the next election (EL21).
    has_better_rival: bool,
    /// Whether this member has no vote in the running election, and one with an older log campaigns (EL22).
    has_stale_candidate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct VoteWrite {
    seq: Seq,
    issued_at: Micros,
}

impl ElectionBackoff {
    /// Whether the own term or vote is still on its way to the disk.
    pub fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Records a message. Only a response shows that the link to its sender works in both directions.
    pub fn note_contact(&mut self, message: &Message) {
        let is_response = matches!(
            message.body,
            MessageBody::VoteReply { .. } | MessageBody::HigherTerm
        );
        if is_response && self.term != 0 {
            self.reachable.insert(message.from);
        }
    }

    /// Forgets the elections, because there is a leader.
    pub fn reset(&mut self) {
        if self.term != 0 {
            *self = ElectionBackoff::default();
        }
    }
}

impl Raft {
    /// Begins to wait for the election of the current term. This step's write contains that term.
    pub(crate) fn await_election(&mut self) {
        // A model checker runs without time, and may start a campaign at any moment.
        if self.clock.t_min == 0 {
            return;
        }
        let term = self.hard_state.term;
        let follows_failure = self.patience.term != 0 && self.patience.term < term;
        if follows_failure && self.reaches_quorum() {
            self.patience.failures = self.patience.failures.saturating_add(1);
            self.patience.reachable.clear();
            // EL9: a voter that kept a long timeout would always let the same candidate go first, although that cannot win.
            self.clock.redraw();
        }
        self.patience.term = term;
        self.patience.has_better_rival = false;
        self.patience.has_stale_candidate = false;
        self.turns_given = 0;
        self.patience.write = Some(VoteWrite {
            seq: self.writes.issued() + 1,
            issued_at: self.clock.now,
        });
    }

    /// EL19: more time helps only if there are enough voters. With pre-votes, each new term proves that there are.
    fn reaches_quorum(&self) -> bool {
        let is_reachable = |id| id == self.options.id || self.patience.reachable.contains(&id);
        self.options.pre_vote || self.log.configuration().has_quorum(is_reachable)
    }

    /// EL18: the election's time begins when the own vote is durable. Called after each completed write.
    pub(crate) fn start_election_timer(&mut self) {
        let done = self.writes.done();
        let Some(write) = self.patience.write.take_if(|write| write.seq <= done) else {
            return;
        };
        // The other disks are probably as slow as this one, and may have to finish another write first.
        let for_disks = (2 * (self.clock.now - write.issued_at)).div_ceil(self.clock.t_min);
        let for_failures = 2u64.saturating_pow(self.patience.failures);
        self.patience.timeouts = for_disks.max(for_failures).min(TIMEOUTS_MAX);
        self.patience.passed = 0;
        self.clock.restart_timeout();
    }

    /// Records that this member has refused `candidate`, whose log ends at `last`.
    pub(crate) fn note_candidate(&mut self, candidate: MemberId, last: LogId) {
        if self.patience.term == 0 {
            return;
        }
        let (me, vote) = (self.options.id, self.hard_state.vote);

        // EL22: without pre-votes, nothing shows that such a candidate can win, however long it gets.
        if vote == 0 && last < self.log.last() && !self.options.pre_vote {
            self.patience.has_stale_candidate = true;
        }

        // EL21: a campaign is not announced until its vote is written. On slow disks, random timeouts therefore rarely separate
        // the candidates, and all members need a rule that lets the same one go first.
        let is_split = vote != 0 && vote != candidate;
        let goes_first = vote == me && (self.log.last(), Reverse(me)) > (last, Reverse(candidate));
        if is_split && !goes_first {
            self.patience.has_better_rival = true;
        }
    }

    /// EL22: a member that asks for pre-votes for the next term has given up this one. With an older log, it may never win.
    pub(crate) fn note_pre_candidate(&mut self, asked: Term, last: LogId) {
        let HardState { term, vote } = self.hard_state;
        if self.patience.term != 0 && vote == 0 && asked > term && last < self.log.last() {
            self.patience.has_stale_candidate = true;
        }
    }

    /// Gives the running election one more timeout, and returns `false` if it has had its time.
    pub(crate) fn extend_election(&mut self) -> bool {
        if !self.patience.is_writing() {
            let factor = if self.patience.has_better_rival { 2 } else { 1 };
            if self.patience.has_stale_candidate
                || self.patience.passed + 1 >= factor * self.patience.timeouts
            {
                return false;
            }
            self.patience.passed += 1;
            self.repeat_vote_requests();
        }
        // The timeout is not drawn again, so that the members' next campaigns lie further apart in a longer election.
        self.clock.restart_timeout();
        true
    }

    /// Whether this member lets the others campaign first, although its timeout has passed.
    pub(crate) fn gives_way(&mut self) -> bool {
        if self.log.configuration().is_sole_voter(self.options.id) {
            return false;
        }
        // FL4: a member that cannot write would only hand over again. If its disk is the faster one, it would also
        // overtake each election of a successor, so it waits for as long as that takes.
        let turns = self.handover_time.div_ceil(self.clock.t_min.max(1));
        if self.is_hindered() && self.turns_given < turns.clamp(1, TIMEOUTS_MAX) {
            self.turns_given += 1;
            return true;
        }
        self.turns_given = 0;

        // FL5: the own vote would come too late, and its new term would keep the others from winning theirs.
        let oldest = self.writes.oldest_open();
        oldest.is_some_and(|since| self.clock.now - since > self.clock.t_min / 2)
    }
}
