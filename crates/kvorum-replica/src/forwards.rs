//! Forwarded writes, until their place in the log is known or they are known to have none (FW1–FW4 in `docs/internals/raft.md`).
//!
//! A write must not be applied twice, so it is proposed again only with a proof that its forward never takes effect:
//! - It never left this member, or the leader refused it.
//! - It is *bound* to a term, and this member has applied an entry of a later term without meeting it.
//! - It is bound, the leader has answered its *recall* with an index, and this member has applied that index without
//!   meeting it. Otherwise a forward that a connection lost would wait for the next election.
//!
//! The last two proofs need every committed entry to pass [`Replica::find_forwards`], so a snapshot voids them. A forward of
//! only this member's own writes is not bound: its outcome is unknown if the answer does not arrive.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_model::{LogEntry, Origin};
use kvorum_raft::{Entry, EntryKind, Index, MemberId, Micros, Term, Token};
use rustc_hash::FxHashMap;

use crate::interface::{Proposal, WriteFailure};
use crate::replica::{Context, Replica};
use crate::wire::{ForwardId, PeerBody, Refusal, TermBody};
use crate::writes::{failure, last_deadline, parts, seqs};

/// A command up to this size shares no forward with a larger one.
const SMALL_COMMAND_BYTES: usize = 4096;

/// A batch of local writes on its way to a leader elsewhere.
#[derive(Debug)]
struct Forward {
    leader: MemberId,
    sent_at: Micros,
    proposals: Vec<Proposal>,
    bound: Option<Binding>,
}

/// What lets the log decide a forward.
#[derive(Clone, Copy, Debug)]
struct Binding {
    /// The batch is appended in this term or not at all.
    term: Term,
    /// The origin of the first write of a client in the batch. A batch is contiguous in the log, so this write shows where
    /// all are. The member's own writes share one origin, and cannot serve for that.
    origin: Origin,
    /// The position of that write in the batch.
    offset: u64,
    recall: Recall,
}

#[derive(Clone, Copy, Debug)]
enum Recall {
    /// The forward is recalled at this time, if it has no answer by then.
    Due(Micros),
    /// The leader does not append the forward after this index.
    Answered(Index),
}

impl Forward {
    /// The time of the next recall, if the forward is bound to `term` and no recall was answered.
    fn recall_due(&mut self, term: Term) -> Option<&mut Micros> {
        let binding = self.bound.as_mut().filter(|binding| binding.term == term)?;
        match &mut binding.recall {
            Recall::Due(at) => Some(at),
            Recall::Answered(_) => None,
        }
    }
}

/// The forwards of this member that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct Forwards {
    by_number: BTreeMap<Token, Forward>,
    /// The numbers of the bound ones.
    by_origin: FxHashMap<Origin, Token>,
}

impl Forwards {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    fn insert(&mut self, number: Token, forward: Forward) {
        if let Some(binding) = &forward.bound {
            self.by_origin.insert(binding.origin, number);
        }
        self.by_number.insert(number, forward);
    }

    fn take(&mut self, number: Token) -> Option<Forward> {
        let forward = self.by_number.remove(&number)?;
        if let Some(binding) = &forward.bound {
            self.by_origin.remove(&binding.origin);
        }
        Some(forward)
    }

    /// Removes the chosen forwards. Returns their writes in the order in which they were sent.
    fn take_if(&mut self, mut is_chosen: impl FnMut(Token, &Forward) -> bool) -> Vec<Proposal> {
        let chosen = self
            .by_number
            .iter()
            .filter(|(number, forward)| is_chosen(**number, forward));
        let numbers: Vec<Token> = chosen.map(|(number, _)| *number).collect();
        let forwards = numbers.into_iter().filter_map(|number| self.take(number));
        forwards.flat_map(|forward| forward.proposals).collect()
    }

    pub(crate) fn writes(&self) -> usize {
        self.by_number
            .values()
            .map(|forward| forward.proposals.len())
            .sum()
    }
}

/// The forwards of other members that this member has promised, as the leader of `term`, to refuse.
#[derive(Debug, Default)]
pub(crate) struct Recalls {
    term: Term,
    /// The highest recalled number, by member and boot nonce.
    up_to: BTreeMap<(MemberId, u64), Token>,
}

impl Recalls {
    fn insert(&mut self, member: MemberId, term: Term, id: ForwardId) {
        if term != self.term {
            self.term = term;
            self.up_to.clear();
        }
        let up_to = self.up_to.entry((member, id.boot)).or_default();
        *up_to = id.number.max(*up_to);
    }

    fn contains(&self, member: MemberId, term: Term, id: ForwardId) -> bool {
        term == self.term
            && self
                .up_to
                .get(&(member, id.boot))
                .is_some_and(|up_to| id.number <= *up_to)
    }
}

