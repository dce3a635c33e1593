//! Keeps the log for peers that get a snapshot, beyond the log's limit.
//!
//! After its snapshot, a peer needs all entries that were written during the transfer. If the leader has purged them, the
//! peer needs another snapshot, and never catches up while writes go on. So the leader pins its log from the start of a
//! transfer until the peer is close to the log's end. It lets go earlier, and reports a [`Setback`], in two cases:
//! - The peer has made no progress for [`STALL_TIMEOUT`].
//! - The log has reached its bound; see [`Replica::note_space`].

use std::collections::BTreeMap;

use kvorum_raft::{Index, MemberId, Micros, PeerState};

use crate::replica::Replica;

/// How long the log is kept for a peer that receives neither frames nor entries.
const STALL_TIMEOUT: Micros = 60_000_000;
/// The log may exceed its limit by this many times the size of the store, or of that limit if it is larger. A peer can
/// catch up only if it receives faster than clients write, so the entries of one transfer are smaller than the snapshot.
/// The factor leaves room for compression in the store.
const EXCESS_FACTOR: u64 = 4;

/// Why the leader no longer keeps the log for a peer that is catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setback {
    /// The peer has made no progress for a minute.
    Stalled,
    /// The entries that the peer needs exceeded this many bytes.
    LogBound(u64),
}

#[derive(Clone, Copy, Debug)]
struct Pin {
    /// The peer needs the entries above this index.
    above: Index,
    progress_at: Micros,
}

#[derive(Debug, Default)]
pub(crate) struct Retention {
    pins: BTreeMap<MemberId, Pin>,
    /// Bytes by which the log may exceed its limit.
    excess_max: u64,
    /// See [`Replica::note_full_peers`].
    full_peers: Vec<MemberId>,
    /// See [`Replica::note_writable`].
    is_writable: bool,
    /// The last setback of each peer that has not caught up since.
    pub(crate) setbacks: BTreeMap<MemberId, Setback>,
    pub(crate) setbacks_total: u64,
}

impl Retention {
    fn pinned(&self) -> Option<Index> {
        self.pins.values().map(|pin| pin.above).min()
    }
}

impl Replica {
    /// Sets the bound of the log that is kept for snapshot transfers. The log may exceed its limit by four times the larger
    /// of `store_bytes` and that limit, but takes at most half of the free space for that. `free_bytes` is the free space
    /// on the log's disk. Call this from time to time; until the first call, the log never exceeds its limit.
    pub fn note_space(&mut self, free_bytes: u64, store_bytes: u64) {
        let limit = self.options.raft.retain_bytes_max;
        let taken = self.pinned_bytes().saturating_sub(limit);
        let wanted = store_bytes.max(limit).saturating_mul(EXCESS_FACTOR);
        self.retention.excess_max = wanted.min(free_bytes.saturating_add(taken) / 2);
    }

    /// Names those of [`crate::Health::needed_hindered`] whose disks are full.
    pub fn note_full_peers(&mut self, peers: Vec<MemberId>) {
        self.retention.full_peers = peers;
    }

    /// Says whether log and store still get the space that they ask for, if only from the reserve. A member that waits for them
    /// is then slow, not stuck.
    pub fn note_writable(&mut self, is_writable: bool) {
        self.retention.is_writable = is_writable;
    }

    pub(crate) fn may_wait_for_space(&self) -> bool {
        self.space_exhausted && !self.retention.is_writable
    }

    /// Whether this member leads, and each live majority has a peer with a full disk.
    ///
    /// Each write meanwhile takes from the reserves of those peers. So their own reports count, too: they spare the time of
    /// a question, which a peer that has just crashed would never answer.
    pub(crate) fn is_majority_full(&self) -> bool {
        let is_full =
            |id| self.retention.full_peers.contains(&id) || self.deletions.budget.shows_full_disk(id);
        !self.raft.needed_hindered_peers(&is_full).is_empty()
    }

    /// Whether this member, as the leader, refuses commands that need space.
    pub fn lacks_space(&self) -> bool {
        self.space_exhausted || self.is_majority_full()
    }

    /// A backup needs the entries above `index`. They stay as long as the log is within its limit.
    pub fn keep_log(&mut self, index: Index) {
        self.raft.keep_log(index);
    }

    /// Another frame of the snapshot for `peer` was sent.
    pub fn note_snapshot_progress(&mut self, peer: MemberId) {
        if let Some(pin) = self.retention.pins.get_mut(&peer) {
            pin.progress_at = self.now;
        }
    }

    /// Bytes of the log that are kept for peers that catch up from a snapshot.
    pub(crate) fn pinned_bytes(&self) -> u64 {
        let pinned = self.retention.pinned();
        pinned.map_or(0, |index| self.raft.log_bytes_above(index))
    }

    pub(crate) fn pinned_bytes_max(&self) -> u64 {
        let limit = self.options.raft.retain_bytes_max;
        limit.saturating_add(self.retention.excess_max)
    }

    /// A snapshot that ends at `last` is on its way to `peer`.
    pub(crate) fn pin_for(&mut self, peer: MemberId, last: Index) {
        let pin = Pin {
            above: last,
            progress_at: self.now,
        };
        self.retention.pins.insert(peer, pin);
        self.raft.pin_log(self.retention.pinned());
    }

    /// The transfer to `peer` failed. The next one has a newer snapshot.
    pub(crate) fn unpin_for(&mut self, peer: MemberId) {
        self.retention.pins.remove(&peer);
        self.raft.pin_log(self.retention.pinned());
    }

    /// Moves the pins forward, and removes those that have ended. Called at each sweep.
    pub(crate) fn refresh_pins(&mut self) {
        if self.retention.pins.is_empty() && self.retention.setbacks.is_empty() {
            return;
        }
        let (now, bytes_max) = (self.now, self.pinned_bytes_max());
        // Half of the limit, so that the peer does not fall out of the log as soon as its pin is gone.
        let close = self.options.raft.retain_bytes_max / 2;
        let peers = self.raft.peers().into_iter();
        let behind: BTreeMap<MemberId, Index> = peers
            .filter(|peer| peer.state != PeerState::Replicate || peer.lag_bytes > close)
            .map(|peer| (peer.id, peer.matched))
            .collect();
        let retention = &mut self.retention;
        retention.setbacks.retain(|id, _| behind.contains_key(id));
        retention.pins.retain(|id, pin| {
            let Some(&matched) = behind.get(id) else {
                return false;
            };
            if matched > pin.above {
                (pin.above, pin.progress_at) = (matched, now);
            }
            let setback = if self.raft.log_bytes_above(pin.above) > bytes_max {
                Setback::LogBound(bytes_max)
            } else if now - pin.progress_at > STALL_TIMEOUT {
                Setback::Stalled
            } else {
                return true;
            };
            retention.setbacks.insert(*id, setback);
            retention.setbacks_total += 1;
            false
        });
        self.raft.pin_log(self.retention.pinned());
    }
}
