//! Links between members: which of them work, and what travels on them.
//!
//! Messages of the consensus core may be lost, late, repeated, reordered, and may reach a process that was started
//! after they were sent: the core must stand all of that. Forwarded writes and snapshots travel on connections, as
//! in the server: what they carry arrives once or not at all, and not at another process. Of a forward that does not
//! arrive, its sender's replica sometimes hears so, as in the server when there was no connection to hand it to.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_raft::{LogId, MemberId, Micros, Term, Token};

use crate::lanes::Lanes;

/// A machine. It has the number of the member on it; one that runs a copy of a member's data, or belongs to another
/// cluster, has one beyond [`HOSTS_APART`].
pub(crate) type HostId = u64;
pub(crate) const HOSTS_APART: HostId = 1 << 40;

/// What names a snapshot: its sender and that one's term, and the last entry that it covers.
pub(crate) type SnapshotName = (MemberId, Term, LogId);

/// What travels.
#[derive(Clone, Debug)]
pub(crate) enum Frame {
    /// An encoded peer message of the core.
    Core(Bytes),
    /// An encoded peer message that is not the core's.
    Call(Bytes),
    /// Such a one with forwarded writes, by the sender's number.
    Forward {
        id: Token,
        bytes: Bytes,
    },
    /// A member with a damaged store asks for a snapshot that covers this index.
    Rebuild {
        member: MemberId,
        at_least: u64,
    },
    /// A snapshot is to come, and the chunk from which on the receiver wants it.
    Offer {
        stream: u64,
        name: SnapshotName,
    },
    Wanted {
        stream: u64,
        chunk: u64,
    },
    /// A piece of a snapshot's transfer; `last` piece of its frame or not.
    Piece {
        stream: u64,
        number: u64,
        bytes: Bytes,
        last: bool,
    },
    /// The encoded core message that ends a transfer.
    End {
        stream: u64,
        number: u64,
        message: Bytes,
    },
    /// The receiver's word on a piece: go on with this number, or give up.
    Received {
        stream: u64,
        next: u64,
    },
    Declined {
        stream: u64,
    },
}

impl Frame {
    /// Whether it belongs to a snapshot's transfer.
    pub(crate) fn is_of_transfer(&self) -> bool {
        !matches!(self, Frame::Core(_) | Frame::Call(_) | Frame::Forward { .. })
    }

    /// Whether the receiver stands seeing it twice, and in another life.
    pub(crate) fn may_be_repeated(&self) -> bool {
        matches!(self, Frame::Core(_))
    }
}

/// The state of the links.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// How many partitions block a link now, by (from, to).
    blocked: BTreeMap<(MemberId, MemberId), u32>,
    pub bad_weather: bool,
    pub lanes: Lanes,
    /// What each frame of a transfer to the sick member of a trial takes longer than others.
    pub transfer_delay: Micros,
    /// When the last frame of a link arrives, where order is kept.
    last_arrival: BTreeMap<(MemberId, MemberId), Micros>,
    last_notice: BTreeMap<(MemberId, MemberId), Micros>,
    /// The last forward on each link.
    forwards: BTreeMap<(MemberId, MemberId), Token>,
    /// The number of each member's present process.
    lives: BTreeMap<HostId, u64>,
    /// When each machine's last process ended, and whether the machine could say so.
    deaths: BTreeMap<HostId, (Micros, bool)>,
    /// Who listens where.
    places: BTreeMap<String, HostId>,
    numbers_given: u64,
}

/// A connection to a machine that went silent ends after so long, as the server's pings have it.
const PINGS_TIMEOUT: Micros = 10_000_000;
/// Between two notices of a broken connection to the same peer.
const NOTICE_INTERVAL: Micros = 300_000;

impl Network {
    pub(crate) fn is_blocked(&self, from: MemberId, to: MemberId) -> bool {
        self.blocked.contains_key(&(from, to))
    }

