//! Facts that are replicated as the removal of a member that never existed. Every version applies such an entry alike, keeps the
//! ID for ever, and shows it to nobody.
//!
//! ```text
//! ff 55 50 | 1 bit: is a hold | 7 bits: the level | 32 bits: cluster time in seconds    an upgrade
//! ff 55 51 | 32 bits: the number of earlier changes | 8 bits: the size                  the size, below feature level 7
//! ff 55 52 | the low 16 bits of the survivor | the low 24 bits of the entry's index     a forced new cluster
//! ff 55 53 | the same 40 bits                                                           that cluster is a copy of this one
//! ```
//!
//! This form is only for facts that cannot wait for a feature level. Any other fact is a [`kvorum_model::Setting`].

use std::ops::Range;

use kvorum_model::{ClusterSize, Command};
use kvorum_mvcc::ClusterState;
use kvorum_raft::{Index, MemberId};

const UPGRADES: Range<MemberId> = with_prefix(0xff_5550);
const SIZES: Range<MemberId> = with_prefix(0xff_5551);
const FORCINGS: Range<MemberId> = with_prefix(0xff_5552);
const COPIES: Range<MemberId> = with_prefix(0xff_5553);

/// The bits of an ID after its prefix.
const PAYLOAD: u64 = (1 << 40) - 1;

const fn with_prefix(prefix: u64) -> Range<MemberId> {
    prefix << 40..(prefix + 1) << 40
}

fn wait_id(level: u32, since_s: u32) -> MemberId {
    UPGRADES.start | u64::from(level % 128) << 32 | u64::from(since_s)
}

fn hold_id(level: u32) -> MemberId {
    wait_id(level, 0) | 1 << 39
}

/// Records that an operator holds the upgrade from `level`.
pub(crate) fn record_hold(level: u32) -> Command {
    Command::RemoveMember(hold_id(level))
}

/// Whether an operator holds the upgrade from the present level.
pub(crate) fn is_held(cluster: &ClusterState) -> bool {
    cluster.removed.contains(&hold_id(cluster.feature_level))
}

/// Records that all members have run a version above `level` since this cluster time.
pub(crate) fn record_wait(level: u32, since_s: u32) -> Command {
    Command::RemoveMember(wait_id(level, since_s))
}

/// The latest time of [`record_wait`] at the present level.
pub(crate) fn waits_since_s(cluster: &ClusterState) -> Option<u32> {
    let level = cluster.feature_level;
    let mut waits = cluster
        .removed
        .range(wait_id(level, 0)..=wait_id(level, u32::MAX));
    waits.next_back().map(|id| *id as u32)
}

pub(crate) fn record_size(size: ClusterSize) -> Command {
    Command::RemoveMember(SIZES.start | u64::from(size.changes) << 8 | u64::from(size.members))
}

/// All sizes of [`record_size`], the newest first.
pub(crate) fn sizes(cluster: &ClusterState) -> impl Iterator<Item = ClusterSize> {
    cluster.removed.range(SIZES).rev().map(|id| ClusterSize {
        changes: (id >> 8) as u32,
        members: *id as u8,
    })
}

/// Records that `survivor` forces a new cluster with the entry at `index`. That entry is written before the log is applied, so
/// its feature level is not known yet.
pub(crate) fn record_forcing(survivor: MemberId, index: Index) -> Command {
    Command::RemoveMember(FORCINGS.start | (survivor & 0xffff) << 24 | (index & 0xff_ffff))
}

/// An ID for each time that the cluster was forced.
pub(crate) fn forcings(cluster: &ClusterState) -> impl Iterator<Item = u64> {
    cluster.removed.range(FORCINGS).copied()
}

/// Whether the ID of a forcing fits this survivor. It has only a part of the survivor's ID, so it may fit several members.
pub(crate) fn fits_survivor(forcing: u64, member: MemberId) -> bool {
    (forcing & PAYLOAD) >> 24 == member & 0xffff
}

/// Records that the cluster with this forcing was made from a copy of a member's disk. A cluster needs this protection at
/// every feature level, because people often make a copy to rehearse an upgrade.
pub(crate) fn record_copy(forcing: u64) -> Command {
    Command::RemoveMember(COPIES.start | (forcing & PAYLOAD))
}

/// All forcings of [`record_copy`].
pub(crate) fn copies(cluster: &ClusterState) -> impl Iterator<Item = u64> {
    cluster
        .removed
        .range(COPIES)
        .map(|id| FORCINGS.start | (id & PAYLOAD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_those_of_the_document() {
        let size = ClusterSize {
            changes: 2,
            members: 5,
        };
        for (command, id) in [
            (record_hold(6), 0xff55_5086_0000_0000),
            (record_wait(6, 0x1234), 0xff55_5006_0000_1234),
            (record_size(size), 0xff55_5100_0000_0205),
            (record_forcing(0x1_abcd, 0x100_0007), 0xff55_52ab_cd00_0007),
            (record_copy(0xff55_52ab_cd00_0007), 0xff55_53ab_cd00_0007),
        ] {
            assert_eq!(command, Command::RemoveMember(id));
        }
    }
}
