//! Turns the conditions that members report into findings.

use kvorum_api::condition::{Condition, Scope, in_report};
use kvorum_proto::current::{Finding, MemberReport};

use super::{Cluster, backup, id, name};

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
            .map(|condition| condition.finding(name(report), &present, &backup))
            .collect()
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