    pub(crate) fn is_divided(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(crate) fn block(&mut self, links: &[(MemberId, MemberId)]) {
        for &link in links {
            *self.blocked.entry(link).or_default() += 1;
        }
    }

    pub(crate) fn unblock(&mut self, links: &[(MemberId, MemberId)]) {
        for link in links {
            if let Some(count) = self.blocked.get_mut(link) {
                *count -= 1;
                if *count == 0 {
                    self.blocked.remove(link);
                }
            }
        }
    }

    pub(crate) fn unblock_all(&mut self) {
        self.blocked.clear();
    }

    pub(crate) fn life(&self, host: HostId) -> u64 {
        self.lives.get(&host).copied().unwrap_or(0)
    }

    /// A process begins to listen at this address.
    pub(crate) fn begin_life(&mut self, host: HostId, life: u64, address: &str) {
        self.lives.insert(host, life);
        self.places.insert(address.to_owned(), host);
    }

    /// It is gone; its system says so to whoever is connected, unless the machine is `silent`.
    pub(crate) fn end_life(&mut self, host: HostId, now: Micros, silent: bool) {
        self.lives.insert(host, 0);
        self.lanes.close(host);
        self.deaths.insert(host, (now, !silent));
        self.places.retain(|_, other| *other != host);
    }

    /// Whether who is connected to this process of a machine knows that it is gone.
    pub(crate) fn is_known_gone(&self, host: HostId, life: u64, now: Micros) -> bool {
        let present = self.life(host);
        let (at, was_said) = self.deaths.get(&host).copied().unwrap_or_default();
        present != life && (present != 0 || was_said || now > at + PINGS_TIMEOUT)
    }

    /// Who listens at this address.
    pub(crate) fn at(&self, address: &str) -> Option<HostId> {
        self.places.get(address).copied()
    }

    /// Somebody who is no member of the cluster listens at this address.
    pub(crate) fn occupy(&mut self, address: String, host: HostId) {
        self.places.insert(address, host);
    }

    /// Where members listen, but for this one.
    pub(crate) fn addresses_but(&self, own: HostId) -> Vec<String> {
        let others = self
            .places
            .iter()
            .filter(|(_, host)| **host != own && **host < HOSTS_APART);
        others.map(|(address, _)| address.clone()).collect()
    }

    /// An address that nobody ever had.
    pub(crate) fn fresh_address(&mut self) -> String {
        format!("h{}:1", self.fresh_number())
    }

    /// A number that was never given.
    pub(crate) fn fresh_number(&mut self) -> u64 {
        self.numbers_given += 1;
        self.numbers_given
    }

    /// Whether two machines do not hear each other, in one direction at least: then no connection opens.
    pub(crate) fn is_cut(&self, one: HostId, other: HostId) -> bool {
        self.is_blocked(one, other) || self.is_blocked(other, one)
    }

    /// When a frame sent now may arrive without overtaking another.
    pub(crate) fn in_order(&mut self, from: MemberId, to: MemberId, at: Micros) -> Micros {
        let last = self.last_arrival.entry((from, to)).or_default();
        *last = at.max(*last);
        *last
    }

    /// A forward is on its way.
    pub(crate) fn note_forward(&mut self, from: MemberId, to: MemberId, id: Token) {
        self.forwards.insert((from, to), id);
    }

    /// The number of the last forward that was on its way, or 0.
    pub(crate) fn last_forward(&self, from: MemberId, to: MemberId) -> Token {
        self.forwards.get(&(from, to)).copied().unwrap_or(0)
    }

    pub(crate) fn may_notice(&mut self, from: MemberId, to: MemberId, now: Micros) -> bool {
        let last = self.last_notice.entry((from, to)).or_default();
        let due = now >= *last + NOTICE_INTERVAL;
        if due {
            *last = now;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_partitions_end_one_by_one() {
        let mut net = Network::default();
        net.block(&[(1, 2), (2, 1)]);
        net.block(&[(1, 2)]);
        net.unblock(&[(1, 2), (2, 1)]);
        assert!(net.is_blocked(1, 2) && !net.is_blocked(2, 1));
        net.unblock(&[(1, 2)]);
        assert!(!net.is_blocked(1, 2));
    }

    #[test]
    fn frames_of_a_link_do_not_overtake() {
        let mut net = Network::default();
        assert_eq!(
            [
                net.in_order(1, 2, 50),
                net.in_order(1, 2, 40),
                net.in_order(2, 1, 40)
            ],
            [50, 50, 40]
        );
    }
}
