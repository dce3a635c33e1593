//! The findings about quotas, and what they say about the prefix that fills the store.

use kvorum_api::condition::Condition;
use kvorum_api::space::Limits;
use kvorum_api::space::advice::{cure, fullness, holding, next_command};
use kvorum_model::units::rounded_size;
use kvorum_proto::kvorum::v1::finding::Severity::{Critical, Warning};
use kvorum_proto::kvorum::v1::{Finding, MemberReport, StatusResponse};

use super::conditions::has;
use super::{finding, name, soon, span};

const HIDDEN_PREFIX: &str = "Only the role root may see which prefix fills the store: run doctor with --user root, or with root's certificate.";

fn limits(report: &MemberReport) -> Limits {
    Limits {
        quota_bytes: report.quota_bytes,
        soft_quota_bytes: report.quotas.unwrap_or_default().soft_quota_bytes,
    }
}

/// The size that the member compares with its limits. With a soft quota, it lacks the records of deletions.
fn used_bytes(report: &MemberReport, status: &StatusResponse) -> u64 {
    let soft = report.quotas.filter(|quotas| quotas.soft_quota_bytes > 0);
    soft.map_or(status.db_bytes_in_use, |quotas| quotas.used_bytes)
}

pub(super) fn quota(report: &MemberReport, status: &StatusResponse) -> Option<Finding> {
    let used = used_bytes(report, status);
    let limits = limits(report);
    let lowest = limits.lowest()?;
    let left_ms = soon(report, lowest.saturating_sub(used));
    if !limits.is_low_at(used) && left_ms.is_none() {
        return None;
    }

    let is_full = limits.is_nearly_full_at(used);
    let is_soft = lowest != limits.quota_bytes;
    let cause = match left_ms {
        _ if is_full => "The member refuses writes that do not fit.".to_owned(),
        Some(ms) if used < lowest => format!(
            "It grows by {} an hour, and reaches the {} in {}.",
            rounded_size(report.growth_bytes_per_hour as u64),
            if is_soft { "soft quota" } else { "quota" },
            span(ms)
        ),
        _ if is_soft => {
            "From the soft quota on, the member refuses the prefix that fills the store.".to_owned()
        }
        _ => "At the quota, the member refuses writes.".to_owned(),
    };
    let texts = [
        &format!("The store of {} takes {}.", name(report), fullness(used, limits)),
        &cause,
        "Delete what is not needed, then run `kvorum compact REVISION` and `kvorum defrag`; or raise the quota.",
        "kvorum du",
    ];
    finding("quota", if is_full { Critical } else { Warning }, texts)
}

/// A lower option is the usual state after the quota was raised. A higher one shows that an operator expects more room.
pub(super) fn ignored_quota(report: &MemberReport) -> Option<Finding> {
    let quotas = report.quotas?;
    let own = quotas.member_quota_bytes;
    let (problem, cause, advice) = match quotas.cluster_quota_bytes {
        Some(cluster) if (1..own).contains(&cluster) => (
            format!(
                "{} was started with a quota of {}, which has no effect.",
                name(report),
                rounded_size(own)
            ),
            format!("The cluster's setting of {} counts.", rounded_size(cluster)),
            "Run `kvorum settings unset quota`, so that the flags of the members count; or give both the same size.",
        ),
        _ if (1..=quotas.soft_quota_bytes).contains(&report.quota_bytes) => (
            format!(
                "The soft quota of {} has no effect on {}.",
                rounded_size(quotas.soft_quota_bytes),
                name(report)
            ),
            format!(
                "The quota of {} is reached first.",
                rounded_size(report.quota_bytes)
            ),
            "Raise the quota, or lower the soft quota to four fifths of it.",
        ),
        _ => return None,
    };
    finding(
        "quota-ignored",
        Warning,
        [&problem, &cause, advice, "kvorum settings"],
    )
}

/// Adds the prefixes that fill the store to a finding about space, with the cure that fits the first.
pub(super) fn explain(
    found: &mut Finding,
    report: &MemberReport,
    status: &StatusResponse,
    are_keys_hidden: bool,
) {
    let is_alarm = found.problem == Condition::NoSpaceAlarm.row().problem;
    let is_quota = found.code == Condition::Quota.row().code;
    // Other programs may have filled the disk.
    let is_disk =
        found.code == Condition::LowDisk.row().code && status.db_bytes_in_use > report.disk_free_bytes;

    if let Some(first) = report.main_prefixes.first().filter(|_| is_quota || is_disk) {
        for prefix in &report.main_prefixes {
            found.cause = format!("{} {}.", found.cause, holding(prefix));
        }
        let cure = format!("To shrink the store, {}.", cure(first, status.revision));
        found.advice = if is_disk {
            format!("{} {cure}", found.advice)
        } else {
            cure
        };
        found.command = next_command(first);
    } else if are_keys_hidden && (is_quota || is_disk) {
        found.cause = format!("{} {HIDDEN_PREFIX}", found.cause);
    }

    if is_alarm {
        found.advice = way_back(report, status);
    } else if is_quota && found.severity() == Critical && !has(report, Condition::NoSpaceAlarm) {
        found.advice = format!("{} {}", way_back(report, status), found.advice);
    }
}

/// All members have the same keys, so they reach a quota together. The first finding of each severity names the others.
pub(super) fn once_for_all_members(findings: Vec<Finding>) -> Vec<Finding> {
    let is_quota = |found: &Finding| found.code == Condition::Quota.row().code && !found.member.is_empty();
    let mut kept: Vec<(Finding, Vec<String>)> = Vec::new();
    for found in findings {
        let is_same =
            |first: &Finding| is_quota(first) && is_quota(&found) && first.severity == found.severity;
        match kept.iter().position(|(first, _)| is_same(first)) {
            Some(at) => kept[at].1.push(found.member),
            None => kept.push((found, Vec::new())),
        }
    }
    let with_others = |(mut found, others): (Finding, Vec<String>)| {
        if !others.is_empty() {
            found.cause = format!("{} The same holds for {}.", found.cause, others.join(", "));
        }
        found
    };
    kept.into_iter().map(with_others).collect()
}

/// The commands after which a full cluster takes writes again, except for those of the prefix that filled it.
fn way_back(report: &MemberReport, status: &StatusResponse) -> String {
    let used = used_bytes(report, status);
    let limits = limits(report);
    // A soft quota just above the present size soon stops the main prefix, and leaves all steps to the others.
    let soft_mib = (used >> 20) + 1;
    let mut commands = Vec::new();
    let is_low = Limits {
        soft_quota_bytes: 0,
        ..limits
    }
    .is_low_at(used);
    if is_low {
        let quota_mib = (used.max(limits.quota_bytes) / 2 * 3)
            .div_ceil(1 << 20)
            .max(soft_mib + 1);
        commands.push(format!("`kvorum settings set quota {quota_mib}MiB`"));
        commands.push(format!("`kvorum settings set soft-quota {soft_mib}MiB`"));
    }
    if has(report, Condition::NoSpaceAlarm) {
        commands.push("`kvorum alarm disarm`".to_owned());
    }
    let check = if is_low {
        "check that the disks have room, and "
    } else {
        ""
    };
    format!(
        "To take writes again at once, {check}run {}.",
        commands.join(", then ")
    )
}
