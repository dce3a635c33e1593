//! What a change of the quotas does. The command asks its question by the same rules by which a member checks the request.

use kvorum_model::Quotas;
use kvorum_proto::kvorum::v1::{QuotaChange, QuotaStatus};

use super::Limits;

/// The cluster's settings in a member's status.
pub fn quotas_in(status: QuotaStatus) -> Quotas {
    Quotas {
        changes: 0,
        quota_bytes: status.cluster_quota_bytes,
        soft_quota_bytes: status.soft_quota_bytes,
    }
}

/// The settings after a change.
pub fn changed(current: Quotas, change: QuotaChange) -> Quotas {
    Quotas {
        quota_bytes: change
            .quota_bytes
            .or(current.quota_bytes.filter(|_| !change.unsets_quota)),
        soft_quota_bytes: change.soft_quota_bytes.unwrap_or(current.soft_quota_bytes),
        ..current
    }
}

/// Whether a change brings a new or lower limit that the store has reached already.
pub fn refuses_at_once(status: QuotaStatus, change: QuotaChange) -> bool {
    let before = Limits::new(quotas_in(status), status.member_quota_bytes);
    let after = Limits::new(changed(quotas_in(status), change), status.member_quota_bytes);
    let refuses = |old: u64, new: u64| (1..=status.used_bytes).contains(&new) && (old == 0 || new < old);
    refuses(before.quota_bytes, after.quota_bytes) || refuses(before.soft_quota_bytes, after.soft_quota_bytes)
}
