//! The states in which a running member refuses requests that it normally serves. Status, findings, metric and alerts follow from them.
//!
//! The released status has only lines of text for them. So each state has its opening words, which must never change, and only
//! this module writes and recognizes them. Roles (learner, standby) and limits of single requests are no such states.

use std::collections::BTreeMap;

use kvorum_metrics::Exposition;
use kvorum_model::Alarm;
use kvorum_mvcc::follow::Phase;
use kvorum_proto::kvorum::v1::StatusResponse;

use super::{Activity, OTHER_HISTORY, lock};
use crate::metrics::Metrics;
use crate::replica::handle::ReplicaHandle;

/// Defines the enum together with its list, so that no test can miss a state.
macro_rules! states {
    ($($(#[$doc:meta])* $state:ident: $label:literal, $opening:expr;)*) => {
        /// Why a member refuses requests.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Refusal {
            $($(#[$doc])* $state,)*
        }

        impl Refusal {
            /// All states.
            pub const ALL: &[Refusal] = &[$(Refusal::$state),*];

            /// The label `state` of the metric `kvorum_refusing`.
            pub fn label(self) -> &'static str {
                match self {
                    $(Refusal::$state => $label,)*
                }
            }

            fn opening(self) -> &'static str {
                match self {
                    $(Refusal::$state => $opening,)*
                }
            }
        }
    };
}

states! {
    /// It reaches no majority.
    CutOff: "cut-off", "cut off from the majority";
    /// It has met a peer with other committed entries, and the two refuse each other.
    OtherHistory: "other-history", OTHER_HISTORY;
    /// Its store is damaged.
    Damaged: "damaged", "out of service";
    /// Its disk is full, or has only the reserve left.
    DiskFull: "disk-full", "the disk is full";
    /// It leads, and each majority has a member with a full disk.
    MajorityFull: "majority-full", "no majority has disk space";
    /// Its store has reached the quota.
    Quota: "quota", "the quota is reached";
    /// The alarm NOSPACE or CORRUPT is active.
    Alarm: "alarm", "an alarm is active";
    /// It has not caught up since its start, or since a rebuild.
    CatchingUp: "catching-up", "not ready";
    /// It is too far behind the cluster.
    Shedding: "shedding", "far behind";
    /// It cannot write the audit log, and must not serve without it.
    AuditFailing: "audit-failing", "the audit log fails";
    /// Its cluster is a standby that can no longer copy its source.
    StandbyStopped: "standby-stopped", "the standby has stopped";
}

impl Refusal {
    /// The line for the errors of a status.
    pub fn line(self, detail: &str) -> String {
        format!("{}: {detail}", self.opening())
    }

    /// The state that an error of a status reports.
    pub fn of(line: &str) -> Option<Refusal> {
        Refusal::ALL
            .iter()
            .copied()
            .find(|state| line.starts_with(state.opening()))
    }

    /// The line with which a member reports this state.
    pub fn reported_in(self, status: &StatusResponse) -> Option<&str> {
        let mut lines = status.errors.iter().map(String::as_str);
        lines.find(|line| Refusal::of(line) == Some(self))
    }

    /// Adds the metric of all states.
    pub fn render(status: &StatusResponse, page: &mut Exposition) {
        let mut family = page.gauge(
            "kvorum_refusing",
            "1 while this member refuses requests because of this state.",
        );
        for state in Refusal::ALL {
            family.sample(
                &[("state", state.label())],
                u64::from(state.reported_in(status).is_some()),
            );
        }
    }
}

/// What the replica's status does not show.
pub(super) type Details = BTreeMap<Refusal, String>;

impl Activity {
    /// Notes the details of [`Refusal::DiskFull`] or [`Refusal::MajorityFull`]; `None` when the state has ended.
    pub fn note_refusal(&self, state: Refusal, detail: Option<String>) {
        let mut details = lock(&self.refusals);
        match detail {
            Some(detail) => details.insert(state, detail),
            None => details.remove(&state),
        };
    }
}

/// A line for each present state of this member.
pub(super) fn lines(handle: &ReplicaHandle, metrics: &Metrics) -> Vec<String> {
    let line = |state: &Refusal| Some(state.line(&detail(*state, handle, metrics)?));
    Refusal::ALL.iter().filter_map(line).collect()
}

fn detail(state: Refusal, handle: &ReplicaHandle, metrics: &Metrics) -> Option<String> {
    let status = handle.status();
    let noted = || lock(&metrics.activity().refusals).get(&state).cloned();
    let when = |holds: bool, detail: &str| holds.then(|| detail.to_owned());
    match state {
        Refusal::CutOff => when(!status.connected, "writes and linearizable reads wait"),
        Refusal::Damaged => handle.damage(),
        Refusal::DiskFull => when(
            status.space_exhausted,
            noted()
                .as_deref()
                .unwrap_or("writes are refused until there is space"),
        ),
        Refusal::MajorityFull => noted(),
        Refusal::Quota => {
            let quota = metrics.detail().quota_bytes;
            when(
                quota > 0 && handle.charged_bytes() >= quota,
                "writes that need space are refused",
            )
        }
        Refusal::Alarm => status.cluster.alarms.iter().max().map(|(alarm, _)| match alarm {
            Alarm::NoSpace => "NOSPACE refuses writes that need space".to_owned(),
            Alarm::Corrupt => "CORRUPT refuses reads and writes".to_owned(),
        }),
        Refusal::CatchingUp => {
            let holds = status.connected && !handle.is_ready() && handle.damage().is_none();
            holds.then(|| format!("{} of {} entries are applied", status.applied, status.commit))
        }
        Refusal::StandbyStopped => {
            let following = handle.state().following()?;
            when(following.phase == Phase::Stopped, &following.why)
        }
        // Their lines come from `Reporter::status` and `ReplicaHandle::problems`.
        Refusal::AuditFailing | Refusal::OtherHistory | Refusal::Shedding => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_is_recognized_by_its_line() {
        for &state in Refusal::ALL {
            assert_eq!(Refusal::of(&state.line("why")), Some(state));
        }
    }

    #[test]
    fn each_state_has_an_alert() {
        let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/alerts.yaml");
        let rules = std::fs::read_to_string(rules).unwrap();
        let selectors = rules
            .split(r#"kvorum_refusing{job="raft-kv-store", state=~""#)
            .skip(1);
        let alerted: Vec<&str> = selectors
            .flat_map(|rest| rest.split('"').next().unwrap().split('|'))
            .collect();
        for state in Refusal::ALL {
            let has_alert = match state {
                // These alerts use metrics that members of earlier versions have, too.
                Refusal::Damaged => rules.contains("expr: kvorum_store_damaged{"),
                Refusal::DiskFull => rules.contains("expr: kvorum_space_exhausted{"),
                Refusal::Shedding => rules.contains("expr: rate(kvorum_requests_shed_total{"),
                _ => alerted.contains(&state.label()),
            };
            assert!(has_alert, "{state:?}");
        }
    }
}
