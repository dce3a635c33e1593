//! Measures for the applier how full the store is, and follows the cluster's quotas.
//!
//! A store with room takes its time to find the garbage of a compaction. Once space is low, it is asked to look at once, so that
//! garbage neither raises a warning nor keeps a prefix refused.

use kvorum_api::space::{Fill, Limits};
use kvorum_model::{Quotas, Revision};
use kvorum_mvcc::lsm::Upkeep;
use kvorum_mvcc::{LsmStore, StateMachine};
use kvorum_replica::space::QuotaMeter;

/// With a quota, the store is measured after so many bytes of entries, which shows a member what the others have admitted.
const MEASURE_BYTES: usize = 1 << 20;

/// The survey that finds the garbage of a compaction.
struct Survey {
    request: u64,
    compaction: Revision,
}

pub(crate) struct FillMeter {
    member_quota_bytes: u64,
    quotas: Quotas,
    unmeasured_bytes: usize,
    settled_compaction: Revision,
    survey: Option<Survey>,
}

impl FillMeter {
    pub(crate) fn new(member_quota_bytes: u64) -> FillMeter {
        FillMeter {
            member_quota_bytes,
            quotas: Quotas::default(),
            unmeasured_bytes: 0,
            settled_compaction: 0,
            survey: None,
        }
    }

    /// The limits at the last measurement.
    pub(crate) fn limits(&self) -> Limits {
        Limits::new(self.quotas, self.member_quota_bytes)
    }

    /// Counts applied entries, and returns whether a measurement must precede their answers.
    pub(crate) fn note_applied(&mut self, machine: &StateMachine<LsmStore>, bytes: usize) -> bool {
        self.unmeasured_bytes += bytes;
        let has_grown = self.unmeasured_bytes >= MEASURE_BYTES && self.limits().lowest().is_some();
        has_grown || machine.cluster().quotas.unwrap_or_default() != self.quotas
    }

    /// `store` is the present upkeep of the machine's store.
    pub(crate) fn measure(&mut self, machine: &StateMachine<LsmStore>, store: Upkeep) -> Fill {
        let cluster = machine.cluster();
        self.unmeasured_bytes = 0;
        let quotas = cluster.quotas.unwrap_or_default();
        if std::mem::replace(&mut self.quotas, quotas) != quotas {
            self.warn_of_ignored_option();
        }

        let used_bytes = QuotaMeter::used_bytes(machine, store);
        let is_low = self.limits().is_low_at(used_bytes);
        self.settle(machine, store, is_low);
        let footprint = machine.store().footprint();
        Fill {
            quotas,
            used_bytes,
            unflushed_bytes: footprint.total - footprint.files,
            settled_compaction: self.settled_compaction,
            is_low,
            members: cluster.members.len().max(1) as u64,
        }
    }

    fn settle(&mut self, machine: &StateMachine<LsmStore>, store: Upkeep, is_low: bool) {
        // A snapshot may have replaced the store, and with it the request.
        let is_over = |survey: &mut Survey| store.surveyed >= survey.request || !store.is_survey_requested;
        if let Some(survey) = self.survey.take_if(is_over) {
            self.settled_compaction = survey.compaction;
        }

        let compaction = machine.compacted();
        if is_low && self.settled_compaction < compaction && self.survey.is_none() && !machine.is_removing() {
            let request = machine.store().request_survey();
            self.survey = Some(Survey { request, compaction });
        }
    }

    /// Whether the result of a survey is awaited.
    pub(crate) fn is_waiting(&self) -> bool {
        self.survey.is_some()
    }

    fn warn_of_ignored_option(&self) {
        let quota_bytes = self.limits().quota_bytes;
        if self.member_quota_bytes != 0 && self.member_quota_bytes != quota_bytes {
            tracing::warn!(
                member_quota_bytes = self.member_quota_bytes,
                quota_bytes,
                "ignored this member's quota: the cluster's setting counts until you run `kvorum settings unset quota`"
            );
        }
    }
}
