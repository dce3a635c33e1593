//! The soft quota of each cluster.

use kvorum_client::Client;
use kvorum_client::proto::v1::QuotaStatus;
use kvorum_model::units::{format_size, rounded_size};
use serde_json::{Value, json};

use super::{Answer, sites};

/// The limits of each cluster that has a soft quota, with the position of the member that was asked. That needs a leader.
pub(super) async fn ask(answers: &[Answer], clients: &[Client]) -> Vec<(usize, QuotaStatus)> {
    let mut found = Vec::new();
    for cluster in sites::clusters(answers) {
        let connected = cluster.into_iter().filter_map(|position| {
            let status = answers[position].status.as_ref().ok()?;
            (status.majority_contact && status.leader_id != 0).then_some((status.applied_index, position))
        });
        if let Some((_, position)) = connected.max()
            && let Ok(settings) = clients[position].settings().await
            && let Some(quotas) = settings.quotas.filter(|quotas| quotas.soft_quota_bytes > 0)
        {
            found.push((position, quotas));
        }
    }
    found
}

pub(super) fn describe(quotas: &QuotaStatus) -> String {
    format!(
        "soft quota: {}, {} % used ({})",
        format_size(quotas.soft_quota_bytes),
        quotas.used_bytes.saturating_mul(100) / quotas.soft_quota_bytes,
        rounded_size(quotas.used_bytes)
    )
}

pub(super) fn to_json(quotas: &QuotaStatus) -> Value {
    json!({"bytes": quotas.soft_quota_bytes, "used_bytes": quotas.used_bytes})
}
