//! The size of a cluster that looks after itself, and the leader's work to reach it.
//!
//! The size is replicated, so that members with different settings cannot add and remove each other for ever.

use kvorum_model::{Command, MemberRecord};
use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId};

use super::SIZE_MAX;
use crate::node::{Context, Node};
use crate::status::NodeStatus;

/// A size in the replicated state. Like a note of an upgrade, it is written as the removal of a member that never existed, which
/// every version can apply. The highest one counts.
///
/// ```text
/// 24 bits: ff 55 51 | 32 bits: the number of earlier changes | 8 bits: the size
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(u64);

impl Size {
    const FIRST: u64 = 0xff_5551 << 40;

    /// The size of the cluster; `None` until it has had all wanted members.
    pub fn of(cluster: &ClusterState) -> Option<Size> {
        let notes = cluster.removed.range(Size::FIRST..Size::FIRST + (1 << 40));
        let mut sizes = notes.rev().map(|id| Size(*id));
        sizes.find(|size| (1..=SIZE_MAX).contains(&size.get()))
    }

    /// The number of wanted members.
    pub fn get(self) -> usize {
        usize::from(self.0 as u8)
    }

    /// The command that sets the size. Of two commands that were made from the same state, the larger size counts.
    ///
    /// # Panics
    /// If `size` is 0 or above [`SIZE_MAX`].
    pub fn change(cluster: &ClusterState, size: usize) -> Command {
        assert!((1..=SIZE_MAX).contains(&size), "the caller checks the size");
        let before = Size::of(cluster).map_or(Size::FIRST, |size| size.0 & !0xff);
        Command::RemoveMember(before + 0x100 + size as u64)
    }
}

/// The members that a cluster may have, by the settings of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    names: Vec<String>,
    initial_size: usize,
    pub(super) replaces: u128,
}

impl Wanted {
    /// `names` are in the order of their ordinals. `initial_size` counts until the cluster has a [`Size`].
    ///
    /// # Panics
    /// Unless 1 ≤ `initial_size` ≤ the number of names ≤ [`SIZE_MAX`].
    pub fn new(names: Vec<String>, initial_size: usize) -> Wanted {
        assert!((1..=names.len()).contains(&initial_size) && names.len() <= SIZE_MAX);
        Wanted {
            names,
            initial_size,
            replaces: 0,
        }
    }

    /// The same for a cluster that was restored from the one with this UUID, and takes its place under these names.
    #[must_use]
    pub fn replacing(self, replaces: u128) -> Wanted {
        Wanted { replaces, ..self }
    }

    /// All names, wanted or not.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The names that the cluster wants now.
    pub fn now(&self, cluster: &ClusterState) -> &[String] {
        let size = Size::of(cluster).map_or(self.initial_size, Size::get);
        &self.names[..size.min(self.names.len())]
    }

    /// The members that have to leave, in that order. Members with other names are left to the operator.
    pub fn leaving<'a>(&self, cluster: &'a ClusterState) -> Vec<&'a MemberRecord> {
        let beyond = self
            .names
            .iter()
            .skip(Size::of(cluster).map_or(SIZE_MAX, Size::get));
        beyond.rev().filter_map(|name| named(cluster, name)).collect()
    }

    /// The wanted names that no voter has.
    pub fn awaited(&self, cluster: &ClusterState, configuration: &Configuration) -> Vec<String> {
        let votes =
            |name: &str| named(cluster, name).is_some_and(|known| configuration.voters.contains(&known.id));
        let wanted = self.now(cluster).iter();
        wanted.filter(|name| !votes(name)).cloned().collect()
    }

    pub(crate) fn ordinal(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|known| known == name)
    }
}

fn named<'a>(cluster: &'a ClusterState, name: &str) -> Option<&'a MemberRecord> {
    cluster.members.values().find(|known| known.name == name)
}

/// Whether a member may serve clients: it votes, and its cluster has had all wanted members. Before that, an acknowledged write
/// could have a single copy.
pub fn is_formed(wanted: &Wanted, status: &NodeStatus) -> bool {
    let voters = &status.configuration.voters;
    voters.contains(&status.id)
        && (Size::of(&status.cluster).is_some() || voters.len() >= wanted.initial_size)
}

impl Node {
    /// Makes this member keep its cluster at the wanted size while it leads.
    pub fn keep_size(&mut self, wanted: Wanted) {
        self.wanted = Some(wanted);
    }

    /// Whether this member has to leave because of the size.
    pub(crate) fn is_leaving(&self, id: MemberId) -> bool {
        let leaving = self
            .wanted
            .iter()
            .flat_map(|wanted| wanted.leaving(&self.cluster));
        leaving.map(|known| known.id).any(|leaving| leaving == id)
    }

    /// Records the first size, and removes the next member that has to leave. A leader that has to leave hands over first
    /// (`preference`).
    pub(crate) fn adjust_size(&mut self, context: &mut Context<'_>) {
        let Some(wanted) = &self.wanted else { return };
        let configuration = self.raft.latest_configuration();
        if !self.is_current_leader() || self.is_changing() || configuration.is_joint() {
            return;
        }
        if Size::of(&self.cluster).is_none() {
            if wanted.awaited(&self.cluster, configuration).is_empty() && context.now >= self.record_size_at {
                // A setting alone removes nobody from a cluster that was formed by hand.
                let members = self.cluster.members.values();
                let highest = members.filter_map(|known| wanted.ordinal(&known.name)).max();
                let size = highest.map_or(0, |ordinal| ordinal + 1).max(wanted.initial_size);
                self.record_size_at = context.now + self.options.raft.election_timeout;
                self.propose_internal(context, vec![Command::RemoveMember(Size::FIRST + size as u64)]);
            }
            return;
        }
        let Some(next) = wanted.leaving(&self.cluster).first().map(|known| known.id) else {
            return;
        };
        let staying = wanted.now(&self.cluster);
        let healthy = staying
            .iter()
            .filter_map(|name| named(&self.cluster, name))
            .filter(|known| configuration.voters.contains(&known.id) && self.is_connected(known.id));
        let is_safe = !configuration.voters.contains(&next) || healthy.count() > staying.len() / 2;
        if is_safe && !self.is_leaving(self.id()) {
            self.remove_by_itself(context, next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_size_counts_also_if_an_older_command_arrives_late() {
        let mut cluster = ClusterState::default();
        let apply = |cluster: &mut ClusterState, command| {
            let Command::RemoveMember(id) = command else {
                panic!("{command:?} is no note")
            };
            cluster.removed.insert(id);
            Size::of(cluster).map(Size::get)
        };
        assert_eq!(apply(&mut cluster, Command::RemoveMember(u64::MAX)), None);
        let late = Size::change(&cluster, 9);
        for size in [5, 3, 1] {
            let command = Size::change(&cluster, size);
            assert_eq!(apply(&mut cluster, command), Some(size));
        }
        assert_eq!(apply(&mut cluster, late), Some(1));
        assert_eq!(
            apply(&mut cluster, Command::RemoveMember(Size::FIRST + 7)),
            Some(1)
        );
    }
}
