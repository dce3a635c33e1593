//! Versions before 0.5.0 report conditions only as lines of text, and recognize them by their words. These words must never change.

use kvorum_proto::kvorum::v1::{BackupStatus, StatusResponse};

use super::{Condition, Occasion, Present};

const BACKUP_BROKEN: &str = "the backup is broken";

/// How the line of a condition begins. A new condition needs no opening: older versions take its line for a `slow-member`.
pub(super) fn opening(condition: Condition) -> &'static str {
    match condition {
        Condition::Damaged => "out of service: ",
        Condition::CutOff => "cut off from the majority: ",
        Condition::OtherHistory => "another history is on ",
        Condition::DiskFull => "the disk is full: ",
        Condition::MajorityFull => "no majority has disk space: ",
        Condition::Quota | Condition::QuotaBeforeAlarm => "the quota is reached: ",
        Condition::NoSpaceAlarm | Condition::CorruptAlarm => "an alarm is active: ",
        Condition::CatchingUp => "not ready: ",
        Condition::Shedding => "far behind: ",
        Condition::AuditFailing => "the audit log fails: ",
        Condition::StandbyStopped | Condition::SiteStopped => "the standby has stopped: ",
        Condition::SetAside => "data was set aside in ",
        Condition::LowDisk => "a disk is nearly full: ",
        _ => "",
    }
}

/// Whether a condition has a line among the `errors` of a status. Older versions learn of the others from other fields and calls.
pub(super) fn is_error(condition: Condition, occasion: Occasion) -> bool {
    match condition {
        Condition::NoLeader | Condition::SiteFenced | Condition::BackupDamaged | Condition::BackupRefused => {
            false
        }
        Condition::BackupAhead => false,
        Condition::StandbyUnavailable | Condition::StandbyNotPromotable | Condition::DuplicateSite => false,
        Condition::SpaceLow | Condition::PrefixRefused => false,
        Condition::LowDisk | Condition::NearLimit | Condition::ClientLeak => occasion == Occasion::Checkup,
        _ => true,
    }
}

pub(super) fn of_status(status: &StatusResponse) -> Vec<Present> {
    status.errors.iter().map(|line| of_line(line)).collect()
}

fn of_line(line: &str) -> Present {
    const SEPARATORS: [char; 2] = [':', ' '];
    if line.starts_with("the digest at index ") {
        return Condition::DigestDiffers.with(line);
    }

    let opened = Condition::all().find_map(|condition| {
        let words = opening(condition).trim_end_matches(SEPARATORS);
        let rest = line.strip_prefix(words).filter(|_| !words.is_empty())?;
        Some((condition, rest.trim_start_matches(SEPARATORS)))
    });
    match opened {
        Some((Condition::NoSpaceAlarm, detail)) if detail.starts_with("CORRUPT") => {
            Condition::CorruptAlarm.with(detail)
        }
        Some((condition, detail)) => condition.with(detail),
        None => Condition::Other.with(line),
    }
}

/// The `error` in the status of a backup that is damaged or refused.
pub fn backup_error(broken: &Present) -> String {
    match broken.condition {
        Condition::BackupDamaged => format!("{BACKUP_BROKEN}: {}", broken.detail),
        _ => format!("{}; until then {BACKUP_BROKEN}", broken.detail),
    }
}

pub(super) fn of_backup(backup: &BackupStatus) -> Option<Present> {
    let condition = match backup.error.find(BACKUP_BROKEN)? {
        0 => Condition::BackupDamaged,
        _ => Condition::BackupRefused,
    };
    Some(condition.with(&backup.error))
}
