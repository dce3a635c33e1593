//! The rule of the soft quota: the fuller the store is, the more puts it refuses, beginning with those that filled it.

#[cfg(test)]
mod tests;

use kvorum_model::Quotas;
use kvorum_mvcc::inspect::MainPrefix;

use super::demand::Put;

/// At the last step, values up to this size may still replace others: heartbeats, and the compaction key of Kubernetes.
pub(crate) const SMALL_VALUE_BYTES: usize = 1024;
/// The steps are this part of the soft quota apart, unless the quota is too close for that: one in so many bytes.
const STEP_PART: u64 = 20;

/// The limits on the size of one member's store. 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// From this size on, all puts are refused.
    pub quota_bytes: u64,
    /// From this size on, some puts are refused.
    pub soft_quota_bytes: u64,
}

/// What the soft quota refuses, in addition to the earlier steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Nothing,
    NewKeysOfFirst,
    PutsOfFirst,
    NewKeysOfSecond,
    PutsOfSecond,
    AllButSmallUpdates,
}

const STEPS: [Step; 5] = [
    Step::NewKeysOfFirst,
    Step::PutsOfFirst,
    Step::NewKeysOfSecond,
    Step::PutsOfSecond,
    Step::AllButSmallUpdates,
];

impl Limits {
    /// The limits of a member whose own option is `member_quota_bytes`.
    #[inline]
    pub fn new(cluster: Quotas, member_quota_bytes: u64) -> Limits {
        Limits {
            quota_bytes: cluster.quota_bytes.unwrap_or(member_quota_bytes),
            soft_quota_bytes: cluster.soft_quota_bytes,
        }
    }

    /// The size at which refusals begin, if there is a limit.
    #[inline]
    pub fn lowest(self) -> Option<u64> {
        match (self.quota_bytes, self.soft_quota_bytes) {
            (0, 0) => None,
            (0, only) | (only, 0) => Some(only),
            (quota, soft) => Some(quota.min(soft)),
        }
    }

    /// Whether a store of this size gets a warning, which is from four fifths of the lowest limit on.
    pub fn is_low_at(self, bytes: u64) -> bool {
        self.lowest().is_some_and(|lowest| bytes >= lowest - lowest / 5)
    }

    /// Whether a store of this size is within a hundredth of its quota. It seldom reaches the quota, because that write is refused.
    pub fn is_nearly_full_at(self, bytes: u64) -> bool {
        self.is_full_at(bytes.saturating_add(self.quota_bytes / 100))
    }

    pub(crate) fn is_full_at(self, bytes: u64) -> bool {
        (1..=bytes).contains(&self.quota_bytes)
    }

    pub(crate) fn step_at(self, bytes: u64) -> Step {
        let soft = self.soft_quota_bytes;
        if soft == 0 || bytes < soft {
            return Step::Nothing;
        }
        let room = match self.quota_bytes {
            0 => u64::MAX,
            quota => quota.saturating_sub(soft),
        };
        let count = STEPS.len() as u64;
        let width = (soft / STEP_PART).min(room / count).max(1);
        STEPS[((bytes - soft) / width).min(count - 1) as usize]
    }
}

/// Whose puts a step refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame<'a> {
    Prefix(&'a MainPrefix),
    Everybody,
}

/// Why a put is refused, or `None` if it passes. `prefixes` has the first and the second prefix, as far as they exist.
pub(crate) fn judge<'a>(
    step: Step,
    prefixes: &'a [MainPrefix],
    put: Put<'_>,
    is_new: bool,
) -> Option<Blame<'a>> {
    let refused_from = if is_new {
        [Step::NewKeysOfFirst, Step::NewKeysOfSecond]
    } else {
        [Step::PutsOfFirst, Step::PutsOfSecond]
    };
    for (prefix, from) in prefixes.iter().zip(refused_from) {
        if step >= from && prefix.contains(put.key) {
            return Some(Blame::Prefix(prefix));
        }
    }
    let is_small_update = !is_new && put.value_bytes <= SMALL_VALUE_BYTES;
    (step == Step::AllButSmallUpdates && !is_small_update).then_some(Blame::Everybody)
}
