//! The peers that have another history, and whether this member must yield to them.
//!
//! 1. A peer that is merely behind is no rival. A rival that the own history has removed stops nobody.
//! 2. A forced cluster never yields to the one it replaced.
//! 3. No cluster yields to a forced copy of itself. See [`super::Provenance`].
//! 4. Otherwise, the side that lacks a majority of the later configuration yields.
//! 5. If neither configuration is the later one, both sides go on.
//!
//! Rivals refuse each other in every case.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_raft::{Index, Micros};

use super::{Difference, Membership, Witness};

/// A rival that was forced, or is no member of the own history, is forgotten after so long without contact.
const MEMORY: Micros = 15_000_000;

/// A peer with another history.
#[derive(Clone, Debug)]
pub struct Rival {
    /// The peer at the last contact.
    pub witness: Witness,
    /// The proof.
    pub difference: Difference,
    met_at: Micros,
}

impl Rival {
    /// Whether the rival is a voter or a learner in `membership`. A copy and its original share IDs, but no members.
    pub fn is_member_of(&self, membership: &Membership) -> bool {
        let theirs = &self.witness.history.membership;
        membership.includes(self.witness.member, self.witness.incarnation)
            && !theirs.is_copy_of(membership)
            && !membership.is_copy_of(theirs)
    }

    /// Whether the rival's cluster was forced after it parted from the history with the membership `own`.
    fn is_forced(&self, own: &Membership) -> bool {
        !self.witness.history.membership.forcings.is_subset(&own.forcings)
    }
}

/// The rivals of one member, by the random numbers of their processes.
#[derive(Clone, Debug, Default)]
pub struct Rivals(BTreeMap<u64, Rival>);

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
        let known = self.0.remove(&peer.boot);
        // The peer replaces an earlier process with its directory. But a forced one may run on a copy, at the same time.
        self.0.retain(|_, rival| {
            rival.witness.incarnation != peer.incarnation || rival.is_forced(&own.history.membership)
        });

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
        self.0.insert(rival.witness.boot, rival);
        Some(difference)
    }

    /// The forced rivals that `own` does not list as copies.
    pub fn possible_copies(&self, own: &Membership) -> Vec<Witness> {
        self.all()
            .filter(|rival| rival.is_forced(own) && !rival.witness.history.membership.is_copy_of(own))
            .map(|rival| rival.witness.clone())
            .collect()
    }

    /// Forgets the process with this random number.
    pub fn forget(&mut self, boot: u64) {
        self.0.remove(&boot);
    }

    /// The rival to which a member with the membership `own` must yield. The caller examines [`Self::possible_copies`] first.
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
            if !theirs.forcings.is_superset(&own.forcings) || theirs.is_copy_of(own) {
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
        self.0.retain(|_, rival| {
            let must_be_replaced = rival.is_member_of(own) && !rival.is_forced(own);
            must_be_replaced || now < rival.met_at + MEMORY
        });
    }

    /// All rivals.
    pub fn all(&self) -> impl Iterator<Item = &Rival> {
        self.0.values()
    }

    /// Whether the process with this random number is a rival.
    pub fn refuses(&self, boot: u64) -> bool {
        self.0.contains_key(&boot)
    }

    /// See [`Witness::refused_boots`].
    pub fn refused_boots(&self) -> BTreeSet<u64> {
        self.0.keys().copied().collect()
    }
}
