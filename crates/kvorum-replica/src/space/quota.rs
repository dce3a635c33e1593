//! Decides how much of the store counts against the quota.
//!
//! Only retained data may exhaust the quota, but the store finds the garbage of a compaction some time after it. So while there may be unknown
//! garbage, the charge does not grow. Near the quota the store is asked to look at once, and its result is charged.
//!
//! A soft quota promises that one application does not stop the others, and the cure is to delete its keys. So with a soft quota, the records
//! of deletions are free. Each belongs to a put that is still charged, so they are bounded.

use kvorum_model::Revision;
use kvorum_mvcc::StateMachine;
use kvorum_mvcc::lsm::Upkeep;

use super::{Scale, StoreSpace};

/// The store is near its quota if a request of this size would be refused.
const NEAR_MIB: u64 = 4;
/// However slowly garbage is found, this part of the size in use is charged: one in so many bytes.
const CHARGED_PART: u64 = 2;

/// Measures one member's store.
pub struct QuotaMeter {
    scale: Scale,
    quota_bytes: u64,
    charged_bytes: u64,
    surveyed_compaction: Revision,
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
    LastSurvey {
        request: u64,
        compaction: Revision,
    },
}

/// The last compaction.
#[derive(Clone, Copy, Default)]
struct Compaction {
    revision: Revision,
    /// This is lower while the applier still deletes the history record by record.
    removed: Revision,
}

impl QuotaMeter {
    /// A `quota_bytes` of 0 is no limit.
    pub fn new(quota_bytes: u64, scale: Scale) -> QuotaMeter {
        QuotaMeter {
            scale,
            quota_bytes,
            charged_bytes: 0,
            surveyed_compaction: 0,
            wait: Wait::Nothing,
        }
    }

    /// The size that is compared with the quotas. `store` is the present [`StoreSpace::upkeep`] of the machine's store.
    pub fn used_bytes<S: StoreSpace>(machine: &StateMachine<S>, store: Upkeep) -> u64 {
        retained_bytes(chargeable(machine, store))
    }

    /// Changes the quota.
    pub fn set_quota(&mut self, quota_bytes: u64) {
        self.quota_bytes = quota_bytes;
    }

    /// The last compaction of which the charge includes no garbage that matters for the quota.
    pub fn surveyed_compaction(&self) -> Revision {
        self.surveyed_compaction
    }

    /// Whether the charge waits for a removal or a survey.
    pub fn is_waiting(&self) -> bool {
        !matches!(self.wait, Wait::Nothing)
    }

    /// Returns the bytes that count against the quota. `store` is the present [`StoreSpace::upkeep`] of the machine's store.
    pub fn measure<S: StoreSpace>(&mut self, machine: &StateMachine<S>, store: Upkeep) -> u64 {
        let revision = machine.compacted();
        let removed = if machine.is_removing() {
            machine.reader().view().removed()
        } else {
            revision
        };
        self.charge(
            chargeable(machine, store),
            Compaction { revision, removed },
            || machine.store().request_survey(),
        )
    }

    /// `request_survey` returns the number that [`Upkeep::surveyed`] will reach.
    fn charge(&mut self, store: Upkeep, compaction: Compaction, request_survey: impl FnOnce() -> u64) -> u64 {
        let least = store.bytes_in_use / CHARGED_PART;
        let retained = retained_bytes(store);
        let is_near = self.quota_bytes > 0 && retained + self.scale.mib(NEAR_MIB) >= self.quota_bytes;
        let is_removing = compaction.removed < compaction.revision;

        let surveyed = match self.wait {
            _ if !is_near || store.knows_all_garbage && !is_removing => Some(compaction.revision),
            Wait::LastSurvey { request, compaction } if store.surveyed >= request => Some(compaction),
            _ => None,
        };
        if let Some(surveyed) = surveyed {
            (self.charged_bytes, self.surveyed_compaction, self.wait) = (retained, surveyed, Wait::Nothing);
            return retained;
        }

        self.wait = match self.wait {
            Wait::Nothing if is_removing => Wait::Removal(compaction.revision),
            Wait::Removal(revision) if compaction.removed < revision => self.wait,
            Wait::Nothing | Wait::Removal(_) => Wait::Survey(request_survey()),
            Wait::Survey(request) if store.surveyed >= request => Wait::LastSurvey {
                request: request_survey(),
                compaction: compaction.removed,
            },
            // A snapshot may have replaced the store, and with it the request.
            _ if !store.is_survey_requested => Wait::Survey(request_survey()),
            _ => self.wait,
        };
        self.charged_bytes = self.charged_bytes.clamp(least, retained);
        self.charged_bytes
    }
}

/// The store without the records that are free.
fn chargeable<S: StoreSpace>(machine: &StateMachine<S>, mut store: Upkeep) -> Upkeep {
    if machine
        .cluster()
        .quotas
        .is_some_and(|quotas| quotas.soft_quota_bytes > 0)
    {
        store.bytes_in_use = store.bytes_in_use.saturating_sub(store.deletion_bytes);
    }
    store
}

/// The size of a store without the garbage that it has found, or suspects.
fn retained_bytes(store: Upkeep) -> u64 {
    // Near the quota, the store soon sweeps the tables that leave much doubt.
    (store.bytes_in_use / CHARGED_PART).max(store.bytes_in_use.saturating_sub(store.doubtful_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const REQUEST: u64 = 7;

    /// Charges a store that may always have unknown garbage, as under steady compactions. Sizes are in MiB.
    fn charge(meter: &mut QuotaMeter, in_use: u64, surveyed: u64, compaction: Option<Compaction>) -> u64 {
        let store = Upkeep {
            bytes_in_use: in_use * MIB,
            surveyed,
            ..Upkeep::default()
        };
        meter.charge(store, compaction.unwrap_or_default(), || REQUEST) / MIB
    }

    #[test]
    fn the_quota_is_reached_only_after_a_survey_has_confirmed_it() {
        for after_survey in [40, 110] {
            let meter = &mut QuotaMeter::new(100 * MIB, Scale::REAL);
            assert_eq!(charge(meter, 90, 0, None), 90);
            assert_eq!(charge(meter, 105, 0, None), 90);
            assert_eq!(charge(meter, 110, REQUEST - 1, None), 90);
            assert_eq!(charge(meter, 110, REQUEST, None), 90);
            assert_eq!(charge(meter, after_survey, REQUEST, None), after_survey);
            assert_eq!(charge(meter, after_survey, REQUEST, None), after_survey);
        }
    }

    #[test]
    fn a_start_with_much_garbage_confirms_no_charge_before_its_survey() {
        let meter = &mut QuotaMeter::new(100 * MIB, Scale::REAL);
        let compaction = Some(Compaction {
            revision: 9,
            removed: 9,
        });
        for (in_use, surveyed, expected) in [(400, 0, 0), (400, REQUEST, 0), (110, REQUEST, 9)] {
            assert!(charge(meter, in_use, surveyed, compaction) > 100);
            assert_eq!(meter.surveyed_compaction(), expected);
        }
    }

    #[test]
    fn a_removal_that_never_ends_does_not_lift_the_quota() {
        let meter = &mut QuotaMeter::new(100 * MIB, Scale::REAL);
        let removing = Some(Compaction {
            revision: 9,
            removed: 1,
        });
        let charges = [90, 120, 150, 200].map(|in_use| charge(meter, in_use, REQUEST, removing));
        assert_eq!(charges, [90, 90, 90, 100]);
    }
}
