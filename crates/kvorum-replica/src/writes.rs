//! Writes on their way into the log: proposed here, or forwarded to the leader, and what became of them.
//!
//! - A write is proposed again only if its earlier proposal certainly never takes effect (see also `forwards`).
//! - Batches build themselves: while the log is busy with earlier batches, writes gather, and everything that
//!   gathered becomes one batch, one log write, one append to each peer. There is no timer.
//! - A write that was appended is answered by this member's own apply. When leadership changes with a batch in the
//!   log, its callers wait until its place is decided. A write whose place another entry took is proposed again, within
//!   its deadline.
//! - While no leader is known, writes are held, within their deadlines and a bound.
//! - A write whose caller is gone is not appended or forwarded, for the first time or again (see `callers`).

use std::collections::VecDeque;

use bytes::Bytes;
use kvorum_model::{Command, LogEntry};
use kvorum_raft::{Index, MemberId, Micros, RefuseReason, Term, Token};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::interface::{Proposal, WriteFailure};
use crate::replica::{Context, Replica};
use crate::wire::{PeerBody, Refusal};

/// Writes at the leader that wait for the log to take the next batch.
#[derive(Debug)]
pub(crate) enum Gathered {
    /// Of callers of this member.
    Local(Vec<Proposal>),
    /// Of callers of another member, which forwarded them under this number.
    Peer {
        member: MemberId,
        id: u64,
        /// The term in which they arrived.
        term: Term,
        commands: Vec<Bytes>,
    },
}

impl Gathered {
    pub(crate) fn commands(&self) -> impl Iterator<Item = &Bytes> {
        let (local, forwarded): (&[Proposal], &[Bytes]) = match self {
            Gathered::Local(proposals) => (proposals, &[]),
            Gathered::Peer { commands, .. } => (&[], commands),
        };
        local.iter().map(|proposal| &proposal.command).chain(forwarded)
    }

    fn bytes(&self) -> usize {
        match self {
            Gathered::Local(proposals) => proposals.iter().map(|proposal| proposal.command.len()).sum(),
            Gathered::Peer { commands, .. } => commands.iter().map(Bytes::len).sum(),
        }
    }
}

/// Whose commands a part of a batch holds.
#[derive(Debug)]
enum Source {
    /// Callers of this member.
    Local(Vec<Proposal>),
    /// So many of a member that forwarded them under this number.
    Peer(MemberId, u64, u64),
}

/// A batch in the log of whose fate this member's callers must hear.
#[derive(Debug)]
struct InLog {
    term: Term,
    last: Index,
    proposals: Vec<Proposal>,
    /// Whether it was a forward that named its term.
    is_bound: bool,
}

/// The writes between their callers and the log.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// Waiting for a leader to be known.
    held: VecDeque<Proposal>,
    /// At the leader, waiting for the log.
    pub(crate) gathered: VecDeque<Gathered>,
    /// Handed to the core and not yet accepted or refused.
    proposed: FxHashMap<Token, Vec<Source>>,
    /// Accepted, in log order as far as this member knows it.
    in_log: VecDeque<InLog>,
}

impl Writes {
    pub(crate) fn note_in_log(&mut self, term: Term, first: Index, proposals: Vec<Proposal>, is_bound: bool) {
        let last = first + proposals.len() as u64 - 1;
        self.in_log.push_back(InLog {
            term,
            last,
            proposals,
            is_bound,
        });
    }

    /// Whether a proposal of this member's own waits for the log, or is in it and not yet applied.
    pub(crate) fn has_internal(&self) -> bool {
        let in_log = self.in_log.iter().flat_map(|batch| &batch.proposals);
        let mut proposals = self.held.iter().chain(self.gathered_here()).chain(in_log);
        proposals.any(|proposal| proposal.seq & Replica::INTERNAL != 0)
    }

    /// Removes the member's own proposals whose earlier attempt still waits for the log. Timers repeat them, so they could
    /// otherwise arrive faster than a slow disk takes them, and crowd out the clients.
    pub(crate) fn drop_repetitions(&self, proposals: &mut Vec<Proposal>) {
        if proposals.is_empty() {
            return;
        }
        let without_time = |proposal: &Proposal| stamped(proposal.command.clone(), 0);
        let own = self
            .gathered_here()
            .filter(|proposal| proposal.seq & Replica::INTERNAL != 0);
        let waiting: FxHashSet<Bytes> = own.map(without_time).collect();
        proposals.retain(|proposal| !waiting.contains(&without_time(proposal)));
    }

