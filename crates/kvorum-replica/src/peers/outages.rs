//! Decides when a member logs that it cannot reach a peer or has no leader.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_raft::{MemberId, Micros};

/// Time before an outage is logged, in microseconds. A restart is shorter.
const PATIENCE: Micros = 5_000_000;
/// The others are first asked for the address of an unreachable peer after this time, then after pauses that double.
const SEARCH_PAUSE: Micros = 1_000_000;
/// The longest of these pauses.
const SEARCH_PAUSE_MAX: Micros = 60_000_000;
/// Time between two log messages that a member has no leader.
const REPORT_INTERVAL: Micros = 30_000_000;

/// Why a connection to a peer did not open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The address that was tried, as `host:port`.
    pub address: String,
    /// The reason.
    pub why: String,
    /// The peer answered and refused. It refuses every retry until the cause is removed.
    pub is_refusal: bool,
}

#[derive(Clone, Debug)]
struct Outage {
    since: Micros,
    latest: Failure,
    /// The last failure that was logged for each address.
    reported: BTreeMap<String, Failure>,
}

/// When to ask the others for the address of an unreachable peer.
#[derive(Clone, Debug)]
struct Search {
    at: Micros,
    pause: Micros,
}

impl Search {
    fn begin(now: Micros) -> Search {
        Search {
            at: now + SEARCH_PAUSE,
            pause: SEARCH_PAUSE,
        }
    }
}

/// The peers to which no connection opens.
#[derive(Clone, Debug, Default)]
pub struct Outages {
    peers: BTreeMap<MemberId, Outage>,
    /// The members for which no address is known.
    unlocated: BTreeSet<MemberId>,
    search: Option<Search>,
}

impl Outages {
    /// Records that a connection to `peer` did not open. Returns whether to log this: each refusal at once, a missing
    /// answer only after a while.
    pub fn fail(&mut self, now: Micros, peer: MemberId, failure: Failure) -> bool {
        let outage = self.peers.entry(peer).or_insert_with(|| {
            self.search = Some(Search::begin(now));
            Outage {
                since: now,
                latest: failure.clone(),
                reported: BTreeMap::new(),
            }
        });
        outage.latest = failure;
        let (latest, reported) = (&outage.latest, &mut outage.reported);
        let is_due = match latest.is_refusal {
            true => reported.get(&latest.address) != Some(latest),
            false => reported.is_empty() && now >= outage.since + PATIENCE,
        };
        if is_due {
            reported.insert(latest.address.clone(), latest.clone());
        }
        is_due
    }

    /// Records that a connection to `peer` opened. Returns whether this ends an outage that was logged.
    pub fn connect(&mut self, peer: MemberId) -> bool {
        let outage = self.peers.remove(&peer);
        outage.is_some_and(|outage| !outage.reported.is_empty())
    }

    /// Sets the members for which no address is known.
    pub fn set_unlocated(&mut self, now: Micros, members: BTreeSet<MemberId>) {
        if !members.is_subset(&self.unlocated) {
            self.search = Some(Search::begin(now));
        }
        self.unlocated = members;
    }

    pub fn is_unlocated(&self, member: MemberId) -> bool {
        self.unlocated.contains(&member)
    }

    /// Why there is no connection to `peer`.
    pub fn latest(&self, peer: MemberId) -> Option<&Failure> {
        self.peers.get(&peer).map(|outage| &outage.latest)
    }

    /// Whether a peer refuses connections.
    pub fn has_refusal(&self) -> bool {
        self.peers.values().any(|outage| outage.latest.is_refusal)
    }

    /// Whether a peer has been unreachable for longer than a restart takes.
    pub fn last(&self, now: Micros) -> bool {
        self.peers.values().any(|outage| now >= outage.since + PATIENCE)
    }

    /// Whether it is time to ask the others for the address of a peer.
    pub fn search(&mut self, now: Micros) -> bool {
        let is_needed = !self.peers.is_empty() || !self.unlocated.is_empty();
        let Some(search) = self.search.as_mut().filter(|_| is_needed) else {
            return false;
        };
        let is_due = now >= search.at;
        if is_due {
            search.pause = (2 * search.pause).min(SEARCH_PAUSE_MAX);
            search.at = now + search.pause;
        }
        is_due
    }
}

/// A member's time without a leader.
#[derive(Clone, Debug, Default)]
pub struct Leaderless {
    since: Option<Micros>,
    report_at: Micros,
}

impl Leaderless {
    /// Records whether the member has a leader. Returns how long it has had none, if that must be logged now.
    pub fn look(&mut self, now: Micros, has_leader: bool) -> Option<Micros> {
        if has_leader {
            self.since = None;
            return None;
        }
        let since = *self.since.get_or_insert_with(|| {
            self.report_at = now + PATIENCE;
            now
        });
        if now < self.report_at {
            return None;
        }
        self.report_at = now + REPORT_INTERVAL;
        Some(now - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Micros = 1_000_000;

    #[test]
    fn an_outage_is_reported_once_and_so_is_its_end() {
        let failure = |address: &str, is_refusal| Failure {
            address: address.to_owned(),
            why: "why".to_owned(),
            is_refusal,
        };
        let mut outages = Outages::default();
        let mut fail =
            |second, address, is_refusal| outages.fail(second * SECOND, 7, failure(address, is_refusal));
        assert_eq!(
            [0, 4, 5, 6].map(|at| fail(at, "a:1", false)),
            [false, false, true, false]
        );
        assert_eq!([7, 8].map(|at| fail(at, "a:1", true)), [true, false]);
        assert!(fail(9, "b:1", true), "another address refuses");
        // Two addresses that refuse in turn must not fill the log.
        assert_eq!(["a:1", "b:1"].map(|address| fail(10, address, true)), [false; 2]);
        assert_eq!(outages.latest(7), Some(&failure("b:1", true)));
        assert_eq!([outages.connect(7), outages.connect(7)], [true, false]);
        assert_eq!(outages.latest(7), None);
        outages.fail(20 * SECOND, 7, failure("a:1", false));
        assert!(!outages.connect(7), "a restart");
    }

    #[test]
    fn a_peer_that_is_gone_is_asked_for_less_and_less() {
        let failure = Failure {
            address: "a:1".to_owned(),
            why: "why".to_owned(),
            is_refusal: false,
        };
        let mut outages = Outages::default();
        assert!(!outages.search(0));
        outages.fail(0, 7, failure.clone());
        let asked: Vec<Micros> = (0..300)
            .filter(|second| outages.search(second * SECOND))
            .collect();
        assert_eq!(asked, [1, 3, 7, 15, 31, 63, 123, 183, 243]);
        outages.fail(300 * SECOND, 8, failure);
        assert!(outages.search(301 * SECOND), "another one");
        assert_eq!([7, 8].map(|peer| outages.connect(peer)), [false; 2]);
        assert!(!outages.search(900 * SECOND));
    }

    /// A member without a leader must log this repeatedly, not only `listening`.
    #[test]
    fn a_member_without_a_leader_says_so_again_and_again() {
        let mut leaderless = Leaderless::default();
        let mut look = |second, has_leader| leaderless.look(second * SECOND, has_leader);
        let told = [0, 4, 5, 6, 34, 35].map(|at| look(at, false).map(|time| time / SECOND));
        assert_eq!(told, [None, None, Some(5), None, None, Some(35)]);
        assert_eq!([look(66, true), look(67, false), look(71, false)], [None; 3]);
        assert_eq!(look(72, false), Some(5 * SECOND));
    }
}
