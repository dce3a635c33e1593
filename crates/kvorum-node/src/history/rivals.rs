//! The peers that have another history, and whether this member must yield to them.
//!
//! 1. A peer that is merely behind is no rival. A rival that the own history has removed stops nobody.
//! 2. A forced cluster never yields to the one it replaced.
//! 3. Otherwise, the side that lacks a majority of the later configuration yields.
//! 4. If neither configuration is the later one, both sides go on.
//!
//! Rivals refuse each other in every case.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_raft::{Index, Micros};

use super::{Difference, Membership, Witness};

/// A rival that is no member of the own history is forgotten after so long without contact.
const MEMORY: Micros = 15_000_000;

/// A peer with another history.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rival {
    /// The peer at the last contact.
    pub witness: Witness,
    /// The proof.
    pub difference: Difference,
    met_at: Micros,
}

impl Rival {
    /// Whether the rival is a voter or a learner in `membership`.
    pub fn is_member_of(&self, membership: &Membership) -> bool {
        membership.includes(self.witness.member, self.witness.incarnation)
    }
}

/// The rivals of one member, by their data directories.
#[derive(Clone, Debug, Default)]
pub struct Rivals(BTreeMap<u128, Rival>);

impl Rivals {
    /// Compares a peer with this member, and returns the difference.
    ///
    /// `sole_voter_end` is the last index of the own log if this member is the sole voter. The caller reads it after `peer` has
    /// arrived. Nothing is committed without a sole voter, so no member of its history has more.
    pub fn meet(
        &mut self,
        now: Micros,
        own: &Witness,
        sole_voter_end: Option<Index>,
        peer: Witness,
    ) -> Option<Difference> {
        if !own.history.is_comparable(&peer.history) {
            return None;
        }
        // Only a restart can give a process another history.
        let known = self
            .0
            .remove(&peer.incarnation)
            .filter(|rival| rival.witness.boot == peer.boot);
        let applied = peer.history.applied.index;
        let is_beyond = sole_voter_end.is_some_and(|end| applied > end);
        let difference = (own.history.difference(&peer.history))
            .or(is_beyond.then_some(Difference::BeyondSoleVoter(applied)))
            .or(known.map(|rival| rival.difference))
            .or(peer
                .refused_boots
                .contains(&own.boot)
                .then_some(Difference::Reported))?;
        let rival = Rival {
            witness: peer,
            difference,
            met_at: now,
        };
        self.0.insert(rival.witness.incarnation, rival);
        Some(difference)
    }

    /// The rival to which a member with the membership `own` must yield.
    pub fn winner(&self, own: &Membership) -> Option<&Rival> {
        let is_rival = |id| {
            self.all()
                .any(|rival| rival.witness.member == id && rival.is_member_of(own))
        };
        let mut candidates = self
            .all()
            .filter(|rival| !own.configuration.removed.contains(&rival.witness.member));
        candidates.find(|rival| {
            let theirs = &rival.witness.history.membership;
            if !theirs.forcings.is_superset(&own.forcings) {
                return false;
            }
            if own.can_follow(theirs) {
                // If the rivals only keep this side from a majority, it cannot commit anyway, and stays to tell the operator.
                return own.configuration.has_quorum(is_rival);
            }
            // Silent members count for this side, so that it never yields on a guess.
            let is_on_this_side = |id| own.configuration.contains(id) && !is_rival(id);
            theirs.can_follow(own) && !theirs.configuration.has_quorum(is_on_this_side)
        })
    }

    /// Forgets the rivals that have stopped, unless they are members and so still have to be replaced.
    pub fn expire(&mut self, now: Micros, own: &Membership) {
        self.0
            .retain(|_, rival| rival.is_member_of(own) || now < rival.met_at + MEMORY);
    }

    /// All rivals.
    pub fn all(&self) -> impl Iterator<Item = &Rival> {
        self.0.values()
    }

    /// Whether the process with this random number is a rival.
    pub fn refuses(&self, boot: u64) -> bool {
        self.all().any(|rival| rival.witness.boot == boot)
    }

    /// See [`Witness::refused_boots`].
    pub fn refused_boots(&self) -> BTreeSet<u64> {
        self.all().map(|rival| rival.witness.boot).collect()
    }
}