    /// The gathered proposals that no other member has forwarded.
    fn gathered_here(&self) -> impl Iterator<Item = &Proposal> {
        self.gathered.iter().flat_map(|gathered| match gathered {
            Gathered::Local(proposals) => proposals.as_slice(),
            Gathered::Peer { .. } => &[],
        })
    }

    /// FW6: forgets a forward that still waits for the log, as if a connection had lost it.
    pub(crate) fn drop_gathered(&mut self, from: MemberId, number: Token) {
        let place = self.gathered.iter().position(|gathered| match gathered {
            Gathered::Peer { member, id, .. } => (*member, *id) == (from, number),
            Gathered::Local(_) => false,
        });
        // The first one stays, because its deletions may be being measured.
        if let Some(place @ 1..) = place {
            self.gathered.remove(place);
        }
    }

    /// Whether a forward of `from` with at most this number waits for the log.
    pub(crate) fn has_gathered(&self, from: MemberId, up_to: Token) -> bool {
        self.gathered.iter().any(|gathered| match gathered {
            Gathered::Peer { member, id, .. } => *member == from && *id <= up_to,
            Gathered::Local(_) => false,
        })
    }
}

impl Replica {
    /// Local callers' writes.
    pub(crate) fn propose(&mut self, context: &mut Context<'_>, mut proposals: Vec<Proposal>) {
        self.fail_abandoned(context, &mut proposals);
        if proposals.is_empty() {
            return;
        }
        if self.raft.is_damaged() {
            let seqs = proposals.iter().map(|proposal| proposal.seq);
            context.fail(seqs.collect(), WriteFailure::Stopping);
        } else if self.raft.is_leader() && !self.is_transferring() {
            self.propose_here(context, proposals);
        } else if self.is_stuck() {
            // The leader could write them, but nobody here would hear what came of it.
            let seqs = proposals.iter().map(|proposal| proposal.seq);
            context.fail(seqs.collect(), WriteFailure::NoSpace);
        } else {
            match self.raft.leader() {
                leader if leader != 0 && leader != self.id() => self.forward(context, leader, proposals),
                _ => self.hold(context, proposals),
            }
        }
    }

    fn propose_here(&mut self, context: &mut Context<'_>, mut proposals: Vec<Proposal>) {
        if self.lacks_space() {
            let is_blocked = self.is_log_blocked();
            let full = proposals.extract_if(.., |proposal| is_blocked || needs_space(&proposal.command));
            context.fail(full.map(|proposal| proposal.seq).collect(), WriteFailure::NoSpace);
        }
        if !proposals.is_empty() {
            // However many came together: what is one batch must fit into one write of the log.
            let parts = parts(proposals, self.options.batch_bytes_max);
            self.writes
                .gathered
                .extend(parts.into_iter().map(Gathered::Local));
            self.propose_gathered(context);
        }
    }

