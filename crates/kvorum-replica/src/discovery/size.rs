//! The size of a cluster that looks after itself, and the leader's work to reach it.
//!
//! The size is replicated, so that members with different settings cannot add and remove each other for ever.

use kvorum_model::limits::CLUSTER_SIZE_MAX;
use kvorum_model::{ClusterSize, Command, MemberRecord, Setting};
use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId};

use crate::replica::{Context, Replica};
use crate::reserved_ids;
use crate::status::ReplicaStatus;

/// A size in the replicated state: a [`Setting`], or a reserved ID below feature level 7.
///
/// The two forms count their changes together, and the newest of either counts. So an upgrade converts nothing, and an entry that
/// was made before the level rose may be applied after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(ClusterSize);

impl Size {
    /// The size of the cluster; `None` until it has had all wanted members.
    pub fn of(cluster: &ClusterState) -> Option<Size> {
        let is_valid = |size: &ClusterSize| (1..=CLUSTER_SIZE_MAX).contains(&size.members.into());
        let reserved = reserved_ids::sizes(cluster).find(is_valid);
        cluster.size.filter(is_valid).max(reserved).map(Size)
    }

    /// The number of wanted members.
    pub fn get(self) -> usize {
        self.0.members.into()
    }

    /// The entry that sets the size. Of two entries that were made from the same state, the larger size counts.
    ///
    /// # Panics
    /// If `size` is 0 or above [`CLUSTER_SIZE_MAX`].
    pub fn set(cluster: &ClusterState, size: usize) -> Command {
        in_readable_form(cluster, Size::next(cluster, size))
    }

    pub(crate) fn next(cluster: &ClusterState, size: usize) -> ClusterSize {
        assert!(
            (1..=CLUSTER_SIZE_MAX).contains(&size),
            "the caller checks the size"
        );
        let changes = Size::of(cluster).map_or(0, |present| present.0.changes);
        ClusterSize {
            changes: changes.saturating_add(1),
            members: size as u8,
        }
    }
}

/// The entry for `size` that all members of the cluster can read.
fn in_readable_form(cluster: &ClusterState, size: ClusterSize) -> Command {
    let command = Command::ClusterSetting(Setting::Size(size));
    match cluster.can_read(&command) {
        true => command,
        false => reserved_ids::record_size(size),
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
    /// Unless 1 ≤ `initial_size` ≤ the number of names ≤ [`CLUSTER_SIZE_MAX`].
    pub fn new(names: Vec<String>, initial_size: usize) -> Wanted {
        assert!((1..=names.len()).contains(&initial_size) && names.len() <= CLUSTER_SIZE_MAX);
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
            .skip(Size::of(cluster).map_or(CLUSTER_SIZE_MAX, Size::get));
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
pub fn is_formed(wanted: &Wanted, status: &ReplicaStatus) -> bool {
    let voters = &status.configuration.voters;
    voters.contains(&status.id)
        && (Size::of(&status.cluster).is_some() || voters.len() >= wanted.initial_size)
}

impl Replica {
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
                // It counts as no change, so an operator's size wins in either order.
                let first = ClusterSize {
                    changes: 0,
                    members: size as u8,
                };
                self.propose_internal(context, vec![in_readable_form(&self.cluster, first)]);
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
mod tests;
