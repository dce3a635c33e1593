//! Chooses the member whose view `doctor` shows. A member that is cut off cannot tell its own isolation from an outage of all others.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_api::condition::Condition;
use kvorum_cli::failure::Failure;
use kvorum_client::proto::v1::member_report::Reach;
use kvorum_client::proto::v1::{CheckupResponse, Finding, MemberReport, StatusResponse, Suffrage};

use crate::commands::status;
use crate::{ClientArgs, TIMEOUT};

/// Time limit for the status of each other member.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the view of a member that reaches a majority, if any endpoint or member does, and otherwise `first`.
pub(super) async fn of_majority(
    args: &ClientArgs,
    endpoints: Vec<String>,
    first: CheckupResponse,
) -> Result<CheckupResponse, Failure> {
    // For an election timeout, a member that was just cut off still believes in its leader.
    if statuses(&first).any(has_leader) && reaches_majority(&first) {
        return Ok(first);
    }

    let members = first.members.iter().flat_map(|report| &report.member);
    let advertised = members
        .flat_map(|member| &member.client_urls)
        .map(|url| status::host_port(url).to_owned());
    let identity = args.identity()?;
    // A member may advertise a URL that this client cannot use, such as one without TLS.
    let usable = advertised.filter(|endpoint| identity.client(vec![endpoint.clone()], TIMEOUT).is_ok());
    let all: BTreeSet<String> = endpoints.into_iter().chain(usable).collect();
    let answers = status::ask_within(
        all.into_iter().collect(),
        &identity,
        status::TimeLimit::given_or(args.timeout, STATUS_TIMEOUT),
    )
    .await?;

    let may_see_more = |other: &StatusResponse| {
        let is_unreached = statuses(&first).all(|own| own.member_id != other.member_id);
        other.member_id != first.member_id
            && (has_leader(other) || is_unreached)
            && statuses(&first).any(|own| own.cluster_uuid == other.cluster_uuid)
    };
    let mut others = Vec::from_iter(
        answers
            .into_iter()
            .filter(|answer| answer.status.as_ref().is_ok_and(may_see_more)),
    );
    others.sort_by_key(|answer| !answer.status.as_ref().is_ok_and(has_leader));

    for other in others {
        let client = identity.client(vec![other.endpoint], args.timeout.unwrap_or(TIMEOUT))?;
        client.accept_status_login();
        if let Ok(view) = client.inspect().checkup(Default::default()).await
            && reaches_majority(&view)
        {
            return Ok(with_minority(view, first));
        }
    }
    Ok(first)
}

fn reaches_majority(view: &CheckupResponse) -> bool {
    let is_voter = |report: &&MemberReport| {
        report
            .member
            .as_ref()
            .is_some_and(|member| member.suffrage() != Suffrage::Learner)
    };
    let voters = || view.members.iter().filter(is_voter);
    2 * voters()
        .filter(|report| report.reach() != Reach::Unreachable)
        .count()
        > voters().count()
}

fn statuses(view: &CheckupResponse) -> impl Iterator<Item = &StatusResponse> {
    view.members.iter().flat_map(|report| &report.status)
}

fn has_leader(status: &StatusResponse) -> bool {
    status.leader_id != 0 && status.majority_contact
}

/// Members that only the minority reaches are not down. They are cut off, and speak for themselves.
fn with_minority(mut view: CheckupResponse, minority: CheckupResponse) -> CheckupResponse {
    for report in minority.members {
        let Some(own) = &report.status else { continue };
        let is_about_it = |finding: &Finding| finding.member == own.name;
        let is_it = |other: &&mut MemberReport| {
            other.status.is_none()
                && other
                    .member
                    .as_ref()
                    .is_some_and(|member| member.id == own.member_id)
        };
        if let Some(unreached) = view.members.iter_mut().find(is_it) {
            view.findings.retain(|finding| !is_about_it(finding));
            *unreached = report.clone();
            view.findings.push(cut_off(&own.name));
        }
        view.findings.extend(
            minority
                .findings
                .iter()
                .filter(|finding| is_about_it(finding))
                .cloned(),
        );
    }

    // The majority may reach such a member too, or another process with its ID.
    let mut seen = BTreeSet::new();
    view.findings.retain(|finding| {
        seen.insert((
            finding.member.clone(),
            finding.problem.clone(),
            finding.code.clone(),
        ))
    });
    view.findings.sort_by_key(|finding| -finding.severity);
    view
}

fn cut_off(name: &str) -> Finding {
    let found = Condition::CutOff.finding(name, &[Condition::CutOff.with("")], "");
    Finding {
        cause: "It runs, but a majority of the members does not reach it.".to_owned(),
        ..found.expect("the condition is present")
    }
}

#[cfg(test)]
mod tests {
    use kvorum_client::proto::v1::Member;

    use super::*;

    fn view(reached: &[u64], findings: &[(&str, &str)]) -> CheckupResponse {
        let report = |id: u64| MemberReport {
            member: Some(Member {
                id,
                ..Member::default()
            }),
            reach: if reached.contains(&id) {
                Reach::Answered
            } else {
                Reach::Unreachable
            }
            .into(),
            status: reached.contains(&id).then(|| StatusResponse {
                member_id: id,
                name: format!("m{id}"),
                ..StatusResponse::default()
            }),
            ..MemberReport::default()
        };
        let finding = |&(code, member): &(&str, &str)| Finding {
            code: code.to_owned(),
            ..cut_off(member)
        };
        CheckupResponse {
            members: (1..=5).map(report).collect(),
            findings: findings.iter().map(finding).collect(),
            ..CheckupResponse::default()
        }
    }

    #[test]
    fn a_view_counts_only_with_a_majority_of_the_voters() {
        let mut two = view(&[1, 2], &[]);
        assert!(!reaches_majority(&two));
        for report in &mut two.members[3..] {
            report.member.as_mut().unwrap().set_suffrage(Suffrage::Learner);
        }
        assert!(reaches_majority(&two));
    }

    #[test]
    fn an_election_between_the_two_views_cuts_nobody_off() {
        let all = [1, 2, 3, 4, 5];
        let during = view(&all, &[("no-leader", "")]);
        assert_eq!(with_minority(view(&all, &[]), during).findings, []);
    }

    #[test]
    fn a_member_that_is_cut_off_is_believed_only_about_itself() {
        let majority = view(&[1, 2, 3], &[("member-down", "m4"), ("member-down", "m5")]);
        let minority = view(
            &[5],
            &[("no-leader", ""), ("member-down", "m1"), ("disk-full", "m5")],
        );
        let expected = view(
            &[1, 2, 3, 5],
            &[("member-down", "m4"), ("cut-off", "m5"), ("disk-full", "m5")],
        );
        assert_eq!(with_minority(majority, minority), expected);
    }
}
