//! Which member should lead. Elections ignore it: whoever wins hands over to a healthy voter of a higher rank.

use kvorum_raft::{MemberId, Micros, PeerState};

use crate::replica::{Context, Replica};

/// How long a successor must be healthy, and the pause after an attempt, in election timeouts.
const PATIENCE: u64 = 2;
/// The same for the previous leader, which may have handed over because it stops or is slow. It doubles each time that member gets
/// the leadership back, at most [`DOUBLINGS_MAX`] times.
const PATIENCE_WITH_PREDECESSOR: u64 = 20;
const DOUBLINGS_MAX: u32 = 5;
/// After this time without such a return, the patience is short again.
const FORGIVEN_AFTER: Micros = 30 * 60 * 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Leaving,
    LastResort,
    Ordinary,
    Preferred,
}

#[derive(Debug, Default)]
pub(crate) struct Preference {
    /// The last other member that was known to lead.
    pub(crate) predecessor: MemberId,
    /// The voters of a higher rank than this leader, each with the time since which it is healthy.
    candidates: Vec<(MemberId, Micros)>,
    /// How often this member has given the leadership back, and when it did so last.
    returns: (u32, Micros),
}

impl Replica {
    fn rank(&self, id: MemberId) -> Rank {
        let name = self.cluster.members.get(&id).map(|known| &known.name);
        let is_in = |names: &[String]| name.is_some_and(|name| names.contains(name));
        match () {
            () if self.is_leaving(id) => Rank::Leaving,
            () if is_in(&self.options.last_resort_leaders) => Rank::LastResort,
            () if is_in(&self.options.preferred_leaders) => Rank::Preferred,
            () => Rank::Ordinary,
        }
    }

    /// The voters that could lead at once, the best one last.
    fn successors(&self) -> Vec<MemberId> {
        let mut peers = self.raft.peers();
        peers.retain(|peer| {
            peer.state == PeerState::Replicate
                && self.raft.check_transfer(peer.id).is_ok()
                && peer.lag_bytes <= self.options.raft.window_bytes as u64
                && self.pacing.lag_of(peer.id, self.now) < self.options.raft.election_timeout
        });
        peers.sort_by_key(|peer| (self.rank(peer.id), peer.matched));
        peers.into_iter().map(|peer| peer.id).collect()
    }

    /// To whom this leader hands over if it has to; 0 leaves the choice to the core.
    pub(crate) fn successor(&self) -> MemberId {
        let mut voters = self.raft.latest_configuration().voters.iter();
        match voters.all(|id| self.rank(*id) == Rank::Ordinary) {
            true => 0,
            false => self.successors().pop().unwrap_or(0),
        }
    }

    /// The best of the voters that could lead at once and meet a condition.
    pub(crate) fn successor_if(&self, is_fit: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let mut peers = self.raft.peers();
        peers.retain(|peer| self.raft.check_transfer(peer.id).is_ok() && is_fit(peer.id));
        let healthy = self.successors();
        let best = peers
            .iter()
            .max_by_key(|peer| (healthy.contains(&peer.id), self.rank(peer.id), peer.matched));
        best.map(|peer| peer.id)
    }

    /// Hands over to a voter of a higher rank that has been healthy for long enough. Called at each sweep.
    pub(crate) fn follow_preference(&mut self, context: &mut Context<'_>) {
        let before = std::mem::take(&mut self.preference.candidates);
        if !self.is_current_leader() || self.is_transferring() {
            return;
        }
        let (now, own) = (context.now, self.rank(self.id()));
        if own >= Rank::Ordinary && self.options.preferred_leaders.is_empty() {
            return;
        }
        let since = |id| {
            before
                .iter()
                .find(|(known, _)| *known == id)
                .map_or(now, |(_, since)| *since)
        };
        let better = self.successors().into_iter().filter(|id| self.rank(*id) > own);
        self.preference.candidates = better.map(|id| (id, since(id))).collect();
        let Preference {
            predecessor,
            returns: (returns, returned_at),
            ..
        } = self.preference;
        let returns = if now - returned_at > FORGIVEN_AFTER {
            0
        } else {
            returns
        };
        let is_return = |id| id == predecessor && own != Rank::Leaving;
        let is_due = |(id, since): &&(MemberId, Micros)| {
            let timeouts = match is_return(*id) {
                true => PATIENCE_WITH_PREDECESSOR << returns.min(DOUBLINGS_MAX),
                false => PATIENCE,
            };
            now - since >= timeouts * self.options.raft.election_timeout
        };
        if let Some(&(id, _)) = self.preference.candidates.iter().rfind(is_due) {
            if is_return(id) {
                self.preference.returns = (returns + 1, now);
            }
            self.preference.candidates.clear();
            self.step_raft(context, kvorum_raft::Input::TransferTo(id));
        }
    }
}
