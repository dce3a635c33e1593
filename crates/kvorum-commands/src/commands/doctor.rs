//! `doctor`: prints what a member finds wrong with the cluster. If no member can check, it reports why.

mod listed;
mod view;

use std::io::Write;
use std::time::Duration;

use clap::Args;
use kvorum_cli::failure::{Code, Failure, user_message};
use kvorum_cli::help::example;
use kvorum_cli::{advice, escape, member_settings};
use kvorum_client::Error;
use kvorum_client::proto::v1::finding::Severity;
use kvorum_client::proto::v1::member_report::Reach;
use kvorum_client::proto::v1::{Finding, MemberReport};
use serde_json::{Value, json};

use self::listed::Examination;
use crate::commands::status;
use crate::inspect::words::{count, size};
use crate::table::aligned;
use crate::{ClientArgs, Output, block_on};

/// Time limit for the status of an endpoint.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const CHECKED: &str = "Checked: leader and quorum, disks, slow members, round trips, clocks, certificates, quota and \
                       growth,\ncompaction, slow watchers, the upgrade, learners, the number of voters,";

/// Check the cluster for problems, and say what to do
#[derive(Args)]
#[command(before_help = example(&["kvorum doctor", "kvorum doctor -o json --ignore open-access"]))]
#[command(
    after_help = "Exit code 0 without findings, 1 with findings, 5 if no member can check the cluster."
)]
pub struct DoctorArgs {
    /// Codes of findings to leave out, comma-separated
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    ignore: Vec<String>,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: DoctorArgs) -> Result<(), Failure> {
    block_on(execute(args))
}

async fn execute(args: DoctorArgs) -> Result<(), Failure> {
    let Examination {
        has_checkup,
        is_auth_enabled,
        viewers,
        members,
        waiting,
        mut findings,
    } = listed::examine(&args.client).await?;
    if !has_checkup {
        print(&args.client, None, &[], &[], &findings, 0)?;
        return Err(Failure::new(
            Code::Unavailable,
            "no member could check the cluster",
        ));
    }

    let has_no_role =
        is_auth_enabled && args.client.user.is_none() && member_settings::supplies_certificate();
    if has_no_role {
        advice::set_needs_login();
    }

    let viewer = (!viewers.is_empty()).then(|| viewers.join(" and "));
    findings.extend(crate::expiry::finding(&(&args.client.tls).into(), &members));
    let all = findings.len();
    findings.retain(|finding| !args.ignore.contains(&finding.code));
    print(
        &args.client,
        viewer,
        &members,
        &waiting,
        &findings,
        all - findings.len(),
    )?;
    if has_no_role && !findings.is_empty() {
        eprintln!(
            "note: the member's certificate grants no role, so commands that read keys or change the cluster need --user root; \
             without root's password, run `kvorum doctor` on a workstation that has root's certificate"
        );
    }
    match findings.is_empty() {
        true => Ok(()),
        false => Err(Failure::error("")),
    }
}

/// Whether nothing listens at the endpoint.
fn is_refused(answer: &status::Answer) -> bool {
    matches!(&answer.status, Err(error) if error.to_string().to_lowercase().contains("refused"))
}

/// The finding for an endpoint that has not checked its cluster.
fn no_answer(answer: &status::Answer) -> Finding {
    let cause = match &answer.status {
        Ok(status) => status.errors.join("; "),
        Err(error) => error.to_string(),
    };
    let runs = answer
        .status
        .as_ref()
        .err()
        .is_none_or(|error| matches!(error, Error::Rejected { .. }) || status::is_from_member(error));
    let (problem, advice) = match runs {
        true => (
            "runs, but cannot check the cluster",
            "Do what its message says. Otherwise start the members that are down, and read this member's log.",
        ),
        false if is_refused(answer) => (
            "accepts no connections",
            "Start the member, or give its client address in --endpoints. If it stopped by itself, the \
             end of its log says why.",
        ),
        false => (
            "does not answer",
            "Check the address, the network and firewalls, and whether the member's process is paused or its \
             machine is overloaded.",
        ),
    };
    Finding {
        code: "no-answer".to_owned(),
        severity: Severity::Critical.into(),
        member: String::new(),
        problem: format!("{} {problem}.", answer.endpoint),
        cause: user_message(&cause).to_owned(),
        advice: advice.to_owned(),
        command: "kvorum status".to_owned(),
    }
}

fn print(
    args: &ClientArgs,
    viewer: Option<String>,
    members: &[MemberReport],
    waiting: &[String],
    findings: &[Finding],
    ignored: usize,
) -> Result<(), Failure> {
    let findings: &[Finding] = &findings.iter().map(for_caller).collect::<Vec<_>>();
    let mut out = Output::start();
    if args.json() {
        out.json(&json!({
            "healthy": findings.is_empty(),
            "findings": findings.iter().map(finding_json).collect::<Value>(),
            "ignored": ignored,
            "seen_from": viewer,
            "hints": hint(members).as_slice(),
            "members": members.iter().map(member_json).collect::<Value>(),
        }))?;
        return out.end();
    }
    if !members.is_empty() {
        out.line(table(members, waiting).as_bytes())?;
    }
    if let Some(viewer) = viewer {
        writeln!(out, "This is the view of {viewer}.\n")?;
    }
    for finding in findings {
        // A finding may name a key or a client.
        let line = |text: &str| escape::line(text.as_bytes());
        let member = match finding.member.as_str() {
            "" => String::new(),
            name => format!(" on {}", line(name)),
        };
        writeln!(
            out,
            "{} {}{member}",
            severity(finding).to_uppercase(),
            line(&finding.code)
        )?;
        let parts = [
            ("Problem:", &finding.problem),
            ("Cause:", &finding.cause),
            ("Fix:", &finding.advice),
            ("Run:", &finding.command),
        ];
        for (label, text) in parts.into_iter().filter(|(_, text)| !text.is_empty()) {
            writeln!(out, "  {label:<8} {}", line(text))?;
        }
        writeln!(out)?;
    }
    if let Some(hint) = hint(members) {
        writeln!(out, "Hint: {hint}\n")?;
    }
    if !members.is_empty() {
        out.line(summary(members, findings, ignored).as_bytes())?;
    }
    out.end()
}

