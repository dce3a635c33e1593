//! How long peers take to acknowledge entries, which includes their links and their disks (TR4).
//!
//! A leader times one append of each peer at a time, as TCP does with its round trip.

use crate::raft::Raft;
use crate::types::{Index, MemberId, Micros};

/// A finished measurement counts as at most so many minimal election timeouts. A longer one was a stall that is over, and a
/// leader whose own disk stalls sends nothing that could replace it.
const MEASURED_TIMEOUTS_MAX: u64 = 4;

/// The measurements of one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AckTime {
    /// The last entry of the append that is being timed, and when it was sent.
    running: Option<(Index, Micros)>,
    measured: Micros,
}

impl AckTime {
    /// Times the append that ends at `last`, unless an earlier one is being timed.
    pub fn start(&mut self, last: Index, now: Micros) {
        self.running.get_or_insert((last, now));
    }

    /// Records that the peer has acknowledged the entries up to `matched`.
    pub fn stop(&mut self, matched: Index, now: Micros) {
        if let Some((_, sent_at)) = self.running.take_if(|(last, _)| *last <= matched) {
            self.measured = now - sent_at;
        }
    }

    /// Drops the running measurement, because its append may be lost.
    pub fn cancel(&mut self) {
        self.running = None;
    }

    /// The last finished measurement, or 0.
    pub fn measured(&self, t_min: Micros) -> Micros {
        self.measured.min(MEASURED_TIMEOUTS_MAX * t_min)
    }

    /// The last finished measurement, or the running one if that is already longer.
    fn estimate(&self, now: Micros, t_min: Micros) -> Micros {
        let running = self.running.map_or(0, |(_, sent_at)| now - sent_at);
        running.max(self.measured(t_min))
    }
}

impl Raft {
    /// At a leader: how long a write would take if `successor` led, and did not need this member's disk. `None` if there is no
    /// live quorum without this member.
    pub fn write_time_under(&self, successor: MemberId) -> Option<Micros> {
        let leader = self.as_leader()?;
        let since = self.active_since();
        let time_of = |id| {
            let peer = leader.peers.get(&id).filter(|peer| peer.is_active(since))?;
            Some(peer.ack_time.estimate(self.clock.now, self.clock.t_min))
        };
        let is_enough = |limit: &Micros| {
            let is_in_time = |id| time_of(id).is_some_and(|time| time <= *limit);
            is_in_time(successor) && self.log.configuration().has_quorum(is_in_time)
        };
        let times = leader.peers.keys().filter_map(|id| time_of(*id));
        times.filter(is_enough).min()
    }
}
