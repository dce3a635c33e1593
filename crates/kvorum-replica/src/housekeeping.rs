//! What a replica does from time to time: ask the state machine what can go, and compare digests with peers.
//!
//! Replicas that applied the same entries have the same chained digest at the same index. Each sends its own at
//! agreed indexes to all others. A member that finds a quorum of voters agreeing on another digest than its own
//! stops: it is the one that differs, and is rebuilt from the others. A difference without such a quorum is
//! reported in the status and stops nobody.

use std::collections::{BTreeMap, VecDeque};

use kvorum_raft::{Index, MemberId, Micros};

use crate::interface::Effect;
use crate::replica::{Context, Replica};
use crate::wire::PeerBody;

/// Digests are compared at multiples of this index.
pub(crate) const DIGEST_INTERVAL: Index = 1024;
/// How many agreed indexes back a slow member can still be compared.
const DIGESTS_KEPT: usize = 256;
/// How often the leader looks for sessions to expire and history to compact.
const HOUSEKEEPING_INTERVAL: Micros = 10_000_000;
/// How often it does so while it finds sessions. One look finds a limited number: at the longer interval, sessions that
/// are opened at a hundred a second would expire more slowly than they come.
const BUSY_INTERVAL: Micros = 1_000_000;

/// Digests of this member and what the others said, and when to look after things again.
#[derive(Debug, Default)]
pub(crate) struct DigestCheck {
    own: VecDeque<(Index, u128)>,
    heard: BTreeMap<Index, BTreeMap<MemberId, u128>>,
    /// Whether digests were added since the last comparison that found no difference.
    needs_comparison: bool,
    next_look: Micros,
    /// The newest index at which a member's digest differed from this one's, unless the two have agreed since.
    pub(crate) divergence: Option<(Index, MemberId)>,
}

impl DigestCheck {
    /// Whether a peer has had the same digest as this member after `index`. A snapshot has replaced the wrong state then.
    fn agrees_after(&self, index: Index, peer: MemberId) -> bool {
        let mut later = self.own.iter().filter(|(at, _)| *at > index);
        later.any(|(at, own)| self.heard.get(at).and_then(|heard| heard.get(&peer)) == Some(own))
    }
}

impl Replica {
    /// This member passed agreed indexes.
    pub(crate) fn note_digests(&mut self, context: &mut Context<'_>, digests: Vec<(Index, u128)>) {
        if digests.is_empty() {
            return self.compare_digests(context);
        }
        let peers: Vec<MemberId> = self
            .raft
            .latest_configuration()
            .members()
            .into_iter()
            .filter(|&id| id != self.id())
            .collect();
        for (index, digest) in digests {
            for &peer in &peers {
                context.send(peer, PeerBody::Digest { index, digest });
            }
            self.digest_check.own.push_back((index, digest));
            self.digest_check.needs_comparison = true;
            if self.digest_check.own.len() > DIGESTS_KEPT {
                self.digest_check.own.pop_front();
            }
        }
        self.compare_digests(context);
        if let Some(&(oldest, _)) = self.digest_check.own.front() {
            self.digest_check.heard = self.digest_check.heard.split_off(&oldest);
        }
    }

    /// A peer passed an agreed index.
    pub(crate) fn digest_heard(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        index: Index,
        digest: u128,
    ) {
        let oldest = self.digest_check.own.front().map_or(0, |&(oldest, _)| oldest);
        let room =
            self.digest_check.heard.len() < 2 * DIGESTS_KEPT || self.digest_check.heard.contains_key(&index);
        if index < oldest || !index.is_multiple_of(DIGEST_INTERVAL) || !room {
            return;
        }
        self.digest_check
            .heard
            .entry(index)
            .or_default()
            .insert(from, digest);
        self.digest_check.needs_comparison = true;
        self.compare_digests(context);
    }

    /// Members that went on with another history have other digests, and nothing is wrong with either (RS8).
    fn compare_digests(&mut self, context: &mut Context<'_>) {
        if !self.digest_check.needs_comparison || !self.raft.agrees_with_leader() {
            return;
        }
        let differs = |(index, own): &(Index, u128)| {
            let mut heard = self.digest_check.heard.get(index)?.iter();
            let (&other, &theirs) = heard
                .find(|(peer, digest)| *digest != own && !self.digest_check.agrees_after(*index, **peer))?;
            Some((*index, *own, other, theirs))
        };
        let Some((index, own, other, theirs)) = self.digest_check.own.iter().rev().find_map(differs) else {
            self.digest_check.needs_comparison = false;
            let known = self.digest_check.divergence;
            self.digest_check.divergence =
                known.filter(|&(index, peer)| !self.digest_check.agrees_after(index, peer));
            return;
        };
        self.digest_check.divergence = Some((index, other));
        let heard = &self.digest_check.heard[&index];
        let against = |id: MemberId| heard.get(&id) == Some(&theirs);
        if self.raft.latest_configuration().has_quorum(against) {
            let name = kvorum_model::shell::word(&self.options.record.name);
            context.out.push(Effect::Fatal(format!(
                "this member's state differs from its peers' at index {index} (digest {own:032x}, theirs \
                 {theirs:032x}): it stops serving; replace it: `kvorum member replace {name}`"
            )));
        }
    }

    /// Whether the digests of a majority show that it has applied entries that this member has not.
    pub(crate) fn majority_has_applied_more(&self) -> bool {
        // Digests far ahead are not kept, but the next ones are: a peer sends each of them.
        let mut ahead = self.digest_check.heard.range(self.applied + 1..);
        let configuration = self.raft.latest_configuration();
        ahead.any(|(_, heard)| configuration.has_quorum(|id| heard.contains_key(&id)))
    }

    /// There may be more to remove than was found.
    pub(crate) fn look_again_soon(&mut self, now: Micros) {
        self.digest_check.next_look = self.digest_check.next_look.min(now + BUSY_INTERVAL);
    }

    /// The leader asks what could be removed.
    pub(crate) fn look_after(&mut self, context: &mut Context<'_>) {
        if self.raft.is_leader() && context.now >= self.digest_check.next_look {
            self.digest_check.next_look = context.now + HOUSEKEEPING_INTERVAL;
            let time_ms = self.clock.time_ms(context.now);
            context.out.push(Effect::Housekeep { time_ms });
        }
    }
}
