//! What a member does while its location holds the backup of another cluster or history: it finds out what is there, and leaves a
//! [takeover notice](crate::takeover) if its own cluster was displaced.
//!
//! A cluster on old disks or on copies leaves no notice, because it must not block the restores of the real one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::survey::{self, Comparison};
use super::{Shared, Tick};
use crate::archive::Head;
use crate::takeover::{DISPLACED, TAKEOVER};
use crate::{Archive, Error, Tip};

/// The time between two examinations. Each one lists objects, and a takeover must be reported within a minute.
const INTERVAL: Duration = Duration::from_secs(30);

/// The backup of another cluster or history in a member's location.
#[derive(Clone, Copy, Debug)]
pub struct ForeignBackup {
    /// The UUID of its cluster.
    pub cluster: u128,
    /// Its end; `None` if it is empty, or has another key.
    pub tip: Option<Tip>,
    /// Whether it has displaced the backup of a running cluster. Its writes are then probably those of a copy.
    pub is_takeover: bool,
}

pub(super) struct Dispute {
    shared: Arc<Shared>,
    /// The last tip that this cluster has made while this member ran.
    own_tip: Option<Head>,
    /// The name of the notice that this member has left since. It is left once, so that an operator can clear it.
    left: Option<&'static str>,
    examined_at: Option<Instant>,
}

impl Dispute {
    pub fn new(shared: Arc<Shared>) -> Dispute {
        Dispute {
            shared,
            own_tip: None,
            left: None,
            examined_at: None,
        }
    }

    /// Notes that this cluster writes the backup, and has come up to `tip`.
    pub fn settle(&mut self, tip: &Head) {
        self.own_tip = Some(tip.clone());
        self.left = None;
        self.examined_at = None;
        self.shared.member.note_foreign(None);
    }

    /// Follows each refusal of the location. `has_diverged` says that the cluster's own folder holds another history.
    pub fn pursue(&mut self, tick: &Tick, has_diverged: bool) {
        if !tick.is_due(self.examined_at, INTERVAL) {
            return;
        }
        match self.examine(tick, has_diverged) {
            Ok(()) => self.examined_at = Some(tick.now),
            // The refusal is reported anyway, and the next tick tries again.
            Err(error) => tracing::debug!("cannot examine the location, or leave a takeover notice: {error}"),
        }
    }

    fn examine(&mut self, tick: &Tick, has_diverged: bool) -> Result<(), Error> {
        let shared = self.shared.clone();
        let location = &shared.options.location;
        let owner = location.owner()?;
        let Some(cluster) = owner.filter(|owner| has_diverged || *owner != tick.standing.cluster) else {
            shared.member.note_foreign(None);
            return Ok(());
        };
        let mut foreign = ForeignBackup {
            cluster,
            tip: None,
            is_takeover: self.own_tip.is_some(),
        };
        let archive = match Archive::open(location.clone(), shared.options.key.clone()) {
            Err(Error::Refused(_)) => {
                shared.member.note_foreign(Some(foreign));
                return Ok(());
            }
            opened => opened?,
        };

        // The member must also get the result if the location takes no notice.
        let protested = self.protest(tick, &archive);
        foreign.tip = archive.tip()?;
        foreign.is_takeover |= archive.takeover()?.is_some();
        shared.member.note_foreign(Some(foreign));
        protested
    }

    /// Leaves a notice in this cluster's folder, if the cluster was displaced.
    fn protest(&mut self, tick: &Tick, stored: &Archive) -> Result<(), Error> {
        let cluster = tick.standing.cluster;
        let replaced = stored
            .earlier()
            .into_iter()
            .find(|earlier| earlier.uuid() == cluster);
        let (folder, name, tip) = match &replaced {
            Some(folder) => (folder, DISPLACED, self.tip_if_alive(folder)?),
            None if stored.uuid() == cluster => (stored, TAKEOVER, self.own_tip.clone()),
            None => return Ok(()),
        };
        if let Some(tip) = tip.filter(|_| self.left != Some(name)) {
            folder.note_takeover(name, &tip, tick.wall_ms)?;
            self.left = Some(name);
            tracing::warn!(
                "left a takeover notice in {}; this cluster's backup there ends at {}",
                folder.location,
                tip.point
            );
        }
        Ok(())
    }

    /// The end of this cluster's backup, if the cluster has outlived the recovery that replaced it.
    fn tip_if_alive(&self, archive: &Archive) -> Result<Option<Head>, Error> {
        let member = &*self.shared.member;
        // A member that has merely missed the recovery has no leader.
        let Some(own) = member.confirm() else {
            return Ok(None);
        };
        if self.own_tip.is_some() {
            return Ok(self.own_tip.clone());
        }

        // The cluster was stopped during the recovery. It counts if it has all of its backup, and has taken writes since.
        let catalog = archive.recent_catalog()?;
        let comparison = Comparison { archive, member, own };
        if comparison.excludes_catalog(&catalog)? {
            return Ok(None);
        }
        Ok(survey::tip(&catalog, &own).filter(|tip| tip.point.revision < own.revision))
    }
}
