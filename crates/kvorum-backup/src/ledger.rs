//! What one writer passes on to the next in the head. Version 0.3.0 ignores it, and writes heads without it.

use serde::{Deserialize, Serialize};

use crate::archive::Head;
use crate::lineage::Mark;
use crate::membership::Membership;
use crate::names::{Base, Piece};

/// Damage causes at most one base in this time. A location that spoils all objects must not be sent base after base.
const REPAIR_INTERVAL_MS: u64 = 3_600_000;
/// So many doubted bases are remembered. That also bounds how many more bases retention keeps.
const DOUBTED_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// Rises from head to head.
    pub serial: u64,
    /// The longest time until the next head, in ms. Unless it is 0, changes are stored without a new head.
    pub quiet_ms: u64,
    /// The term of the entry at the head's point, and the last mark up to there.
    pub term: Option<u64>,
    pub mark: Option<Mark>,
    /// Whether that mark is from an earlier term, so that the next command is a new one.
    pub awaits_mark: bool,
    /// The members of the cluster when the head was written.
    pub membership: Option<Box<Membership>>,
    /// The newest base.
    pub base: Option<StoredBase>,
    /// What the writer has found wrong with that base, or with the changes behind it.
    pub damage: Option<String>,
    /// The cluster time of the last base that damage has caused.
    pub repaired_ms: Option<u64>,
    /// The bases that were replaced while damage was known, oldest first. A listing may show them as complete.
    pub doubted: Vec<BaseId>,
}

/// A base whose upload has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredBase {
    pub base: Base,
    pub parts: u64,
}

/// Orders bases as they were stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BaseId {
    index: u64,
    attempt: u64,
}

impl Base {
    pub fn id(&self) -> BaseId {
        BaseId {
            index: self.point.index,
            attempt: self.attempt,
        }
    }
}

impl StoredBase {
    pub fn names(self) -> impl Iterator<Item = String> {
        let end = Piece::End { parts: self.parts };
        let pieces = (0..self.parts).map(Piece::Part).chain([end]);
        pieces.map(move |piece| self.base.name(piece))
    }
}

impl Ledger {
    pub fn is_repair_due(&self, cluster_ms: u64) -> bool {
        // After a restart, cluster time goes on from the last entry, which may be long before the repair.
        let is_allowed = |repaired_ms: u64| repaired_ms.abs_diff(cluster_ms) >= REPAIR_INTERVAL_MS;
        self.damage.is_some() && self.repaired_ms.is_none_or(is_allowed)
    }
}

impl Head {
    /// The index of the last stored entry.
    pub fn tail(&self) -> u64 {
        self.last.map_or(0, |last| last.last).max(self.point.index)
    }

    pub fn base_id(&self) -> Option<BaseId> {
        let by_index = self.base.map(|index| BaseId { index, attempt: 0 });
        self.ledger.base.map(|stored| stored.base.id()).max(by_index)
    }

    /// Takes in a base, unless a newer one is known.
    pub fn add_base(&mut self, stored: StoredBase) {
        if self
            .ledger
            .base
            .is_none_or(|known| known.base.id() < stored.base.id())
        {
            self.base = self.base.max(Some(stored.base.point.index));
            let replaced = self.ledger.base.replace(stored);
            if self.ledger.damage.take().is_some() {
                self.ledger
                    .doubted
                    .extend(replaced.map(|replaced| replaced.base.id()));
            }
            if self.ledger.doubted.len() > DOUBTED_MAX {
                self.ledger.doubted.remove(0);
            }
        }
    }
}
