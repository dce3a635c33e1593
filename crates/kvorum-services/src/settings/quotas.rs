//! Changes the cluster's quota and soft quota. Both are one setting, so two operators cannot leave the soft quota above the quota.

use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::space::{Limits, setting};
use kvorum_model::units::rounded_size;
use kvorum_model::{Command, Quotas, Setting};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::QuotaChange;
use tonic::Status;

/// A smaller limit is a size whose unit was forgotten.
const LIMIT_BYTES_MIN: u64 = 1 << 20;
/// etcd's status has the quota as a signed number.
const LIMIT_BYTES_MAX: u64 = i64::MAX as u64;

/// The quotas after a change, or `None` if it changes nothing.
pub(super) fn changed(api: &MemberApi, change: QuotaChange) -> Result<Option<Quotas>, Status> {
    for bytes in [change.quota_bytes(), change.soft_quota_bytes()] {
        if bytes != 0 && !(LIMIT_BYTES_MIN..=LIMIT_BYTES_MAX).contains(&bytes) {
            return Err(Status::invalid_argument(format!(
                "kvorum: cannot set a quota of {bytes} bytes: it must be at least 1MiB and less than 8EiB, or 0 for no limit"
            )));
        }
    }
    let current = api.handle.state().cluster().quotas.unwrap_or_default();
    let wanted = setting::changed(current, change);
    if wanted == current {
        return Ok(None);
    }

    let member = api.conditions().quota_status();
    let limits = Limits::new(wanted, member.member_quota_bytes);
    if (1..limits.soft_quota_bytes).contains(&limits.quota_bytes) {
        return Err(Status::failed_precondition(format!(
            "kvorum: the soft quota of {} would exceed the quota of {}; keep it at about four fifths of the quota",
            rounded_size(limits.soft_quota_bytes),
            rounded_size(limits.quota_bytes)
        )));
    }
    if setting::refuses_at_once(member, change) && !change.accepts_refusals {
        return Err(Status::failed_precondition(format!(
            "kvorum: cannot set that limit without a confirmation: the store takes {}, so writes would be refused at once; \
             check `kvorum du`, and try again",
            rounded_size(member.used_bytes)
        )));
    }
    Ok(Some(Quotas {
        changes: current.changes + 1,
        ..wanted
    }))
}

pub(super) async fn write(api: &MemberApi, context: &Context, quotas: Quotas) -> Result<(), Status> {
    let command = Command::ClusterSetting(Setting::Quotas(quotas));
    api.write(context, command).await?;
    // A member with a full disk leaves the write to the leader, and may not have applied it.
    api.barrier(context).await?;
    if api.handle.state().cluster().quotas.unwrap_or_default() != quotas {
        return Err(Outcome::NotApplied.mark(Status::aborted(
            "kvorum: another request has changed the quotas at the same time; check `kvorum settings`, and try again",
        )));
    }
    tracing::info!(
        quota_bytes = quotas.quota_bytes,
        soft_quota_bytes = quotas.soft_quota_bytes,
        "changed the quotas of the cluster"
    );
    Ok(())
}
