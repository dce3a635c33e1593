//! What can be wrong with a running member. Health checks, findings, metrics and alerts all follow from one table, in `condition/table.rs`.
//!
//! A new condition needs a row there, and a place that detects it: a thread that calls [`Noted::set`], or an arm in `member/conditions.rs`.
//! Roles, such as learner and standby, and the limits of single requests are no conditions.

mod finding;
mod lines;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use kvorum_model::Alarm;
use kvorum_proto::kvorum::v1::finding::Severity;
use kvorum_proto::kvorum::v1::{MemberCondition, MemberReport, StatusResponse};

pub use self::finding::detail_about;
pub use self::lines::backup_error;
pub use self::table::Condition;
use crate::prometheus::Exposition;

/// A way to ask a member whether it is well. `/livez` is none of them, because a restart ends no condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// `/health`.
    Health,
    /// `/health?serializable=true`.
    LocalHealth,
    /// `/readyz/data_corruption`.
    Corruption,
    /// `/readyz/serializable_read`.
    LocalRead,
    /// `/readyz/linearizable_read`.
    LinearizableRead,
    /// The linearizable read that `/readyz` tries. Its result decides, so that an election of a moment takes no member out of service.
    TrialRead,
    /// gRPC's health service.
    Grpc,
    /// The errors in etcd's `Maintenance.Status`.
    EtcdStatus,
    /// What a supervisor, such as systemd, is told.
    Supervisor,
    /// The exit code of `kvorum status`.
    Status,
}

/// What a condition is about. It decides whose word counts for `doctor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each member speaks for itself.
    Member,
    /// The replicated state has it. Only the member that is asked counts, because another one may lag.
    Cluster,
    /// The members share its subject. One member's word is enough, because the others may not have looked yet.
    Shared,
    /// It passes in a moment on a single member, so `doctor` compares all of them instead.
    Election,
}

/// All that follows from a condition.
///
/// The four texts of its finding may have `{member}`, `{report}` (the member's first line about it), `{details}` (all of them),
/// `{argument}` (the [subject](detail_about) of the first detail, quoted for a shell), and `{backup}` (the arguments that name the member's backup).
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name on the wire and in the metric `kvorum_condition`. It must never change.
    pub name: &'static str,
    /// The checks that fail while it lasts.
    pub fails: &'static [Check],
    /// The alarm as which clients of etcd see it.
    pub alarm: Option<Alarm>,
    /// The label `state` of the metric `kvorum_refusing`, if the member refuses requests because of it.
    pub refusing: Option<&'static str>,
    /// The rule in `deploy/alerts.yaml` that reports it.
    pub alert: Option<&'static str>,
    /// Whether its detection reads the disk. Only a checkup looks for it then.
    pub reads_disk: bool,
    /// What it is about.
    pub scope: Scope,
    /// The code of its finding.
    pub code: &'static str,
    /// The severity of its finding.
    pub severity: Severity,
    /// What is wrong.
    pub problem: &'static str,
    /// Why that is so.
    pub cause: &'static str,
    /// What to do.
    pub advice: &'static str,
    /// The next command.
    pub command: &'static str,
}

impl Condition {
    /// Whether the check fails while this condition lasts.
    pub fn fails(self, check: Check) -> bool {
        self.row().fails.contains(&check)
    }

    /// A case of this condition.
    pub fn with(self, detail: impl Into<String>) -> Present {
        Present {
            condition: self,
            detail: detail.into(),
        }
    }

    /// The first case of this condition in a member's status.
    pub fn reported_in(self, status: &StatusResponse) -> Option<Present> {
        reported(status)
            .into_iter()
            .find(|present| present.condition == self)
    }
}

/// A condition that a member has. It is displayed as one line for an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Present {
    /// What programs act on.
    pub condition: Condition,
    /// The particulars, for people.
    pub detail: String,
}

impl fmt::Display for Present {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", lines::opening(self.condition), self.detail)
    }
}

/// The call that a status answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// `Kvorum.Status`, or a page of metrics.
    Status,
    /// `Inspect.Checkup`, which may read the disk.
    Checkup,
}

