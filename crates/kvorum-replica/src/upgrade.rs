//! When the cluster's feature level rises, after which no member can go back to an older version.
//!
//! A new cluster starts at the newest level. Otherwise the level rises when an operator finishes the upgrade, or when all members
//! have run the new version for [`WAIT`] and no operator holds the upgrade.
//!
//! The hold and the start of the wait are replicated as [`reserved_ids`], which older versions store without understanding them.

use kvorum_model::{Command, Setting};
use kvorum_mvcc::ClusterState;
use kvorum_raft::{Configuration, MemberId, Micros};

use crate::replica::{Context, Replica};
use crate::reserved_ids;
use crate::status::ReplicaStatus;

/// How long all members must run the new version before the level rises by itself.
const WAIT: Micros = 24 * 60 * 60 * 1_000_000;
/// For this part of the wait, all members must have been connected without a break: one minute. A member that was away may
/// return as an older version, and needs time to publish that.
const STEADY_PART: u64 = 24 * 60;
/// The wait is measured in cluster time, which outlasts a restart only as far as the last entry. So a waiting leader writes an
/// entry at this interval.
const STAMP_INTERVAL: Micros = 10 * 60 * 1_000_000;

/// How far the upgrade of a cluster has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The cluster's feature level.
    pub level: u32,
    /// The newest level that a member can run. An upgrade is in progress if it is above `level`.
    pub target: u32,
    /// The members that cannot run `target`, or have never started.
    pub older: Vec<MemberId>,
    /// Whether an operator holds the upgrade from `level`.
    pub is_held: bool,
    /// The cluster time at which the wait last began, in seconds.
    since_s: Option<u32>,
}

impl Upgrade {
    /// The upgrade in a state with this configuration.
    pub fn new(cluster: &ClusterState, configuration: &Configuration) -> Upgrade {
        let level = cluster.feature_level;
        let published = |id: &MemberId| {
            let record = cluster.members.get(id).filter(|record| record.incarnation != 0);
            record.map_or(0, |record| record.feature_level)
        };
        let mut older: Vec<MemberId> = configuration.members().into_iter().collect();
        let target = older.iter().map(published).fold(level, u32::max);
        older.retain(|id| published(id) < target);
        Upgrade {
            level,
            target,
            older,
            is_held: reserved_ids::is_held(cluster),
            since_s: reserved_ids::waits_since_s(cluster),
        }
    }

    /// The upgrade as a member sees it.
    pub fn of(status: &ReplicaStatus) -> Upgrade {
        Upgrade::new(&status.cluster, &status.configuration)
    }

    /// Whether all members can run a newer level.
    pub fn can_finish(&self) -> bool {
        self.target > self.level && self.older.is_empty()
    }

    /// How long it takes from cluster time `time_ms` until the upgrade finishes by itself, in ms; `None` if it does not.
    pub fn finishes_in_ms(&self, time_ms: u64) -> Option<u64> {
        (self.can_finish() && !self.is_held).then(|| (WAIT / 1000).saturating_sub(self.waited_ms(time_ms)))
    }

    /// The command that keeps the level from rising by itself. Every version can apply it.
    pub fn hold(&self) -> Command {
        reserved_ids::record_hold(self.level)
    }

    /// The command that raises the level; `None` unless [`Upgrade::can_finish`].
    pub fn finish(&self) -> Option<Command> {
        self.can_finish()
            .then_some(Command::ClusterSetting(Setting::FeatureLevel(self.target)))
    }

    fn waited_ms(&self, time_ms: u64) -> u64 {
        self.since_s
            .map_or(0, |since_s| time_ms.saturating_sub(u64::from(since_s) * 1000))
    }
}

/// What this member has seen of an upgrade.
#[derive(Debug)]
pub(crate) struct Upgrading {
    wait: Micros,
    /// The start of a wait during which this member saw an older one. Every member tracks it, as each may lead next.
    interrupted: Option<u32>,
    /// Since when this member has led with all others connected.
    steady_since: Micros,
    /// When the next proposal may be made, should the last one have come to nothing.
    propose_at: Micros,
    stamp_at: Micros,
}

impl Default for Upgrading {
    fn default() -> Self {
        Upgrading {
            wait: WAIT,
            interrupted: None,
            steady_since: 0,
            propose_at: 0,
            stamp_at: 0,
        }
    }
}

impl Replica {
    /// Finishes upgrades after this time in place of 24 hours: for simulations.
    pub fn shorten_upgrade_wait(&mut self, wait: Micros) {
        self.upgrading.wait = wait;
    }

    /// Follows the upgrade. The leader notes when the wait begins, and raises the level when it is over.
    pub(crate) fn follow_upgrade(&mut self, context: &mut Context<'_>) {
        let upgrade = Upgrade::new(&self.cluster, self.raft.latest_configuration());
        let is_steady = self.is_current_leader() && self.raft.peers().iter().all(|peer| peer.active);
        if !is_steady || !upgrade.can_finish() {
            self.upgrading.steady_since = context.now;
        }
        // Until this member has published its own level, its record may be that of another version.
        if !upgrade.can_finish() || upgrade.target != self.options.record.feature_level {
            self.upgrading.interrupted = upgrade.since_s;
            return;
        }
        if self.is_current_leader()
            && context.now >= self.upgrading.propose_at
            && let Some(command) = self.next_upgrade_step(&upgrade, context.now)
        {
            self.upgrading.propose_at = context.now + 2 * self.options.raft.election_timeout;
            self.upgrading.stamp_at = context.now + STAMP_INTERVAL;
            self.propose_internal(context, vec![command]);
        }
    }

    fn next_upgrade_step(&self, upgrade: &Upgrade, now: Micros) -> Option<Command> {
        let (state, time_ms) = (&self.upgrading, self.clock.time_ms(now));
        if upgrade.since_s.is_none() || upgrade.since_s == state.interrupted {
            let time_s = u32::try_from(time_ms.div_ceil(1000)).unwrap_or(u32::MAX);
            let after_last = upgrade.since_s.map_or(0, |since_s| since_s.saturating_add(1));
            return Some(reserved_ids::record_wait(upgrade.level, time_s.max(after_last)));
        }
        if upgrade.is_held {
            return None;
        }
        let is_over = upgrade.waited_ms(time_ms) >= state.wait / 1000;
        if is_over && now > state.steady_since + state.wait / STEADY_PART {
            return upgrade.finish();
        }
        (!is_over && now >= state.stamp_at).then(|| Command::Batch(Vec::new()))
    }

    /// Whether this member leads, and has applied an entry of its own term. Its state then has all earlier entries.
    pub(crate) fn is_current_leader(&self) -> bool {
        self.raft.is_leader() && self.raft.term_at(self.applied) == Some(self.raft.term())
    }
}
