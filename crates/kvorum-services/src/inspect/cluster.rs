//! The methods about members: `Top` and `Checkup`, which ask all of them, and `Backup`. They need no leader.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_api::activity::{merge_top, now_ms};
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::limits::merge_holders;
use kvorum_api::member::MemberApi;
use kvorum_api::member::member_list::members;
use kvorum_api::names::member_name;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_proto::kvorum::v1::member_report::Reach;
use kvorum_replica::{ReplicaStatus, Upgrade};
use tonic::Status;

use super::doctor::Cluster;
use super::limit;

/// How long another member may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// The fastest of so many round trips counts. The first may have to connect.
const PINGS: usize = 3;

pub(super) async fn top(
    api: &MemberApi,
    context: &Context,
    request: pb::TopRequest,
) -> Result<pb::TopResponse, Status> {
    api.require_token(context, Subject::Nothing)?;
    api.require_admin_or(context, Subject::Nothing, |_, _| false)
        .await?;
    let question = pb::PeerReportRequest {
        top: Some(request),
        ..pb::PeerReportRequest::default()
    };
    let members = named_members(api, &api.handle.status());
    let deadline = deadline(context);
    let answers = join_all(
        members
            .iter()
            .map(|member| ask(api, member.id, question.clone(), deadline)),
    )
    .await;
    let (mut parts, mut missing) = (Vec::new(), Vec::new());
    let mut holders = Vec::new();
    for (member, answer) in members.into_iter().zip(answers) {
        match answer.ok().and_then(|answer| answer.top) {
            Some(mut part) => {
                holders.append(&mut part.holders);
                parts.push(part);
            }
            None => missing.push(member.name),
        }
    }

    let rows = limit(request.limit, 10, 100);
    Ok(pb::TopResponse {
        missing,
        holders: merge_holders(holders, rows),
        ..merge_top(parts, rows)
    })
}

pub(super) async fn checkup(
    api: &MemberApi,
    context: &Context,
    request: pb::CheckupRequest,
) -> Result<pb::CheckupResponse, Status> {
    let observer = api.require_observer(context).await?;
    let (status, deadline) = (api.handle.status(), deadline(context));
    let reports = named_members(api, &status).into_iter();
    let mut reports = join_all(reports.map(|member| report(api, member, request, deadline))).await;
    if !observer.is_admin {
        reports.iter_mut().for_each(hide_keys);
    }
    let records = status.cluster.members.values();
    let cluster = Cluster {
        reports: &reports,
        own_id: status.id,
        now_ms: now_ms(),
        is_auth_enabled: api.handle.state().auth().is_enabled(),
        are_keys_hidden: !observer.is_admin,
        is_following: api.handle.state().is_following(),
        site: api.handle.site_status(),
        election_timeout_ms: status.cluster.election_timeout_ms,
        joining: records
            .filter(|record| record.promote_when_ready)
            .map(|record| record.id)
            .collect(),
        upgrade: Some(Upgrade::of(&status))
            .filter(|upgrade| upgrade.target > upgrade.level)
            .map(|upgrade| (upgrade.older, upgrade.is_held)),
        wanted: api.wanted.as_deref().map(|wanted| wanted.now(&status.cluster)),
    };
    Ok(pb::CheckupResponse {
        member_id: status.id,
        now_ms: cluster.now_ms,
        findings: cluster.findings(),
        is_auth_enabled: cluster.is_auth_enabled,
        auth_revision: api.handle.state().auth().revision(),
        members: reports,
    })
}

pub(super) async fn backup(
    api: &MemberApi,
    context: &Context,
    _: pb::BackupRequest,
) -> Result<pb::BackupStatus, Status> {
    api.require_observer(context).await?;
    Ok(api.backup.as_ref().map(|report| report()).unwrap_or_default())
}

/// Removes what tells about keys that the caller may not read.
fn hide_keys(report: &mut pb::MemberReport) {
    report.main_prefixes.clear();
    report.log.iter_mut().for_each(|entry| entry.bytes = 0);
    report.samples.iter_mut().for_each(|sample| sample.keys = 0);
    report.status.iter_mut().for_each(|status| status.keys = 0);
}

/// Leaves half of a short timeout for the answer.
fn deadline(context: &Context) -> Instant {
    let now = Instant::now();
    now + PATIENCE.min(context.deadline.saturating_duration_since(now) / 2)
}

/// The members by name. An initial member that has never started has its configured name.
fn named_members(api: &MemberApi, status: &ReplicaStatus) -> Vec<pb::Member> {
    let mut members = members(status);
    for member in &mut members {
        member.name = member_name(status, &api.handle.identity().founders, member.id);
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}

async fn ask(
    api: &MemberApi,
    id: u64,
    request: pb::PeerReportRequest,
    deadline: Instant,
) -> Result<pb::PeerReportResponse, Status> {
    if id == api.handle.identity().member_id {
        return api.reporter.answer(&api.metrics, request).await;
    }
    let answer = tokio::time::timeout_at(deadline.into(), api.peers.report(id, request)).await;
    answer.map_err(|_| Status::unavailable("kvorum: the member does not answer"))?
}

async fn report(
    api: &MemberApi,
    member: pb::Member,
    request: pb::CheckupRequest,
    deadline: Instant,
) -> pb::MemberReport {
    let question = pb::PeerReportRequest {
        checkup: Some(request),
        ..pb::PeerReportRequest::default()
    };
    let (mut report, reach) = match ask(api, member.id, question, deadline).await {
        Ok(answer) => (answer.report.unwrap_or_default(), Reach::Answered),
        Err(failure) => (unreachable(&failure), Reach::Unreachable),
    };
    if reach == Reach::Answered && member.id != api.handle.identity().member_id {
        (report.round_trip_us, report.clock_ahead_ms) =
            ping(api, member.id, deadline).await.unwrap_or_default();
    }
    pb::MemberReport {
        member: Some(member),
        reach: reach.into(),
        ..report
    }
}

/// A member that waits for its cluster refuses with an outcome and its reason. A failure of the network has no outcome.
fn unreachable(failure: &Status) -> pb::MemberReport {
    let reason = Outcome::of(failure).map(|_| failure.message());
    pb::MemberReport {
        waits_for: reason.unwrap_or_default().to_owned(),
        ..pb::MemberReport::default()
    }
}

/// The round trip to a member in µs, and how far its clock is ahead for certain, in ms.
async fn ping(api: &MemberApi, id: u64, deadline: Instant) -> Option<(u64, i64)> {
    let mut pings = Vec::new();
    while pings.len() < PINGS {
        let (started, before_ms) = (Instant::now(), now_ms());
        let Ok(answer) = ask(api, id, pb::PeerReportRequest::default(), deadline).await else {
            break;
        };
        let possible = answer.now_ms.max(before_ms).min(now_ms());
        pings.push((
            started.elapsed().as_micros() as u64,
            answer.now_ms.wrapping_sub(possible) as i64,
        ));
    }
    pings.into_iter().min()
}
