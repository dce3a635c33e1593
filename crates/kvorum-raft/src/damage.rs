//! A member whose state machine is damaged (FL6).
//!
//! Its log is intact, so it votes and acknowledges as before. It applies and purges nothing, sends no snapshots, and leads
//! only until another member can. It must be able to lead at all: if it has the longest log of a bare majority, nobody
//! else can win an election.
//!
//! The damage ends when a snapshot replaces the state: one that the leader sends because the log is behind, or one that
//! the shell fetches. The second kind changes nothing in the log.

use crate::progress::{Stream, Transfer};
use crate::raft::Raft;
use crate::types::{Index, LogId, MemberId, SnapshotMeta};

impl Raft {
    pub(crate) fn on_state_damaged(&mut self) {
        self.is_damaged = true;
        self.pause_applying();
        for peer in self
            .as_leader_mut()
            .into_iter()
            .flat_map(|leader| leader.peers.values_mut())
        {
            if peer.stream == Stream::Snapshot(Transfer::Building) {
                peer.want_snapshot();
            }
        }
        self.hand_over_if_disk_fails();
    }

    /// Makes a new core begin as after [`Input::StateDamaged`](crate::Input::StateDamaged).
    #[must_use]
    pub fn with_damaged_state(mut self) -> Raft {
        self.is_damaged = true;
        self
    }

    /// Whether the state machine is damaged and not replaced yet.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The least index of a state that can replace the damaged one.
    pub fn rebuild_from(&self) -> Index {
        self.handed
    }

    /// What a state that ends at `last` covers, if it can replace the damaged one now. That needs `last` to be committed
    /// and durable here. The commit index is not raised for it, because this term's leader may not know of that commit.
    pub fn check_rebuild(&self, last: LogId) -> Option<SnapshotMeta> {
        let usable = self.handed..=self.commit.min(self.writes.persisted());
        let fits = self.is_damaged
            && self.installing.is_none()
            && usable.contains(&last.index)
            && self.log.has(last);
        fits.then(|| SnapshotMeta {
            last,
            configuration: self.log.configuration_at(last.index).clone(),
        })
    }

    pub(crate) fn on_state_rebuilt(&mut self, index: Index) {
        self.is_damaged = false;
        self.restart_applying(index);
        self.flushed = self.flushed.max(index);
    }

    /// On the leader: the live peers that are hindered and `are_meant`, if there is no live quorum without them. A peer is hindered
    /// by a full disk, a damaged store or the installation of a snapshot.
    pub fn needed_hindered_peers(&self, are_meant: &dyn Fn(MemberId) -> bool) -> Vec<MemberId> {
        let Some(leader) = self.as_leader() else {
            return Vec::new();
        };
        let is_live = |id| leader.is_live(self, id, self.clock.t_max());
        let hindered: Vec<MemberId> = leader
            .peers
            .iter()
            .filter(|(id, peer)| peer.is_hindered && is_live(**id) && are_meant(**id))
            .map(|(id, _)| *id)
            .collect();
        // Each batch of writes asks, and usually no peer is hindered.
        if hindered.is_empty() {
            return hindered;
        }
        match self
            .log
            .configuration()
            .has_quorum(|id| is_live(id) && !hindered.contains(&id))
        {
            true => Vec::new(),
            false => hindered,
        }
    }

    /// Whether other members should lead instead of this one (FL4, FL6).
    pub(crate) fn is_hindered(&self) -> bool {
        self.cannot_write || self.is_damaged
    }
}