impl Occasion {
    /// The conditions that a member looks for.
    pub fn conditions(self) -> impl Iterator<Item = Condition> {
        Condition::all().filter(move |condition| self == Occasion::Checkup || !condition.row().reads_disk)
    }
}

impl Present {
    /// Adds this to a status.
    pub fn add_to(self, status: &mut StatusResponse, occasion: Occasion) {
        if lines::is_error(self.condition, occasion) {
            status.errors.push(self.to_string());
        }
        status.conditions.push(MemberCondition {
            name: self.condition.row().name.to_owned(),
            detail: self.detail,
        });
    }
}

/// The conditions in the status of a member.
pub fn reported(status: &StatusResponse) -> Vec<Present> {
    let decode = |sent: &MemberCondition| {
        let known = Condition::all().find(|condition| condition.row().name == sent.name);
        known.unwrap_or(Condition::Other).with(&sent.detail)
    };
    status.conditions.iter().map(decode).collect()
}

/// The conditions in a member's part of a checkup.
pub fn in_report(report: &MemberReport) -> Vec<Present> {
    report.status.as_ref().map(reported).unwrap_or_default()
}

/// Adds the metrics of all conditions.
pub fn render(present: &[Present], page: &mut Exposition) {
    let mut refusing = BTreeMap::new();
    let mut family = page.gauge("kvorum_condition", "1 while this member has this condition.");
    for condition in Occasion::Status.conditions() {
        let row = condition.row();
        let value = u64::from(present.iter().any(|present| present.condition == condition));
        let severity = row.severity.as_str_name().to_lowercase();
        let labels = [
            ("alert", row.alert.unwrap_or("none")),
            ("condition", row.name),
            ("severity", &severity),
        ];
        family.sample(&labels, value);
        if let Some(state) = row.refusing {
            *refusing.entry(state).or_insert(0) |= value;
        }
    }

    let mut family = page.gauge(
        "kvorum_refusing",
        "1 while this member refuses requests because of this state.",
    );
    for (state, value) in refusing {
        family.sample(&[("state", state)], value);
    }
}

/// The conditions that the threads of a member have noticed, and the facts behind them that a recovery needs.
#[derive(Debug, Default)]
pub struct Noted {
    cases: Mutex<BTreeMap<Condition, NotedCases>>,
    is_backup_foreign: AtomicBool,
    reserve_bytes: AtomicU64,
}

#[derive(Debug)]
struct NotedCases {
    details: Vec<String>,
    until: Option<Instant>,
}

impl Noted {
    /// Replaces the cases of a condition. Without any details, the condition has ended.
    pub fn set(&self, condition: Condition, details: impl IntoIterator<Item = String>) {
        let details = details.into_iter().collect();
        self.all().insert(condition, NotedCases { details, until: None });
    }

    /// Sets a condition whose end cannot be observed. It ends at `until`, unless it is set again.
    pub(crate) fn set_until(&self, condition: Condition, detail: String, until: Instant) {
        let cases = NotedCases {
            details: vec![detail],
            until: Some(until),
        };
        self.all().insert(condition, cases);
    }

    pub(crate) fn get(&self, condition: Condition) -> Vec<String> {
        self.all()
            .get(&condition)
            .filter(|cases| cases.until.is_none_or(|until| Instant::now() < until))
            .map(|cases| cases.details.clone())
            .unwrap_or_default()
    }

    /// Whether the backup location holds the backup of another cluster or history.
    pub fn is_backup_foreign(&self) -> bool {
        self.is_backup_foreign.load(Ordering::Relaxed)
    }

    /// Sets [`Noted::is_backup_foreign`].
    pub fn set_backup_foreign(&self, is_foreign: bool) {
        self.is_backup_foreign.store(is_foreign, Ordering::Relaxed);
    }

    /// The free space on the store's disk at which writes stop.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`Noted::reserve_bytes`].
    pub fn set_reserve_bytes(&self, bytes: u64) {
        self.reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Condition, NotedCases>> {
        self.cases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
