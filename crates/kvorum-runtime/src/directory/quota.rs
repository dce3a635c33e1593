//! Decides how much of the store counts against the quota.
//!
//! Only retained data may exhaust the quota, but the store finds the garbage of a compaction some time after it. So while there may be unknown
//! garbage, the charge does not grow. Near the quota the store is asked to look at once, and its result is charged.

use kvorum_model::Revision;
use kvorum_mvcc::lsm::Upkeep;

/// The store is near its quota if a request of this size would be refused.
const NEAR_BYTES: u64 = 4 << 20;
/// However slowly garbage is found, this part of the size in use is charged: one in so many bytes.
const CHARGED_PART: u64 = 2;

pub(crate) struct QuotaMeter {
    /// 0 is no limit.
    quota_bytes: u64,
    charged_bytes: u64,
    wait: Wait,
}

/// What must end before the charge may grow.
#[derive(Clone, Copy)]
enum Wait {
    Nothing,
    /// The applier deletes the history of this compaction.
    Removal(Revision),
    /// The store surveys its tables for this request.
    Survey(u64),
    /// It does so once more, because a compaction or a deletion came during the first survey.
    LastSurvey(u64),
}

/// A compaction whose history the applier still deletes record by record.
#[derive(Clone, Copy)]
pub(crate) struct Removing {
    pub(crate) compacted: Revision,
    pub(crate) removed: Revision,
}

impl QuotaMeter {
    pub(crate) fn new(quota_bytes: u64) -> QuotaMeter {
        QuotaMeter {
            quota_bytes,
            charged_bytes: 0,
            wait: Wait::Nothing,
        }
    }

    /// Returns the bytes that count against the quota. `request_survey` returns the number that [`Upkeep::surveyed`] will reach.
    pub(crate) fn charge(
        &mut self,
        store: Upkeep,
        removing: Option<Removing>,
        request_survey: impl FnOnce() -> u64,
    ) -> u64 {
        let in_use = store.bytes_in_use;
        let is_near = self.quota_bytes > 0 && in_use + NEAR_BYTES >= self.quota_bytes;
        let is_surveyed = matches!(self.wait, Wait::LastSurvey(request) if store.surveyed >= request);
        if !is_near || is_surveyed || store.knows_all_garbage && removing.is_none() {
            (self.charged_bytes, self.wait) = (in_use, Wait::Nothing);
            return in_use;
        }
        self.wait = match (self.wait, removing) {
            (Wait::Nothing, Some(removing)) => Wait::Removal(removing.compacted),
            (Wait::Removal(compacted), Some(removing)) if removing.removed < compacted => self.wait,
            (Wait::Nothing | Wait::Removal(_), _) => Wait::Survey(request_survey()),
            (Wait::Survey(request), _) if store.surveyed >= request => Wait::LastSurvey(request_survey()),
            // A snapshot may have replaced the store, and with it the request.
            _ if !store.is_survey_requested => Wait::Survey(request_survey()),
            _ => self.wait,
        };
        self.charged_bytes = self.charged_bytes.clamp(in_use / CHARGED_PART, in_use);
        self.charged_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const REQUEST: u64 = 7;

    /// Charges a store that may always have unknown garbage, as under steady compactions. Sizes are in MiB.
    fn charge(meter: &mut QuotaMeter, in_use: u64, surveyed: u64, removing: Option<Removing>) -> u64 {
        let mut store = Upkeep::default();
        (store.bytes_in_use, store.surveyed) = (in_use * MIB, surveyed);
        meter.charge(store, removing, || REQUEST) / MIB
    }

    #[test]
    fn the_quota_is_reached_only_after_a_survey_has_confirmed_it() {
        for after_survey in [40, 110] {
            let meter = &mut QuotaMeter::new(100 * MIB);
            assert_eq!(charge(meter, 90, 0, None), 90);
            assert_eq!(charge(meter, 105, 0, None), 90);
            assert_eq!(charge(meter, 110, REQUEST - 1, None), 90);
            assert_eq!(charge(meter, 110, REQUEST, None), 90);
            assert_eq!(charge(meter, after_survey, REQUEST, None), after_survey);
            assert_eq!(charge(meter, after_survey, REQUEST, None), after_survey);
        }
    }

    #[test]
    fn a_removal_that_never_ends_does_not_lift_the_quota() {
        let meter = &mut QuotaMeter::new(100 * MIB);
        let removing = Some(Removing {
            compacted: 9,
            removed: 1,
        });
        let charges = [90, 120, 150, 200].map(|in_use| charge(meter, in_use, REQUEST, removing));
        assert_eq!(charges, [90, 90, 90, 100]);
    }
}
