//! A replica whose store is damaged, until the store is rebuilt from a peer's snapshot.
//!
//! The core goes on with the log. The replica serves no requests and proposes nothing, because what it knows of the state is
//! old, or empty if the store could not be opened. The runtime fetches a snapshot from one of [`Rebuild::sources`]. The
//! snapshot stays staged until the own log has its last entry as committed, and is then installed like a leader's.

use kvorum_raft::{Index, LogId, MemberId, SnapshotMeta};

use crate::interface::{Effect, Staged};
use crate::readiness::CatchUp;
use crate::replica::{Context, Replica};

/// What a replica with a damaged store needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebuild {
    /// The members to ask for a snapshot, in this order; none while there is no leader. The leader is first, and a member
    /// sends one such snapshot at a time, so damaged members are rebuilt one after the other.
    pub sources: Vec<MemberId>,
    /// The snapshot must cover this index.
    pub at_least: Index,
    /// Whether a snapshot has arrived and waits to be installed. No other is needed then.
    pub has_snapshot: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// The fetched snapshot, while it waits for the log.
    staged: Option<(Staged, LogId)>,
    /// The end of the fetched snapshot that the applier installs.
    installing: Option<LogId>,
    /// Damaged stores that were replaced since the start.
    pub(crate) rebuilds: u64,
}

impl Replica {
    pub(crate) fn store_damaged(&mut self, context: &mut Context<'_>) {
        self.step_raft(context, kvorum_raft::Input::StateDamaged);
        self.refuse_if_damaged(context);
    }

    pub(crate) fn rebuild_received(&mut self, context: &mut Context<'_>, staged: Staged, last: LogId) {
        if let Some((older, _)) = self.damage.staged.replace((staged, last)) {
            context.out.push(Effect::DropStaged(older));
        }
        self.install_fetched(context);
    }

    /// What this replica needs, if its store is damaged.
    pub(crate) fn rebuild(&self) -> Option<Rebuild> {
        if !self.raft.is_damaged() {
            return None;
        }
        let leader = self.raft.leader();
        let mut sources: Vec<MemberId> = self.raft.latest_configuration().members().into_iter().collect();
        sources.retain(|id| *id != self.id() && leader != 0);
        sources.sort_by_key(|id| *id != leader);
        let Damage {
            staged, installing, ..
        } = self.damage;
        Some(Rebuild {
            sources,
            at_least: self.raft.rebuild_from(),
            has_snapshot: staged.is_some() || installing.is_some() || self.raft.installing().is_some(),
        })
    }

    /// Answers the callers that wait for entries to be applied here.
    pub(crate) fn refuse_if_damaged(&mut self, context: &mut Context<'_>) {
        if self.raft.is_damaged() {
            self.abandon_writes(context);
            self.refuse_reads(context, crate::ReadFailure::Stopping);
        }
    }

    /// Installs the fetched snapshot as soon as the log allows it, or drops it if the log never will.
    pub(crate) fn install_fetched(&mut self, context: &mut Context<'_>) {
        let Some((staged, last)) = self.damage.staged else {
            return;
        };
        let is_needed = self.raft.is_damaged() && self.damage.installing.is_none();
        if is_needed && last.index > self.raft.commit().min(self.raft.persisted()) {
            return;
        }
        self.damage.staged = None;
        match self.raft.check_rebuild(last).filter(|_| is_needed) {
            Some(meta) => {
                self.damage.installing = Some(last);
                context.out.push(Effect::Install { staged, meta });
            }
            None => context.out.push(Effect::DropStaged(staged)),
        }
    }

    /// Tells the core that a snapshot is the state now.
    pub(crate) fn installed(&mut self, context: &mut Context<'_>, meta: SnapshotMeta) {
        if self.raft.is_damaged() {
            self.damage.rebuilds += 1;
            self.catch_up = CatchUp::after_rebuild(&self.raft);
        }
        match self.damage.installing.take_if(|last| *last == meta.last) {
            Some(last) => self.step_raft(context, kvorum_raft::Input::StateRebuilt(last.index)),
            None => self.step_raft(context, kvorum_raft::Input::SnapshotInstalled(meta)),
        }
    }
}
