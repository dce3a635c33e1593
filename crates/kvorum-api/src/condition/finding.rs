//! Fills in the texts of a condition's finding.

use kvorum_model::shell::word;
use kvorum_proto::kvorum::v1::Finding;

use super::{Condition, Present, Scope};

const SEPARATOR: &str = ": ";

/// A detail whose subject, such as a path, is the argument of the finding's command.
pub fn detail_about(subject: &str, remark: &str) -> String {
    format!("{subject}{SEPARATOR}{}", remark.replace(SEPARATOR, ", "))
}

fn subject_of(detail: &str) -> &str {
    detail
        .rsplit_once(SEPARATOR)
        .map_or(detail, |(subject, _)| subject)
}

impl Condition {
    /// The finding for the cases of this condition among those that `member` reports. `backup` has the arguments that name its backup.
    pub fn finding(self, member: &str, reported: &[Present], backup: &str) -> Option<Finding> {
        let cases: Vec<&Present> = reported
            .iter()
            .filter(|present| present.condition == self)
            .collect();
        let first = cases.first()?;
        let value = |name: &str| match name {
            "member" => member.to_owned(),
            "report" => first.to_string(),
            "details" => Vec::from_iter(cases.iter().map(|case| case.detail.as_str())).join("; "),
            "argument" => word(subject_of(&first.detail)),
            "backup" => backup.to_owned(),
            _ => unreachable!("the row of {self:?} has the unknown placeholder `{name}`"),
        };

        // One pass leaves braces in names and paths as they are.
        let fill = |text: &str| -> String {
            let parts = text.split(['{', '}']).enumerate();
            parts
                .map(|(at, part)| if at % 2 == 0 { part.to_owned() } else { value(part) })
                .collect()
        };
        let row = self.row();
        Some(Finding {
            code: row.code.to_owned(),
            severity: row.severity.into(),
            member: if row.scope == Scope::Member { member } else { "" }.to_owned(),
            problem: fill(row.problem),
            cause: fill(row.cause),
            advice: fill(row.advice),
            command: fill(row.command),
        })
    }
}
