//! What keeps a replica from working at full speed.

use std::collections::BTreeMap;

use kvorum_raft::{MemberId, Micros};

use crate::commit_times::CommitTimes;
use crate::damage::Rebuild;
use crate::replica::Replica;
use crate::retention::Setback;

/// The health of a replica at one moment. Counters begin at the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// How far this member's state is behind the cluster's, in steps of 50 ms.
    pub apply_lag: Micros,
    /// On the leader: how long entries wait for the disks of a majority, in steps of 50 ms.
    pub commit_lag: Micros,
    /// How long entries have waited for their commit and for this member's disk, in microseconds.
    pub commit_times: CommitTimes,
    /// How long this member delays its clients' writes under a heavy load, because a majority applies more slowly.
    pub write_delay: Micros,
    /// The peers that report a lag.
    pub lagging: Vec<MemberId>,
    /// Writes that were delayed.
    pub writes_delayed: u64,
    /// Whether this member is so far behind that it refuses writes and linearizable reads.
    pub is_shedding: bool,
    /// Requests that were refused for that reason.
    pub requests_shed: u64,
    /// How often this member began to transfer leadership because a majority without it was faster.
    pub slow_handovers: u64,
    /// On the leader: bytes of the log that are kept for peers that catch up from a snapshot.
    pub pinned_log_bytes: u64,
    /// The bound of those bytes.
    pub pinned_log_bytes_max: u64,
    /// On the leader: the peers for which it could not keep the log, until they have caught up.
    pub setbacks: BTreeMap<MemberId, Setback>,
    /// How often that happened.
    pub setbacks_total: u64,
    /// What this member needs, while its store is damaged.
    pub rebuild: Option<Rebuild>,
    /// How often a damaged store was replaced.
    pub rebuilds: u64,
    /// On the leader: the peers that may have a full disk, if there is no majority without them.
    pub needed_hindered: Vec<MemberId>,
    /// Whether this member has space, but refuses writes for the sake of such peers.
    pub is_majority_full: bool,
}

impl Replica {
    /// The replica's health now. For people and metrics, not for each request.
    pub fn health(&self) -> Health {
        Health {
            apply_lag: self.slowness.apply.get(),
            commit_lag: self.slowness.commit.get(),
            commit_times: self.commit_timer.times,
            write_delay: self.write_delay(),
            lagging: self.pacing.lagging(),
            writes_delayed: self.pacing.delayed_total,
            is_shedding: self.is_shedding(),
            requests_shed: self.slowness.shed_total,
            slow_handovers: self.slowness.handovers,
            pinned_log_bytes: self.pinned_bytes(),
            pinned_log_bytes_max: self.pinned_bytes_max(),
            setbacks: self.retention.setbacks.clone(),
            setbacks_total: self.retention.setbacks_total,
            rebuild: self.rebuild(),
            rebuilds: self.damage.rebuilds,
            needed_hindered: self.raft.needed_hindered_peers(&|_| true),
            is_majority_full: !self.space_exhausted && self.is_majority_full(),
        }
    }
}
