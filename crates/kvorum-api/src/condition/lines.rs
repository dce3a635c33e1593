//! The lines of text that a status has about conditions, for people. Programs read the conditions themselves.

use super::{Condition, Occasion, Present};

const BACKUP_BROKEN: &str = "the backup is broken";

/// How the line of a condition begins. Without an opening, the detail is the whole line.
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

/// Whether a condition has a line among the `errors` of a status. The others show in other fields and calls.
pub(super) fn is_error(condition: Condition, occasion: Occasion) -> bool {
    match condition {
        Condition::NoLeader | Condition::SiteFenced | Condition::BackupDamaged | Condition::BackupRefused => {
            false
        }
        Condition::BackupAhead => false,
        Condition::StandbyUnavailable | Condition::StandbyNotPromotable | Condition::DuplicateSite => false,
        Condition::SpaceLow | Condition::PrefixRefused | Condition::TokenExpiry => false,
        Condition::LowDisk | Condition::NearLimit | Condition::ClientLeak => occasion == Occasion::Checkup,
        _ => true,
    }
}

/// The `error` in the status of a backup that is damaged or refused.
pub fn backup_error(broken: &Present) -> String {
    match broken.condition {
        Condition::BackupDamaged => format!("{BACKUP_BROKEN}: {}", broken.detail),
        _ => format!("{}; until then {BACKUP_BROKEN}", broken.detail),
    }
}