/// The member that forwards.
impl Replica {
    pub(crate) fn forward(&mut self, context: &mut Context<'_>, leader: MemberId, proposals: Vec<Proposal>) {
        let bytes_max = self.options.forward_bytes_max;
        for proposals in runs(proposals).into_iter().flat_map(|run| parts(run, bytes_max)) {
            let number = self.next_token();
            let commands = proposals
                .iter()
                .map(|proposal| proposal.command.clone())
                .collect();
            let bound = self.binding(&proposals);
            match bound {
                Some(binding) => {
                    let id = self.forward_id(number);
                    context.send_in_term(leader, binding.term, TermBody::Forward { id, commands });
                }
                None => context.send(leader, PeerBody::Forward { id: number, commands }),
            }
            let forward = Forward {
                leader,
                sent_at: context.now,
                proposals,
                bound,
            };
            self.forwards.insert(number, forward);
        }
    }

    fn forward_id(&self, number: Token) -> ForwardId {
        let boot = self.options.raft.boot;
        ForwardId { boot, number }
    }

    /// `None` if no client waits for the batch.
    fn binding(&self, proposals: &[Proposal]) -> Option<Binding> {
        let offset = proposals
            .iter()
            .position(|proposal| proposal.seq & Replica::INTERNAL == 0)?;
        Some(Binding {
            term: self.raft.term(),
            origin: LogEntry::peek_origin(&proposals[offset].command).ok()?,
            offset: offset as u64,
            recall: Recall::Due(self.now + self.options.raft.election_timeout),
        })
    }

    /// The leader appended what this member forwarded.
    pub(crate) fn forward_accepted(&mut self, number: Token, term: Term, first: Index) {
        if let Some(forward) = self.forwards.take(number) {
            let is_bound = forward.bound.is_some();
            self.writes.note_in_log(term, first, forward.proposals, is_bound);
            if term == self.raft.term() {
                self.slowness.note_leader_index(first);
            }
        }
    }

