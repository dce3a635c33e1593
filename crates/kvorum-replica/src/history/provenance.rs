//! Whether a forced cluster replaces this one, or is only a copy of it.
//!
//! A recovery and a staging copy leave the same data behind. They differ in the member that was forced: a recovery takes it out of
//! the old cluster, while the original of a copy goes on running there. That evidence is gone whenever the original restarts, so
//! the cluster commits its verdict.

use kvorum_model::Command;

use super::{Membership, Witness};
use crate::reserved_ids;

/// Where a forced cluster comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// This cluster has committed that the forced one is a copy.
    KnownCopy,
    /// The forced member also runs in this cluster. That counts only if this cluster has a quorum.
    NewCopy {
        /// The command that makes it a known copy.
        verdict: Command,
    },
    /// Nothing shows that it is a copy.
    Recovery,
}

impl Provenance {
    /// Judges the cluster with the membership `forced`.
    ///
    /// `peers` have the same history as `own`. They must have answered after the forced cluster was met, because an earlier answer
    /// may come from the very member that was then stopped and forced.
    pub fn of(forced: &Membership, own: &Witness, peers: &[Witness]) -> Provenance {
        let running = || peers.iter().chain([own]);

        // This member may have been down when the others committed their verdict.
        if running().any(|witness| forced.is_copy_of(&witness.history.membership)) {
            return Provenance::KnownCopy;
        }

        let membership = &own.history.membership;
        for &forcing in forced.forcings.difference(&membership.forcings) {
            // A forcing removes all members but its survivor, which decides between members with similar IDs.
            let members = membership.configuration.members().into_iter();
            let survivor = members
                .filter(|id| reserved_ids::fits_survivor(forcing, *id))
                .min_by_key(|id| forced.configuration.removed.contains(id));
            let is_original = |witness: &Witness| {
                Some(witness.member) == survivor
                    && membership.includes(witness.member, witness.incarnation)
                    && !forced.has_other_directory(witness.member, witness.incarnation)
            };
            if running().any(is_original) {
                let verdict = reserved_ids::record_copy(forcing);
                return Provenance::NewCopy { verdict };
            }
        }
        Provenance::Recovery
    }
}
