//! Logs the cluster's feature level after a start, and each step of an upgrade.

use std::cell::Cell;

use kvorum_replica::{Readiness, ReplicaStatus, Upgrade};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    None,
    Mixed,
    Waiting,
    Held,
}

/// The level and step that were logged last. Used only by the replica thread.
#[derive(Debug, Default)]
pub(crate) struct UpgradeLog(Cell<Option<(u32, Step)>>);

impl UpgradeLog {
    /// Logs what has changed since the last status.
    pub(crate) fn note(&self, status: &ReplicaStatus) {
        // A member that replays its log passes through old steps.
        if status.readiness != Readiness::Ready || !status.is_published {
            return;
        }
        let upgrade = Upgrade::of(status);
        let (feature_level, target_level) = (upgrade.level, upgrade.target);
        let step = match upgrade.is_held {
            true => Step::Held,
            false if upgrade.can_finish() => Step::Waiting,
            false if target_level > feature_level => Step::Mixed,
            false => Step::None,
        };
        let before = self.0.replace(Some((feature_level, step)));
        match step {
            _ if before == Some((feature_level, step)) => {}
            _ if before.is_some_and(|(level, _)| level < feature_level) => tracing::info!(
                feature_level,
                "finished the upgrade and raised the feature level; members can no longer roll back to an older version"
            ),
            Step::None => tracing::info!(feature_level, "no upgrade is in progress"),
            Step::Mixed => tracing::info!(
                feature_level,
                target_level,
                "an upgrade is in progress; it waits for members that run an older version"
            ),
            Step::Waiting => tracing::warn!(
                feature_level,
                target_level,
                minutes_left = upgrade.finishes_in_ms(status.time_ms).unwrap_or(0) / 60_000,
                "all members run the new version; the upgrade finishes by itself, and then no member can roll back \
                 (`kvorum upgrade hold` prevents that)"
            ),
            Step::Held => tracing::info!(feature_level, "upgrades are held until `kvorum upgrade finish`"),
        }
    }
}
