//! A store that rots, and its rebuild from a peer, as the server's applier and rebuild task do it.

use kvorum_raft::{Index, MemberId, Message, MessageBody, Micros};
use kvorum_replica::{Input, Readiness};

use crate::env::{Env, ProcessEvent};
use crate::network::Frame;
use crate::process::Process;
use crate::trials::Trial;

/// Between two requests for a snapshot.
const REQUEST_INTERVAL: Micros = 500_000;
/// The term in the message of a snapshot for a rebuild. No leader has it.
pub(crate) const REBUILD_TERM: u64 = 0;

/// The condition of a store. All but `Sound` outlive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rot {
    #[default]
    Sound,
    /// Damaged where this process has not read yet.
    Hidden,
    /// This process has found the damage.
    Found,
    /// It cannot be opened; the process has an empty one in its place.
    Unreadable,
}

impl Process {
    /// Whether the applier has stopped working on the store.
    pub(crate) fn knows_damage(&self) -> bool {
        matches!(self.rot, Rot::Found | Rot::Unreadable)
    }

    /// The process meets its store's hidden damage.
    pub(crate) fn find_damage(&mut self, env: &mut Env) {
        env.note(format_args!("{} finds its store damaged", self.id));
        self.rot = Rot::Found;
        self.wanted.clear();
        if !env.has_bug_of(Trial::DamagedStore) {
            self.push(env, Input::StoreDamaged);
        }
        self.after(env, REQUEST_INTERVAL, ProcessEvent::Rebuild);
    }

    /// Asks the first source for a snapshot, again and again until the store is sound.
    pub(crate) fn request_rebuild(&mut self, env: &mut Env) {
        if !self.knows_damage() {
            return;
        }
        self.after(env, REQUEST_INTERVAL, ProcessEvent::Rebuild);
        if let Some(wanted) = self.replica().health().rebuild
            && let Some(&source) = wanted.sources.first()
            && !wanted.has_snapshot
        {
            let (member, at_least) = (self.id, wanted.at_least);
            self.send_frame(env, source, Frame::Rebuild { member, at_least });
        }
    }

    /// A member with a damaged store asks for a snapshot. This one sends it unless it is sick, behind or busy.
    pub(crate) fn rebuild_requested(&mut self, env: &mut Env, peer: MemberId, at_least: Index) {
        let is_ready = !self.knows_damage() && self.replica().readiness() == Readiness::Ready;
        if !is_ready || self.machine().applied().1 < at_least || self.is_busy_for(peer) {
            return;
        }
        let meta = match self.assembly.apply.snapshot_meta() {
            Ok(meta) => meta,
            Err(error) => return env.fail(format!("member {}: {error}", self.id)),
        };
        let message = Message {
            cluster: 0,
            from: self.id,
            to: peer,
            term: REBUILD_TERM,
            body: MessageBody::Snapshot {
                epoch: 0,
                round: 0,
                meta,
            },
        };
        self.start_transfer(env, message, self.machine().snapshot());
    }
}