fn for_caller(finding: &Finding) -> Finding {
    Finding {
        cause: advice::text(&finding.cause),
        advice: advice::text(&finding.advice),
        command: advice::command(&finding.command),
        ..finding.clone()
    }
}

/// Not a finding: the operator may save snapshots instead.
fn hint(members: &[MemberReport]) -> Option<&'static str> {
    let has_none = !members.is_empty() && members.iter().all(|report| report.backup.is_none());
    has_none.then_some("No member reports a continuous backup. Set --backup-to on all members.")
}

fn summary(members: &[MemberReport], findings: &[Finding], ignored: usize) -> String {
    let critical = findings
        .iter()
        .filter(|finding| finding.severity() == Severity::Critical)
        .count();
    let mut text = match findings.len() {
        0 => "No problems found".to_owned(),
        all => format!("Found {}, {critical} critical", count(all as u64, "problem")),
    };
    if ignored > 0 {
        text += &format!("; {ignored} ignored");
    }
    text += ".";
    let unchecked = members.iter().filter(|report| report.reach() != Reach::Answered);
    let unchecked: Vec<String> = unchecked.map(name).collect();
    if !unchecked.is_empty() {
        text += &format!(" Not checked: {}.", unchecked.join(", "));
    }
    if findings.is_empty() {
        let has_backup = members.iter().any(|report| report.backup.is_some());
        let backup = if has_backup { " the backup," } else { "" };
        text += &format!("\n{CHECKED}{backup} and access.");
    }
    text
}

fn severity(finding: &Finding) -> &'static str {
    match finding.severity() {
        Severity::Critical => "critical",
        Severity::Warning | Severity::Unspecified => "warning",
    }
}

fn name(report: &MemberReport) -> String {
    let member = report.member.clone().unwrap_or_default();
    match member.name.is_empty() {
        true => crate::member_text::id(member.id),
        false => escape::line(member.name.as_bytes()),
    }
}

fn state(report: &MemberReport) -> &'static str {
    report.status.as_ref().map_or("unreachable", status::role)
}

fn table(members: &[MemberReport], waiting: &[String]) -> String {
    let unless_zero =
        |amount, text: fn(u64) -> String| if amount == 0 { "-".to_owned() } else { text(amount) };
    let time = |us| unless_zero(us, |us| format!("{:.1}ms", us as f64 / 1000.0));
    let head = [
        "NAME",
        "ROLE",
        "ROUND TRIP",
        "FSYNC P99",
        "SIZE",
        "QUOTA",
        "DISK FREE",
        "VERSION",
    ];
    let mut rows = vec![head.map(String::from).to_vec()];
    for report in members {
        let is_waiting = report.status.is_none() && waiting.contains(&name(report));
        let role = if is_waiting { "waiting" } else { state(report) };
        let mut row = vec![name(report), role.to_owned()];
        if let Some(status) = &report.status {
            row.extend([
                time(report.round_trip_us),
                time(report.fsync_p99_us),
                size(status.db_bytes),
                unless_zero(report.quota_bytes, size),
                unless_zero(report.disk_free_bytes, size),
                status.version.clone(),
            ]);
        }
        rows.push(row);
    }
    aligned(&rows)
}

fn finding_json(finding: &Finding) -> Value {
    json!({
        "code": finding.code,
        "severity": severity(finding),
        "member": finding.member,
        "problem": finding.problem,
        "cause": finding.cause,
        "advice": finding.advice,
        "command": finding.command,
    })
}

fn member_json(report: &MemberReport) -> Value {
    let Some(status) = &report.status else {
        return json!({"name": name(report), "state": state(report)});
    };
    let certificates = (report.certificates.iter())
        .map(|certificate| json!({"name": certificate.name, "expires_ms": certificate.expires_ms}));
    json!({
        "name": name(report),
        "state": state(report),
        "version": status.version,
        "round_trip_us": report.round_trip_us,
        "clock_ahead_ms": report.clock_ahead_ms,
        "fsync_p50_us": report.fsync_p50_us,
        "fsync_p99_us": report.fsync_p99_us,
        "db_bytes": status.db_bytes,
        "quota_bytes": report.quota_bytes,
        "growth_bytes_per_hour": report.growth_bytes_per_hour,
        "disk_free_bytes": report.disk_free_bytes,
        "slow_watchers": report.slow_watchers,
        "certificates": certificates.collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use kvorum_client::proto::v1::BackupStatus;

    use super::*;

    #[test]
    fn the_backup_counts_as_checked_if_there_is_one() {
        let mut report = MemberReport::default();
        report.set_reach(Reach::Answered);
        assert!(summary(&[report.clone()], &[], 0).ends_with("voters, and access."));
        report.backup = Some(BackupStatus::default());
        assert!(summary(&[report], &[], 0).ends_with("voters, the backup, and access."));
    }
}