    /// Looks for unanswered forwards in committed entries, before those are applied.
    pub(crate) fn find_forwards(&mut self, entries: &[Entry]) {
        if self.forwards.by_origin.is_empty() {
            return;
        }
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            if let Ok(origin) = LogEntry::peek_origin(&entry.data)
                && let Some(&number) = self.forwards.by_origin.get(&origin)
                && let Some(binding) = self.forwards.by_number[&number].bound
            {
                self.forward_accepted(number, entry.term, entry.index - binding.offset);
            }
        }
    }

    /// Proposes the forwards again that would be among the applied entries if they ever took effect (FW2, FW3).
    pub(crate) fn settle_forwards(&mut self, context: &mut Context<'_>) {
        if self.forwards.by_origin.is_empty() {
            return;
        }
        let applied = self.applied;
        let applied_term = self.applied_term();
        let is_void = |binding: Binding| {
            applied_term > binding.term || matches!(binding.recall, Recall::Answered(last) if applied >= last)
        };
        let void = self
            .forwards
            .take_if(|_, forward| forward.bound.is_some_and(is_void));
        self.propose_again(context, void);
    }

    /// FW4: a snapshot has replaced entries that this member never saw, and that may contain its forwards.
    pub(crate) fn forwards_obscured(&mut self, context: &mut Context<'_>) {
        let unknown = self.forwards.take_if(|_, forward| forward.bound.is_some());
        context.fail(seqs(&unknown), WriteFailure::LeaderLost);
    }

    /// The receiver did not append what this member forwarded.
    pub(crate) fn forward_refused(&mut self, context: &mut Context<'_>, number: Token, why: Refusal) {
        let Some(forward) = self.forwards.take(number) else {
            return;
        };
        match why {
            Refusal::NotLeader => self.propose_elsewhere(context, forward),
            // The leader may have room for some of the writes.
            Refusal::NoSpace if forward.proposals.len() > 1 => {
                for proposal in forward.proposals {
                    self.propose(context, vec![proposal]);
                }
            }
            _ => context.fail(seqs(&forward.proposals), failure(why)),
        }
    }

    /// Forwards that never left this member: nobody appended them, nor will.
    pub(crate) fn forwards_unsent(&mut self, context: &mut Context<'_>, numbers: &[Token]) {
        for number in numbers {
            if let Some(forward) = self.forwards.take(*number) {
                self.propose_elsewhere(context, forward);
            }
        }
    }

    /// Proposes a forward again that its receiver certainly did not append.
    fn propose_elsewhere(&mut self, context: &mut Context<'_>, mut forward: Forward) {
        let late = forward
            .proposals
            .extract_if(.., |proposal| self.canceled.is_abandoned(proposal, self.now));
        context.fail(
            late.map(|proposal| proposal.seq).collect(),
            WriteFailure::NoLeader,
        );
        if self.raft.leader() == forward.leader {
            // It does not lead any more, or cannot be reached: held until this member hears of it, or reaches it.
            self.hold(context, forward.proposals);
        } else {
            self.propose(context, forward.proposals);
        }
    }

    /// A connection to `leader` broke: what was `handed` to it and not answered may be in the leader's log. Later
    /// forwards wait for the next connection, or are told unsent.
    pub(crate) fn forwards_lost(&mut self, context: &mut Context<'_>, leader: MemberId, handed: Token) {
        if handed == 0 {
            return;
        }
        let unknown = self.forwards.take_if(|number, forward| {
            number <= handed && forward.leader == leader && forward.bound.is_none()
        });
        context.fail(seqs(&unknown), WriteFailure::LeaderLost);
        for (_, forward) in self.forwards.by_number.range_mut(..=handed) {
            if forward.leader == leader
                && let Some(at) = forward.recall_due(self.raft.term())
            {
                *at = context.now;
            }
        }
    }

    /// Gives up the forwards whose outcome cannot be learned in time. Called at each sweep.
    pub(crate) fn expire_forwards(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let patience = 2 * self.options.raft.election_timeout;
        let applies = !self.is_stuck() && !self.raft.is_damaged();
        let mut abandoned = Vec::new();
        let unknown = self.forwards.take_if(|number, forward| match forward.bound {
            Some(_) if applies && now < last_deadline(&forward.proposals) => false,
            Some(binding) if applies => {
                abandoned.push((forward.leader, binding.term, number));
                true
            }
            _ => forward.sent_at + patience < now,
        });
        // FW6: the callers retry, so a slow leader would otherwise spend all its time on attempts that have timed out.
        for (leader, term, number) in abandoned {
            context.send_in_term(leader, term, TermBody::Abandon(number));
        }
        context.fail(seqs(&unknown), WriteFailure::LeaderLost);
    }

    /// Recalls the forwards whose answer is overdue. Called at each sweep, which repeats a recall that was lost.
    pub(crate) fn recall_forwards(&mut self, context: &mut Context<'_>) {
        let term = self.raft.term();
        let now = self.now;
        let overdue = self
            .forwards
            .by_number
            .iter_mut()
            .rev()
            .find_map(|(number, forward)| (*forward.recall_due(term)? <= now).then_some(*number));
        if let Some(number) = overdue {
            let leader = self.forwards.by_number[&number].leader;
            context.send_in_term(leader, term, TermBody::Recall(self.forward_id(number)));
        }
    }

    pub(crate) fn recall_answered(
        &mut self,
        context: &mut Context<'_>,
        term: Term,
        up_to: ForwardId,
        last: Index,
    ) {
        if up_to.boot != self.options.raft.boot {
            return;
        }
        for (_, forward) in self.forwards.by_number.range_mut(..=up_to.number) {
            if let Some(binding) = &mut forward.bound
                && binding.term == term
                && matches!(binding.recall, Recall::Due(_))
            {
                binding.recall = Recall::Answered(last);
            }
        }
        self.settle_forwards(context);
    }
}

/// The leader.
impl Replica {
    pub(crate) fn forwarded_in_term(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        term: Term,
        id: ForwardId,
        commands: Vec<Bytes>,
    ) {
        if term != self.raft.term() || self.recalls.contains(from, term, id) {
            return context.refuse_forward(from, id.number, Refusal::NotLeader);
        }
        self.forwarded(context, from, id.number, commands);
    }

    /// FW3. A forward that waits for the log here keeps its place: the sender repeats the recall.
    pub(crate) fn recall_received(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        term: Term,
        up_to: ForwardId,
    ) {
        if self.raft.is_leader() && term == self.raft.term() && !self.writes.has_gathered(from, up_to.number)
        {
            self.recalls.insert(from, term, up_to);
            let last = self.raft.last().index;
            context.send_in_term(from, term, TermBody::Recalled { up_to, last });
        }
    }
}

/// Divides proposals, in order, into runs of small and of large ones. A leader without room refuses a forward as a whole.
fn runs(mut proposals: Vec<Proposal>) -> Vec<Vec<Proposal>> {
    let is_small = |proposal: &Proposal| proposal.command.len() <= SMALL_COMMAND_BYTES;
    let mut runs = Vec::new();
    while let Some(at) = proposals
        .windows(2)
        .rposition(|pair| is_small(&pair[0]) != is_small(&pair[1]))
    {
        runs.push(proposals.split_off(at + 1));
    }
    runs.push(proposals);
    runs.reverse();
    runs
}