    /// Hands what gathered to the core, unless the log is busy enough.
    pub(crate) fn propose_gathered(&mut self, context: &mut Context<'_>) {
        while !self.writes.gathered.is_empty() && self.log_writes_open() < self.options.log_writes_open_max {
            if !self.raft.is_leader() || self.is_transferring() {
                return self.scatter(context);
            }
            // MB13: a removal ends with a second entry, which must not queue behind new writes on a narrow link.
            let is_removing = self.raft.latest_configuration().leaving().next().is_some();
            if is_removing || self.deletions.is_measuring() {
                return;
            }
            let time_ms = self.clock.time_ms(context.now);
            let waiting = self.writes.gathered.len();
            self.gather_wall_clock(time_ms, context.now);
            let (mut sources, mut commands, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some(next) = self.writes.gathered.front() {
                bytes += next.bytes();
                // The first writes join the wall clock at any size. A refusal makes the clock due again, so an
                // overloaded leader would otherwise propose it alone forever.
                let has_taken_writes = self.writes.gathered.len() < waiting;
                if bytes > self.options.batch_bytes_max && has_taken_writes {
                    break;
                }
                let Some(next) = self.take_fitting(context) else {
                    break;
                };
                match next {
                    Gathered::Local(mut proposals) => {
                        self.fail_abandoned(context, &mut proposals);
                        if proposals.is_empty() {
                            continue;
                        }
                        for proposal in &mut proposals {
                            proposal.command = stamped(std::mem::take(&mut proposal.command), time_ms);
                        }
                        commands.extend(proposals.iter().map(|proposal| proposal.command.clone()));
                        sources.push(Source::Local(proposals));
                    }
                    // FW1: this member was elected again while the forward waited.
                    Gathered::Peer { member, id, term, .. } if term != self.raft.term() => {
                        context.refuse_forward(member, id, Refusal::NotLeader);
                    }
                    Gathered::Peer {
                        member,
                        id,
                        commands: theirs,
                        ..
                    } => {
                        sources.push(Source::Peer(member, id, theirs.len() as u64));
                        commands.extend(theirs.into_iter().map(|command| stamped(command, time_ms)));
                    }
                }
            }
            assert!(
                self.writes.gathered.len() < waiting || self.deletions.is_measuring(),
                "each batch shortens the queue of gathered writes"
            );
            if commands.is_empty() {
                continue;
            }
            let token = self.next_token();
            self.writes.proposed.insert(token, sources);
            self.with_raft(context, |raft, now, effects| {
                raft.propose_with_reserve(now, token, commands, is_upkeep, effects);
            });
        }
    }

    /// Puts the wall clock before the gathered writes, unless the log has it.
    fn gather_wall_clock(&mut self, time_ms: u64, now: Micros) {
        if self.cluster.has_revision_times()
            && let Some(wall_ms) = self.wall_clock.due(self.raft.term(), time_ms, now)
        {
            let proposal = Proposal {
                seq: Replica::INTERNAL | self.next_token(),
                command: LogEntry::new(self.internal_origin(), Command::WallClock { unix_ms: wall_ms })
                    .encode(),
                deadline: now,
            };
            self.writes.gathered.push_front(Gathered::Local(vec![proposal]));
        }
    }

    /// This member does not lead any more: what gathered goes where it can be written. Its own proposals end here:
    /// what it decided as the leader, later ones have not to follow, and what is still to be done is proposed again.
    fn scatter(&mut self, context: &mut Context<'_>) {
        for gathered in std::mem::take(&mut self.writes.gathered) {
            match gathered {
                Gathered::Local(mut proposals) => {
                    proposals.retain(|proposal| proposal.seq & Replica::INTERNAL == 0);
                    self.propose(context, proposals);
                }
                Gathered::Peer { member, id, .. } => {
                    context.refuse_forward(member, id, Refusal::NotLeader);
                }
            }
        }
    }

    pub(crate) fn hold(&mut self, context: &mut Context<'_>, proposals: Vec<Proposal>) {
        let room = self
            .options
            .held_requests_max
            .saturating_sub(self.writes.held.len());
        let mut proposals = proposals;
        let excess = proposals.split_off(room.min(proposals.len()));
        context.fail(
            excess.iter().map(|proposal| proposal.seq).collect(),
            WriteFailure::Overloaded,
        );
        self.writes.held.extend(proposals);
    }

    /// Another member's writes.
    pub(crate) fn forwarded(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        id: u64,
        commands: Vec<Bytes>,
    ) {
        let refusal = if !self.raft.is_leader() || self.is_transferring() || self.raft.is_damaged() {
            Some(Refusal::NotLeader)
        } else if self.lacks_space() && (self.is_log_blocked() || commands.iter().any(needs_space)) {
            Some(Refusal::NoSpace)
        } else {
            None
        };
        if let Some(why) = refusal {
            context.refuse_forward(from, id, why);
            return;
        }
        if commands.is_empty() {
            return;
        }
        self.writes.gathered.push_back(Gathered::Peer {
            member: from,
            id,
            term: self.raft.term(),
            commands,
        });
        self.propose_gathered(context);
    }

    /// The core appended a batch.
    pub(crate) fn accepted(&mut self, context: &mut Context<'_>, token: Token, term: Term, first: Index) {
        let mut first = first;
        for source in self.writes.proposed.remove(&token).unwrap_or_default() {
            match source {
                Source::Local(proposals) => {
                    let count = proposals.len() as u64;
                    self.writes.note_in_log(term, first, proposals, false);
                    first += count;
                }
                Source::Peer(member, id, count) => {
                    context.send(member, PeerBody::ForwardAccepted { id, term, first });
                    first += count;
                }
            }
        }
    }

    /// The core did not append a batch.
    pub(crate) fn refused(&mut self, context: &mut Context<'_>, token: Token, why: RefuseReason) {
        let Some(sources) = self.writes.proposed.remove(&token) else {
            return self.change_refused(context, token, why);
        };
        self.wall_clock.refused();
        let refusal = match why {
            RefuseReason::Overloaded => Refusal::Overloaded,
            RefuseReason::TooLarge => Refusal::TooLarge,
            _ => Refusal::NotLeader,
        };
        for source in sources {
            match source {
                Source::Local(proposals) => context.fail(seqs(&proposals), failure(refusal)),
                Source::Peer(member, id, _) => context.refuse_forward(member, id, refusal),
            }
        }
    }

    /// This member cannot apply entries, so it cannot learn the outcome of its writes in the log.
    pub(crate) fn abandon_writes(&mut self, context: &mut Context<'_>) {
        for batch in self.writes.in_log.drain(..) {
            context.fail(seqs(&batch.proposals), WriteFailure::LeaderLost);
        }
    }

    /// No leader was known for a long time: the outcome of the writes in the log is unknown. Bound forwards wait until
    /// their deadlines, as they do without an answer.
    pub(crate) fn abandon_leaderless_writes(&mut self, context: &mut Context<'_>) {
        self.writes.in_log.retain(|batch| {
            let waits = batch.is_bound && context.now < last_deadline(&batch.proposals);
            if !waits {
                context.fail(seqs(&batch.proposals), WriteFailure::LeaderLost);
            }
            waits
        });
    }

    /// Proposes what was held, if there is a leader to propose to.
    pub(crate) fn release_held(&mut self, context: &mut Context<'_>) {
        if self.raft.leader() != 0 && !self.writes.held.is_empty() && !self.is_transferring() {
            self.expire_held(context);
            let held = std::mem::take(&mut self.writes.held).into();
            self.propose(context, held);
        }
    }

    /// Held writes never took effect, and this member will not be there when there is a leader.
    pub(crate) fn stop_holding(&mut self, context: &mut Context<'_>) {
        let held = self.writes.held.drain(..).map(|proposal| proposal.seq);
        context.fail(held.collect(), WriteFailure::Stopping);
    }

    /// Held writes whose callers stopped waiting never took effect.
    pub(crate) fn expire_held(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let mut expired = Vec::new();
        self.writes.held.retain(|proposal| {
            let keep = !self.canceled.is_abandoned(proposal, now);
            if !keep {
                expired.push(proposal.seq);
            }
            keep
        });
        context.fail(expired, WriteFailure::NoLeader);
    }

    /// The term of the last applied entry; 0 if the log does not reach back to it.
    pub(crate) fn applied_term(&self) -> Term {
        self.raft.term_at(self.applied).unwrap_or(0)
    }

    /// Decides the batches whose places are applied. Terms never fall along the log, so an applied entry of a later term
    /// also decides the places behind it.
    pub(crate) fn settle_writes(&mut self, context: &mut Context<'_>) {
        while self
            .writes
            .in_log
            .front()
            .is_some_and(|batch| batch.last <= self.applied || batch.term < self.applied_term())
        {
            let batch = self.writes.in_log.pop_front().expect("just looked at it");
            self.settle_batch(context, batch);
        }
    }

    /// Entry by entry, as a new leader may have kept the first part of a batch and cut the rest. What lies below
    /// the log's base was perhaps applied elsewhere and came here by a snapshot, without an answer.
    fn settle_batch(&mut self, context: &mut Context<'_>, batch: InLog) {
        let first = batch.last + 1 - batch.proposals.len() as u64;
        let kept = Some(batch.term);
        if self.raft.term_at(first) == kept && self.raft.term_at(batch.last) == kept {
            return;
        }
        let mut superseded = Vec::new();
        let mut unknown = Vec::new();
        for (index, proposal) in (first..).zip(batch.proposals) {
            match self.raft.term_at(index) {
                Some(term) if term == batch.term => {}
                None if index <= self.applied => unknown.push(proposal.seq),
                _ => superseded.push(proposal),
            }
        }
        context.fail(unknown, WriteFailure::LeaderLost);
        self.propose_again(context, superseded);
    }

    /// Proposes writes again that the log shows never to take effect, if their callers still wait. This member's own
    /// proposals end here, as in [`Replica::scatter`].
    pub(crate) fn propose_again(&mut self, context: &mut Context<'_>, mut proposals: Vec<Proposal>) {
        let ended = proposals.extract_if(.., |proposal| {
            self.canceled.is_abandoned(proposal, self.now) || proposal.seq & Replica::INTERNAL != 0
        });
        context.fail(
            ended.map(|proposal| proposal.seq).collect(),
            WriteFailure::Superseded,
        );
        self.propose(context, proposals);
    }

    /// How many local writes are between their callers and their answers.
    pub(crate) fn writes_waiting(&self) -> usize {
        let gathered = self.writes.gathered.iter().map(|gathered| match gathered {
            Gathered::Local(proposals) => proposals.len(),
            Gathered::Peer { .. } => 0,
        });
        self.writes.held.len()
            + self.pacing.delayed_writes()
            + gathered.sum::<usize>()
            + self.forwards.writes()
            + self
                .writes
                .in_log
                .iter()
                .map(|batch| batch.proposals.len())
                .sum::<usize>()
    }
}

/// Divides proposals, in order, into parts of at most `bytes_max` bytes of commands; a single larger one is a part
/// of its own.
pub(crate) fn parts(proposals: Vec<Proposal>, bytes_max: usize) -> Vec<Vec<Proposal>> {
    let mut parts: Vec<Vec<Proposal>> = Vec::new();
    let mut room = 0;
    for proposal in proposals {
        let bytes = proposal.command.len();
        match parts.last_mut() {
            Some(part) if bytes <= room => {
                room -= bytes;
                part.push(proposal);
            }
            _ => {
                room = bytes_max.saturating_sub(bytes);
                parts.push(vec![proposal]);
            }
        }
    }
    parts
}

pub(crate) fn seqs(proposals: &[Proposal]) -> Vec<u64> {
    proposals.iter().map(|proposal| proposal.seq).collect()
}

/// When the last of the callers stops waiting.
pub(crate) fn last_deadline(proposals: &[Proposal]) -> Micros {
    proposals
        .iter()
        .map(|proposal| proposal.deadline)
        .max()
        .unwrap_or(0)
}

pub(crate) fn failure(refusal: Refusal) -> WriteFailure {
    match refusal {
        Refusal::NotLeader => WriteFailure::NoLeader,
        Refusal::Overloaded => WriteFailure::Overloaded,
        Refusal::TooLarge => WriteFailure::TooLarge,
        Refusal::NoSpace => WriteFailure::NoSpace,
    }
}

/// The command with the leader's time in it. Its buffer is changed in place if nobody else holds it.
fn stamped(command: Bytes, time_ms: u64) -> Bytes {
    let mut buffer = command
        .try_into_mut()
        .unwrap_or_else(|shared| shared.as_ref().into());
    LogEntry::stamp(&mut buffer, time_ms);
    buffer.freeze()
}

/// Whether a member has proposed this by itself, such as the end of a lease, a compaction or its address. Clients retry much more
/// often than members do, so a lasting overload would starve these entries. The wall clock only accompanies others.
fn is_upkeep(command: &Bytes) -> bool {
    LogEntry::decode(command.clone()).is_ok_and(|entry| {
        entry.origin.seq & Replica::INTERNAL != 0 && !matches!(entry.command, Command::WallClock { .. })
    })
}

fn needs_space(command: &Bytes) -> bool {
    LogEntry::decode(command.clone()).is_ok_and(|entry| entry.command.needs_space())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_proposals_become_parts_that_a_log_write_takes() {
        let proposal = |bytes: usize| Proposal {
            seq: bytes as u64,
            command: vec![0; bytes].into(),
            deadline: 0,
        };
        let sizes = |proposals: &[usize]| -> Vec<Vec<usize>> {
            let parts = parts(proposals.iter().copied().map(proposal).collect(), 10);
            let sizes = |part: Vec<Proposal>| part.iter().map(|proposal| proposal.command.len()).collect();
            parts.into_iter().map(sizes).collect()
        };
        assert_eq!(sizes(&[]), Vec::<Vec<usize>>::new());
        assert_eq!(sizes(&[4, 6, 1]), [vec![4, 6], vec![1]]);
        assert_eq!(
            sizes(&[11, 3, 12, 5, 5, 1]),
            [vec![11], vec![3], vec![12], vec![5, 5], vec![1]]
        );
    }
}
