//! Turns the conditions that members report into findings.

use kvorum_api::condition::{Condition, Scope, in_report};
use kvorum_proto::kvorum::v1::{Finding, MemberReport};

use super::{Cluster, backup, id, name};

/// The advice for [`Condition::DigestDiffers`] with automatic membership.
const REJOIN_AFTER_DIFFERENCE: &str = "A member whose data differs from the majority's stops by itself. Keep its directory, check its \
    disk and memory, and start it with an empty directory. It rejoins by itself.";

pub(super) fn has(report: &MemberReport, condition: Condition) -> bool {
    in_report(report)
        .iter()
        .any(|present| present.condition == condition)
}

impl Cluster<'_> {
    /// The findings for the conditions of one member.
    pub(super) fn conditions(&self, report: &MemberReport) -> Vec<Option<Finding>> {
        let present = in_report(report);
        let backup = report.backup.as_ref().map(backup::arguments).unwrap_or_default();
        Condition::all()
            .filter(|condition| self.believes(report, *condition) && !self.explains(report, *condition))
            .map(|condition| {
                let mut found = condition.finding(name(report), &present, &backup)?;
                if condition == Condition::DigestDiffers && self.wanted.is_some() {
                    found.advice = REJOIN_AFTER_DIFFERENCE.to_owned();
                }
                Some(found)
            })
            .collect()
    }

    /// Why the answering member refuses even local reads, if it was restarted and has found no leader since.
    pub(super) fn own_doubt(&self) -> Option<String> {
        let own = self.reports.iter().find(|report| id(report) == self.own_id)?;
        let mut present = in_report(own).into_iter();
        let doubt = present.find(|present| present.condition == Condition::CatchingUp)?;
        self.explains(own, Condition::CatchingUp).then_some(doubt.detail)
    }

    fn believes(&self, report: &MemberReport, condition: Condition) -> bool {
        match condition.row().scope {
            Scope::Member | Scope::Shared => true,
            Scope::Cluster => id(report) == self.own_id,
            Scope::Election => false,
        }
    }

    /// Whether another finding names the cause of which this condition is only the symptom.
    fn explains(&self, report: &MemberReport, condition: Condition) -> bool {
        match condition {
            Condition::CutOff => self.no_leader().is_some(),
            Condition::CatchingUp => has(report, Condition::CutOff),
            Condition::Behind | Condition::Shedding => has(report, Condition::MergeDebt),
            Condition::Paced => self.reports.iter().any(|other| has(other, Condition::MergeDebt)),
            _ => false,
        }
    }
}
