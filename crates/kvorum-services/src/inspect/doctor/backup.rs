//! The findings about the continuous backup. A cluster without one has none.

use kvorum_api::activity::BACKUP_AGE_MAX_MS;
use kvorum_api::condition::Condition;
use kvorum_proto::kvorum::v1::finding::Severity::{Critical, Warning};
use kvorum_proto::kvorum::v1::{BackupStatus, Finding, MemberReport};

use super::conditions::has;
use super::{HOUR_MS, finding, name, span};

/// As in `deploy/alerts.yaml`.
const UNVERIFIED_MAX_MS: u64 = 8 * 24 * HOUR_MS;

/// The view of the member that knows the newest moment.
fn freshest(reports: &[MemberReport]) -> Option<(&MemberReport, &BackupStatus)> {
    let backups = reports
        .iter()
        .filter_map(|report| Some((report, report.backup.as_ref()?)));
    backups.min_by_key(|(_, backup)| (backup.revision == 0, backup.age_ms))
}

/// The arguments of `kvorum backup` that name this backup.
pub(super) fn arguments(backup: &BackupStatus) -> String {
    let key = if backup.is_encrypted {
        " --backup-key-file FILE"
    } else {
        ""
    };
    format!("{}{key}", kvorum_model::shell::word(&backup.location))
}

fn command(start: &str, backup: &BackupStatus) -> String {
    format!("{start} {}", arguments(backup))
}

/// Two paths may lead to one directory, but then both have the same writer.
pub(super) fn apart(reports: &[MemberReport]) -> Option<Finding> {
    let mut writers = reports.iter().filter_map(|report| {
        report
            .backup
            .as_ref()
            .filter(|backup| backup.writer == name(report) && backup.error.is_empty())
    });
    let first = writers.next()?;
    let other = writers.find(|other| other.location != first.location)?;
    let texts: [&str; 4] = [
        &format!(
            "{} and {} each write a backup of their own.",
            first.writer, other.writer
        ),
        &format!(
            "Their locations differ: {} and {}.",
            first.location, other.location
        ),
        "Give all members the same --backup-to.",
        "kvorum status -o json",
    ];
    finding("backup-apart", Warning, texts)
}

/// A member without the setting neither takes over the backup nor reads it in a recovery.
pub(super) fn unset(report: &MemberReport, reports: &[MemberReport]) -> Option<Finding> {
    let (other, backup) = freshest(reports).filter(|_| report.backup.is_none())?;
    let texts: [&str; 4] = [
        &format!(
            "{} has no backup location, so it cannot continue the backup or recover from it.",
            name(report)
        ),
        &format!(
            "Its --backup-to is missing or empty, while {} backs up to {}.",
            name(other),
            backup.location
        ),
        "Give all members the same --backup-to, and restart this member.",
        "kvorum status -o json",
    ];
    finding("backup-unset", Warning, texts)
}

pub(super) fn stale(reports: &[MemberReport]) -> Option<Finding> {
    let (_, backup) = freshest(reports).filter(|(report, backup)| {
        backup.age_ms > BACKUP_AGE_MAX_MS && !has(report, Condition::BackupDamaged)
    })?;
    let problem = match backup.revision {
        0 => "The backup has no known restore point.".to_owned(),
        revision => format!(
            "The backup is {} old, and ends at revision {revision}.",
            span(backup.age_ms)
        ),
    };
    let (cause, advice) = match backup.error.is_empty() {
        true => (
            "A full backup is being stored, the location is slow, or there is no leader.",
            "Read the members' logs.",
        ),
        false => (
            "The members cannot use its location.",
            "Repair the location. The backup then resumes by itself. If you change the settings or their credentials, restart one \
             member at a time.",
        ),
    };
    finding(
        "backup-stale",
        Critical,
        [&problem, cause, advice, &command("kvorum backup list", backup)],
    )
}

pub(super) fn unverified(reports: &[MemberReport]) -> Option<Finding> {
    let (_, backup) = freshest(reports).filter(|(_, backup)| backup.revision > 0)?;
    // The members learn of a verification one after the other.
    let views = reports.iter().flat_map(|report| &report.backup);
    let ages = views
        .filter(|view| view.location == backup.location)
        .map(|view| view.verified_age_ms);
    let problem = match ages.filter(|age_ms| *age_ms > 0).min() {
        None => "The backup has never been verified.".to_owned(),
        Some(..=UNVERIFIED_MAX_MS) => return None,
        Some(age_ms) => format!("The backup was last verified {} ago.", span(age_ms)),
    };
    let cause = "Only a restore shows that its objects and its key are usable. The members notice a verification within 20 s.";
    let advice = "Verify it at least once a week, on a machine with space for the store.";
    finding(
        "backup-unverified",
        Warning,
        [&problem, cause, advice, &command("kvorum backup verify", backup)],
    )
}

pub(super) fn failing(report: &MemberReport) -> Option<Finding> {
    let backup = report
        .backup
        .as_ref()
        .filter(|backup| !backup.error.is_empty() && !has(report, Condition::BackupDamaged))?;
    let texts: [&str; 4] = [
        &format!("{} cannot back up to {}.", name(report), backup.location),
        &format!("It reports: {}.", backup.error),
        "Check the location, the credentials and the key on this member. Restart it if you have changed them.",
        &command("kvorum backup list", backup),
    ];
    finding("backup-failing", Warning, texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_counts_as_soon_as_one_member_knows_it() {
        let report = |location: &str, age_ms, verified_age_ms| MemberReport {
            backup: Some(BackupStatus {
                location: location.to_owned(),
                revision: 7,
                age_ms,
                verified_age_ms,
                ..BackupStatus::default()
            }),
            ..MemberReport::default()
        };
        assert!(unverified(&[report("a", 0, 0), report("a", 900, 1)]).is_none());
        assert!(unverified(&[report("a", 0, 0), report("b", 900, 1)]).is_some());
    }
}
