//! The finding for each state in which a member refuses requests.

use kvorum_api::activity::Refusal;
use kvorum_proto::kvorum::v1::finding::Severity::{Critical, Warning};
use kvorum_proto::kvorum::v1::{Finding, StatusResponse};

use super::{copies, finding};

/// Adds a finding for each state that the member `name` reports, unless `findings` explains that state already.
pub(super) fn add(findings: &mut Vec<Finding>, name: &str, status: &StatusResponse) {
    for &state in Refusal::ALL {
        let Some(found) = state
            .reported_in(status)
            .and_then(|line| of_state(state, name, line))
        else {
            continue;
        };
        let explains = |other: &Finding| match state {
            Refusal::CutOff => other.code == "no-leader",
            Refusal::Alarm | Refusal::StandbyStopped => other.code == found.code,
            _ => other.code == found.code && other.member == name,
        };
        if !findings.iter().any(explains) {
            findings.push(Finding {
                member: name.to_owned(),
                ..found
            });
        }
    }
}

fn of_state(state: Refusal, name: &str, line: &str) -> Option<Finding> {
    let cause = format!("It reports: {line}.");
    let found = |code, severity, problem: &str, advice: &str, command: &str| {
        finding(
            code,
            severity,
            [&format!("{name} {problem}."), &cause, advice, command],
        )
    };
    let critical = |problem, advice, command| found(state.label(), Critical, problem, advice, command);
    match state {
        Refusal::OtherHistory => copies::other_history(name, line),
        Refusal::CutOff => critical(
            "reaches no majority, and serves only local reads",
            "Check the network between it and the other members, in both directions.",
            "kvorum status",
        ),
        Refusal::Damaged => critical(
            "has a damaged store, and serves no requests",
            "It rebuilds the store by itself unless it reports an obstacle. Check its disk afterwards.",
            "kvorum status",
        ),
        Refusal::DiskFull => critical(
            "has a full disk",
            "Free space as the member advises. Writes then resume by themselves.",
            "kvorum du",
        ),
        Refusal::MajorityFull => critical(
            "refuses writes, because the disks of other members are full",
            "Delete keys and run `kvorum compact`, or add space. Writes resume by themselves.",
            "kvorum du",
        ),
        Refusal::Quota => critical(
            "has reached its quota",
            "Delete keys, then run `kvorum compact` and `kvorum defrag`; or raise the quota.",
            "kvorum du",
        ),
        Refusal::Alarm => critical(
            "refuses requests because of an alarm",
            "Remove its cause, and then run `kvorum alarm disarm`.",
            "kvorum alarm list",
        ),
        Refusal::AuditFailing => critical(
            "cannot write its audit log",
            "Its log has the error. Check the disk and the permissions of --audit-log.",
            "kvorum status",
        ),
        Refusal::StandbyStopped => critical(
            "no longer copies its source, and refuses linearizable reads",
            "Save a snapshot: it may have writes that the source has lost. Then begin a new standby; for one of kvorum, run \
             `kvorum standby rejoin`.",
            "kvorum status",
        ),
        Refusal::CatchingUp => found(
            state.label(),
            Warning,
            "serves no requests until it has caught up",
            "Wait. If the number of applied entries does not grow, read its log.",
            "kvorum status",
        ),
        Refusal::Shedding => found(
            "slow-member",
            Warning,
            "is far behind, and refuses requests",
            "Read its log, and look for a client that overloads it.",
            "kvorum top",
        ),
    }
}
