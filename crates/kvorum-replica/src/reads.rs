//! The read gate: a linearizable read waits for a read index, then until that index is applied.
//!
//! All reads that arrive together share one question to the core, and the core shares one confirmation among
//! all questions. The core repeats lost messages, and in the end confirms or drops each question. A dropped
//! question is asked again under a fresh token until the callers' deadlines.

use std::collections::BTreeMap;

use kvorum_raft::{Index, Token};

use crate::interface::{Effect, ReadFailure, ReadRequest};
use crate::replica::{Context, Replica};

/// The reads between their callers and a view of the state.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Nobody to ask yet, or asked in vain.
    held: Vec<ReadRequest>,
    /// Asked, by token.
    asked: BTreeMap<Token, Vec<ReadRequest>>,
    /// Confirmed; waiting until this index is applied.
    confirmed: BTreeMap<Index, Vec<u64>>,
}

impl Reads {
    /// Whether a read waits for its read index to be applied.
    pub(crate) fn awaits_applier(&self) -> bool {
        !self.confirmed.is_empty()
    }
}

impl Replica {
    /// Local callers' reads.
    pub(crate) fn read(&mut self, context: &mut Context<'_>, mut reads: Vec<ReadRequest>) {
        let room = self
            .options
            .held_requests_max
            .saturating_sub(self.reads.held.len());
        let excess = reads.split_off(room.min(reads.len()));
        context.fail_reads(
            excess.iter().map(|read| read.id).collect(),
            ReadFailure::Overloaded,
        );
        self.reads.held.append(&mut reads);
        self.ask(context);
    }

    /// This member cannot apply what the reads wait for.
    pub(crate) fn refuse_reads(&mut self, context: &mut Context<'_>, why: ReadFailure) {
        let confirmed = std::mem::take(&mut self.reads.confirmed).into_values().flatten();
        context.fail_reads(confirmed.collect(), why);
    }

    /// Asks the core for everything that is held, if there is a leader to confirm it.
    pub(crate) fn ask(&mut self, context: &mut Context<'_>) {
        if self.reads.held.is_empty() || self.raft.leader() == 0 {
            return;
        }
        let token = self.next_token();
        let reads = std::mem::take(&mut self.reads.held);
        self.reads.asked.insert(token, reads);
        self.step_raft(context, kvorum_raft::Input::Read { token });
    }

    /// The core confirmed a question.
    pub(crate) fn read_confirmed(&mut self, context: &mut Context<'_>, token: Token, index: Index) {
        let Some(asked) = self.reads.asked.remove(&token) else {
            return;
        };
        let ids = asked.iter().map(|read| read.id);
        if self.raft.is_damaged() {
            context.fail_reads(ids.collect(), ReadFailure::Stopping);
        } else if index <= self.applied {
            context.out.push(Effect::ReadsReady(ids.collect()));
        } else if self.is_stuck() {
            context.fail_reads(ids.collect(), ReadFailure::NoSpace);
        } else if self.sheds(asked.len()) {
            context.fail_reads(ids.collect(), ReadFailure::Overloaded);
        } else {
            self.slowness.note_leader_index(index);
            self.reads.confirmed.entry(index).or_default().extend(ids);
        }
    }

    /// The core dropped a question; it is asked again at the next tick or when a leader is known.
    pub(crate) fn read_dropped(&mut self, token: Token) {
        if let Some(asked) = self.reads.asked.remove(&token) {
            self.reads.held.extend(asked);
        }
    }

    /// Reads confirmed at or below `applied` may be served.
    pub(crate) fn settle_reads(&mut self, context: &mut Context<'_>) {
        let waiting = self.reads.confirmed.split_off(&(self.applied + 1));
        for ids in std::mem::replace(&mut self.reads.confirmed, waiting).into_values() {
            context.out.push(Effect::ReadsReady(ids));
        }
    }

    /// Fails the reads whose callers have stopped waiting, and asks for those that are held.
    pub(crate) fn refresh_reads(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let unconfirmed = self.reads.asked.values_mut().chain([&mut self.reads.held]);
        let late = unconfirmed.flat_map(|reads| reads.extract_if(.., |read| read.deadline <= now));
        let late = late.map(|read| read.id).collect();
        self.reads.asked.retain(|_, reads| !reads.is_empty());
        context.fail_reads(late, ReadFailure::TimedOut);
        self.ask(context);
    }

    /// How many local reads wait.
    pub(crate) fn reads_waiting(&self) -> usize {
        self.reads.held.len()
            + self.reads.asked.values().map(Vec::len).sum::<usize>()
            + self.reads.confirmed.values().map(Vec::len).sum::<usize>()
    }
}
