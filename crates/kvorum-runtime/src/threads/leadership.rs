//! Logs leader changes and the moment when this member becomes ready for clients.
//!
//! A member with an open port is not necessarily ready. It logs `ready to serve client requests` when three conditions
//! hold:
//! - It has caught up after its start.
//! - Its name and addresses are published in the cluster.
//! - It is not a learner that awaits automatic promotion.
//!
//! The message has the same text as in etcd, because some process supervisors wait for that text.
//!
//! A restarted member refuses requests if its last log entries may be uncommitted and no majority confirms them. It
//! then logs one warning, with the command that starts a new cluster from its data.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;

use kvorum_api::names::member_label;
use kvorum_datadir::placement::rescue_command;
use kvorum_replica::{Readiness, ReplicaStatus};

use crate::threads::upgrade_log::UpgradeLog;

/// Tracks which leader and readiness changes are already logged. Used only by the replica thread.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    /// The minor version `X.Y` of etcd that this member reports.
    version: String,
    /// The command that starts a new cluster from this member's data.
    rescue: String,
    /// Configured names of the initial members, by ID. Used for members that have not published a name yet.
    initial_members: BTreeMap<u64, String>,
    leader: Cell<u64>,
    was_ready: Cell<bool>,
    was_published: Cell<bool>,
    was_in_doubt: Cell<bool>,
    was_waiting: Cell<bool>,
    upgrade: UpgradeLog,
}

/// A change of the leader that must be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaderChange {
    /// There is a new leader.
    Leader,
    /// There is no leader any more.
    Lost,
}

impl Leadership {
    /// Creates a tracker that has logged nothing yet. `etcd_version` has the form `X.Y.Z`.
    pub(crate) fn new(etcd_version: &str, data_dir: &Path, initial_members: BTreeMap<u64, String>) -> Self {
        let minor = etcd_version
            .rsplit_once('.')
            .map_or(etcd_version, |(minor, _)| minor);
        Leadership {
            version: minor.to_owned(),
            rescue: rescue_command(data_dir),
            initial_members,
            ..Leadership::default()
        }
    }

    /// Logs what has changed since the last status.
    pub(crate) fn note(&self, status: &ReplicaStatus, is_damaged: bool) {
        match self.leader_change(status.leader) {
            Some(LeaderChange::Leader) if status.leader == status.id => {
                tracing::info!(term = status.term, "became the leader");
            }
            Some(LeaderChange::Leader) => {
                let leader = member_label(status, &self.initial_members, status.leader);
                tracing::info!(term = status.term, leader, "following a new leader");
            }
            Some(LeaderChange::Lost) => tracing::warn!(
                term = status.term,
                "no leader: writes and linearizable reads wait until a leader is elected"
            ),
            None => {}
        }
        self.upgrade.note(status);
        if first(
            &self.was_waiting,
            status.is_stranded && status.awaits_initial_members(),
        ) {
            tracing::info!("this new cluster waits for a majority of its initial members: start them");
        }
        let in_doubt = status.last.index.saturating_sub(status.commit);
        let is_stuck =
            !is_damaged && status.is_stranded && status.readiness == Readiness::CatchingUp && in_doubt > 0;
        if first(&self.was_in_doubt, is_stuck) {
            tracing::warn!(
                "refusing requests: no majority has confirmed the last {in_doubt} entries of this member's log \
                 since its start; if the other members are lost, run `kvorum recover`, which also considers the backup; or \
                 stop this member, and start a new cluster from its data: {}",
                self.rescue
            );
        }
        let Some(record) = status.cluster.members.get(&status.id) else {
            return;
        };
        if first(&self.was_published, status.is_published) {
            tracing::info!(
                "cluster-version" = self.version,
                "enabled capabilities for version"
            );
            tracing::info!(
                "local-member-id" = format!("{:x}", status.id),
                "local-member-name" = record.name,
                "client-urls" = record.client_urls.join(","),
                "published local member to cluster through raft"
            );
            let is_secure = |urls: &[String]| urls.iter().any(|url| url.starts_with("https://"));
            let mut others = status.cluster.members.values();
            if !is_secure(&record.client_urls) && others.any(|other| is_secure(&other.client_urls)) {
                tracing::warn!(
                    "other members use TLS for clients, but this one does not; set --cert-file and --key-file"
                );
            }
        }
        // A learner that awaits automatic promotion is not ready until it is a voter.
        let is_complete = !record.promote_when_ready || status.configuration.is_voter(status.id);
        let is_ready = status.is_published && is_complete && status.readiness == Readiness::Ready;
        if first(&self.was_ready, is_ready) {
            tracing::info!("ready to serve client requests");
        }
    }

    fn leader_change(&self, leader: u64) -> Option<LeaderChange> {
        match self.leader.replace(leader) {
            before if before == leader => None,
            _ if leader == 0 => Some(LeaderChange::Lost),
            _ => Some(LeaderChange::Leader),
        }
    }
}

/// Returns `true` only for the first call in which `holds` is true. That call sets the flag `held`.
fn first(held: &Cell<bool>, holds: bool) -> bool {
    holds && !held.replace(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_leader_is_told() {
        let leadership = Leadership::default();
        let reported = [0, 0, 7, 7, 9, 0, 0, 7].map(|leader| leadership.leader_change(leader));
        let (next, lost) = (Some(LeaderChange::Leader), Some(LeaderChange::Lost));
        assert_eq!(reported, [None, None, next, None, next, lost, None, next]);
    }

    #[test]
    fn readiness_is_told_once() {
        assert_eq!(
            Leadership::new("3.6.12", Path::new(""), BTreeMap::new()).version,
            "3.6"
        );
        let was_ready = Cell::default();
        let reported = [false, true, true, false, true].map(|holds| first(&was_ready, holds));
        assert_eq!(reported, [false, true, false, false, false]);
    }
}
