//! Whether the recovered cluster may continue in the location of the backup.
//!
//! A copy in another network has the names, the addresses and perhaps the disks of its original. The location is all they share.

use std::collections::BTreeMap;

use kvorum_model::shell::word;

use crate::recover::evidence::{BackupWriter, Evidence, OwnBackup};
use crate::recover::plan::Plan;
use crate::recover::survey::{Survey, list};

/// Beside a leader, the writer may be this cluster itself, so a watch would prove nothing.
pub(in crate::recover) fn must_watch(survey: &Survey, backup: &OwnBackup) -> bool {
    !survey.has_leader() && backup.related(survey).is_some()
}

/// Whether the cluster works, and its backup has entries that none of its members has applied. That shows another history only
/// if the survey was taken after the backup was read.
pub(in crate::recover) fn is_ahead(survey: &Survey, backup: &OwnBackup) -> bool {
    let stored = backup.found().and_then(|found| found.history.as_ref());
    let stored = stored.filter(|stored| survey.has_leader() && survey.clusters().contains(&stored.cluster));
    stored.is_some_and(|stored| {
        let mut members = survey.replicas().map(|replica| replica.dataset.known_history());
        members.all(|member| stored.is_within(&member) == Some(false))
    })
}

pub(super) fn check_abandoned(evidence: &Evidence<'_>) -> Result<(), String> {
    let location = &evidence.options.backup.to;
    match evidence.writer {
        BackupWriter::Alive => Err(format!(
            "a running cluster still writes to {location}, so its members are not lost; if these machines are a copy or a \
             rehearsal, restart their members with an empty backup-to of their own, and run `kvorum recover --from {}`; \
             otherwise, stop that cluster first",
            word(location)
        )),
        BackupWriter::Absent | BackupWriter::Unknown(_) => Ok(()),
    }
}

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) {
    let &Evidence {
        options,
        request,
        survey,
        backup,
        ..
    } = evidence;
    let location = &options.backup.to;
    let related = backup.related(survey);
    if let Some(found) = related {
        plan.recovery.replaces.extend(found.clusters());
        plan.keeps_backup = true;
    }
    let notice = related.and_then(|found| found.takeover.as_ref());
    for notice in notice.into_iter().chain(&evidence.source.takeover) {
        plan.doubt(notice);
    }
    if !location.is_empty() && related.is_none() && !request.lost.is_empty() {
        plan.doubt("without the backup, nothing shows whether the lost members still run");
    }
    // A rehearsal has read its original's backup, and must not take it if its members get the original's settings later.
    let has_no_backup = match backup {
        OwnBackup::Empty => true,
        OwnBackup::NotConfigured => survey.reports.iter().all(|report| report.backup_to.is_empty()),
        OwnBackup::Unreadable | OwnBackup::Found(_) => false,
    };
    plan.recovery.origin.leaves_backup = has_no_backup && evidence.source.point.is_some();

    if survey.has_leader() {
        if let Some(why) = dispute(survey, backup) {
            leave(why, plan);
        }
        return;
    }
    let unknown = match (&evidence.writer, backup) {
        (BackupWriter::Unknown(why), _) => Some(why.as_str()),
        (_, OwnBackup::Unreadable) => Some("it cannot be read"),
        _ => None,
    };
    if let Some(why) = unknown {
        plan.doubt(&format!(
            "cannot tell whether a cluster still writes to {location}, which the recovered cluster takes over: {why}"
        ));
        // The first full backup would fail for the same reason, so the command does not wait for it.
        plan.keeps_backup = false;
    }
    doubt_other_locations(evidence, plan);
}

/// The operator must not lose the backup by a plan that has not said so, and a disputed location must not be taken.
pub(in crate::recover) fn check_still_undisputed(
    latest: &Survey,
    backup: &OwnBackup,
    plan: &Plan,
) -> Result<(), String> {
    match dispute(latest, backup) {
        Some(why) if latest.has_leader() && !plan.recovery.origin.leaves_backup => Err(format!(
            "nothing was changed, because the location in backup-to now {why}; run the command again for a new plan"
        )),
        _ => Ok(()),
    }
}

/// Why a cluster with a leader may not be the one that writes to its location.
fn dispute(survey: &Survey, backup: &OwnBackup) -> Option<&'static str> {
    let found = backup.found();
    if found.is_some_and(|found| found.takeover.is_some()) {
        return Some("has a takeover notice");
    }

    // A member that has just joined a recovered cluster refuses the location for a moment, so the leader's report counts.
    let mut running = survey.reports.iter().filter_map(|report| report.data.running());
    let is_reported = running.any(|member| member.has_foreign_backup && (member.leads || found.is_none()));
    // The members of a copy may not have looked at the location yet.
    let is_evident =
        found.is_some_and(|found| !survey.may_own_backup_of(found.owner)) || is_ahead(survey, backup);
    (is_reported || is_evident)
        .then_some("holds the backup of another cluster, or of another history of this one")
}

fn leave(why: &str, plan: &mut Plan) {
    plan.recovery.origin.leaves_backup = true;
    plan.keeps_backup = false;
    plan.warn(&format!(
        "the location in backup-to {why}, so it is left as it is; the recovered cluster has no backup until its members get a \
         new, empty backup-to"
    ));
}

/// Only the location in the host's settings is read, because another may need the keys or the mounts of its members.
fn doubt_other_locations(evidence: &Evidence<'_>, plan: &mut Plan) {
    let own = evidence.options.backup.to.trim_end_matches('/');
    let mut members_by_location: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for report in &evidence.survey.reports {
        let location = report.backup_to.trim_end_matches('/');
        if !location.is_empty() && location != own {
            let members = members_by_location.entry(location).or_default();
            members.push(&report.standing.name);
        }
    }
    for (location, members) in members_by_location {
        // A rehearsal needs --force for its addresses, and one member that was forgotten would take production's location.
        plan.recovery.origin.leaves_backup |=
            matches!(evidence.backup, OwnBackup::Empty | OwnBackup::NotConfigured);
        plan.doubt(&format!(
            "the backup of {} in {location} is not in this member's settings, and may have newer writes or a running cluster; run \
             `kvorum recover` on one of those machines, or give all members the same backup-to",
            list(members)
        ));
    }
}
