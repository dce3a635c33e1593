//! Stops the writes whose callers are gone (FW5 in `docs/internals/raft.md`).
//!
//! A client that gives up on a write often repeats it at another member, and then writes newer values. If this member
//! proposed the first attempt afterwards, it would overwrite them. So a write is neither appended nor forwarded once it is
//! canceled or its deadline has passed. [`Replica::propose`] checks that before each forward, and [`Replica::propose_gathered`]
//! before each append.
//!
//! A write that is already forwarded or in the log may still take effect. The replica keeps tracking it, because a canceled
//! lock request needs the outcome to withdraw its key.

use kvorum_raft::Micros;
use rustc_hash::FxHashMap;

use crate::interface::{Proposal, WriteFailure};
use crate::replica::{Context, Replica};

/// The numbers of the canceled writes, each with its deadline.
#[derive(Debug, Default)]
pub(crate) struct CanceledWrites(FxHashMap<u64, Micros>);

impl CanceledWrites {
    /// Whether `proposal` is canceled or past its deadline.
    pub(crate) fn is_abandoned(&self, proposal: &Proposal, now: Micros) -> bool {
        proposal.deadline <= now || (!self.0.is_empty() && self.0.contains_key(&proposal.seq))
    }

    /// Forgets the writes that their deadlines stop anyway. Called at each sweep.
    pub(crate) fn forget_expired(&mut self, now: Micros) {
        self.0.retain(|_, deadline| *deadline > now);
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}

impl Replica {
    /// Reports that the caller of write `seq` is gone. No later step appends or forwards that write; it fails as not applied
    /// instead. An earlier append or forward is not undone.
    ///
    /// The report may precede the write's [`Input::Propose`](crate::Input::Propose). It is kept until `deadline`, which must
    /// not be earlier than the deadline of the [`Proposal`].
    pub fn cancel_write(&mut self, seq: u64, deadline: Micros) {
        self.canceled.0.insert(seq, deadline);
    }

    /// Removes and fails the writes whose callers are gone. None of `proposals` may have an attempt that can still take
    /// effect. The member's own proposals have no caller, and stay.
    pub(crate) fn fail_abandoned(&self, context: &mut Context<'_>, proposals: &mut Vec<Proposal>) {
        let is_abandoned = |proposal: &Proposal| {
            self.canceled.is_abandoned(proposal, self.now) && proposal.seq & Replica::INTERNAL == 0
        };
        if !proposals.iter().any(is_abandoned) {
            return;
        }
        let why = match self.raft.leader() {
            0 => WriteFailure::NoLeader,
            _ => WriteFailure::Overloaded,
        };
        let abandoned = proposals.extract_if(.., |proposal| is_abandoned(proposal));
        context.fail(abandoned.map(|proposal| proposal.seq).collect(), why);
    }
}
