//! What a replica may answer after a start: nothing from a state older than one that it showed before.
//!
//! Whatever a member shows was committed and durable in its own log, but the disk may not know yet that it was
//! committed. So after a start the newest entries are in doubt, and the state without them may be older than what
//! callers saw. A leader's read index covers all of it: once that is applied, the replica answers everything.
//!
//! Without a leader only one case is clear: nothing behind the commit mark of the log could change the state. That is then
//! all that this member ever had, and is enough for local reads, unless the log ends before the entry that has added the member.
//!
//! A new cluster is ready when it has its name. Its feature level and its settings are then in place for the first request.
//!
//! A replica with a damaged store answers nothing. After the rebuild it catches up as after a start.

use kvorum_raft::{Index, Raft, Token};

use crate::replica::{Context, Replica};

/// What a replica may answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Readiness {
    /// Nothing yet: the state may be older than what the member showed before its stop.
    #[default]
    CatchingUp,
    /// Local reads. No leader has confirmed the state since the start, but it is all that the member ever had.
    LocalOnly,
    /// Everything.
    Ready,
}

/// The way from a start to [`Readiness::Ready`]. Invariant: `readiness` never falls.
#[derive(Debug)]
pub(crate) struct CatchUp {
    readiness: Readiness,
    /// The commit index at the start, if nothing in the log is in doubt.
    whole_at: Option<Index>,
    /// The commit index at the start.
    begun_at: Index,
    /// The question for a read index that is under way.
    asked: Option<Token>,
    /// The read index that a leader confirmed.
    confirmed: Option<Index>,
    /// Only a leader can raise `readiness`, and none has come for long.
    is_stranded: bool,
}

impl CatchUp {
    pub(crate) fn new(raft: &Raft) -> CatchUp {
        // An initial member begins with one entry, of which nobody has seen anything.
        let is_whole = raft.in_doubt() == 0 || raft.last().index == 1;
        // A new member replays the log from its beginning, where the store has no keys and no users.
        let has_joined = raft.latest_configuration().contains(raft.id());
        CatchUp {
            readiness: Readiness::CatchingUp,
            whole_at: (is_whole && has_joined).then(|| raft.commit()),
            begun_at: raft.commit(),
            asked: None,
            confirmed: None,
            is_stranded: false,
        }
    }

    /// The new store may be older than what the damaged one showed, so only a leader can confirm it.
    pub(crate) fn after_rebuild(raft: &Raft) -> CatchUp {
        CatchUp {
            whole_at: None,
            ..CatchUp::new(raft)
        }
    }

    /// Whether this read index was asked for here.
    pub(crate) fn asked(&self, token: Token) -> bool {
        self.asked == Some(token)
    }

    /// The question was dropped; it is asked again.
    pub(crate) fn dropped(&mut self) {
        self.asked = None;
    }
}

impl Replica {
    /// What this replica may answer. It falls only when the store is found damaged.
    pub fn readiness(&self) -> Readiness {
        match self.raft.is_damaged() {
            true => Readiness::CatchingUp,
            false => self.catch_up.readiness,
        }
    }

    /// Whether this replica could answer more only with a leader, and has waited for one in vain since its start; or its
    /// store is damaged. Requests should not wait for it then.
    pub fn is_stranded(&self) -> bool {
        self.catch_up.is_stranded || self.raft.is_damaged()
    }

    /// A leader confirmed the state up to this index.
    pub(crate) fn catch_up_confirmed(&mut self, index: Index) {
        self.catch_up.asked = None;
        if index < self.catch_up.begun_at {
            // It has committed less than this member had when it started: it goes on with another history.
            return;
        }
        self.catch_up.confirmed = Some(index);
        self.catch_up.is_stranded = false;
        self.settle_catch_up();
    }

    /// Entries were applied.
    pub(crate) fn settle_catch_up(&mut self) {
        let is_confirmed = self.catch_up.confirmed.is_some_and(|index| index <= self.applied);
        if is_confirmed && self.cluster.uuid != 0 {
            self.catch_up.readiness = Readiness::Ready;
        }
    }

    /// Asks the leader for a read index until one is confirmed; where there is no leader, looks whether local reads are
    /// possible.
    pub(crate) fn catch_up(&mut self, context: &mut Context<'_>) {
        if self.catch_up.confirmed.is_some() {
            return;
        }
        if self.raft.leader() != 0 && self.catch_up.asked.is_none() {
            let token = self.next_token();
            self.catch_up.asked = Some(token);
            self.step_raft(context, kvorum_raft::Input::Read { token });
        }
        let is_alone = self.leaderless_for(context.now) > self.leader_patience();
        let is_whole = self.catch_up.whole_at.is_some_and(|end| end <= self.applied);
        if is_alone && is_whole {
            self.catch_up.readiness = self.catch_up.readiness.max(Readiness::LocalOnly);
        }
        self.catch_up.is_stranded = is_alone && (is_whole || self.catch_up.whole_at.is_none());
    }
}
