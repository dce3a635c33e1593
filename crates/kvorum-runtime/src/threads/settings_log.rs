//! Logs at the start which settings of the cluster count, because a member's own options may differ.

use std::time::Duration;

use kvorum_api::member::MemberApi;
use kvorum_api::replica::handle::ReplicaHandle;

const READY_POLL: Duration = Duration::from_millis(100);

/// Waits until this member has the cluster's current state.
pub(super) async fn wait_for_current_state(handle: &ReplicaHandle) {
    while !handle.is_ready() || handle.read_barrier(handle.deadline(None)).await.is_err() {
        tokio::time::sleep(READY_POLL).await;
    }
}

/// Logs once, when this member has the cluster's current state.
pub async fn run(api: MemberApi) {
    // A raise logs its own outcome.
    let is_raised = super::history::is_raised(&api.options);
    let handle = &api.handle;
    wait_for_current_state(handle).await;
    let settings = handle.state().cluster().settings;
    let (history, key_bytes_max) = (span(settings.history_ms), settings.key_bytes_max);
    let ignored = api.ignored_settings(&settings);
    if api.options.etcd.compaction.is_some() {
        tracing::info!(
            key_bytes_max,
            "using the settings of the cluster, and etcd's flags for compaction"
        );
    } else {
        tracing::info!(%history, key_bytes_max, "using the settings of the cluster");
    }
    if let Some(own) = ignored.history_ms.filter(|_| !is_raised).map(span) {
        tracing::warn!(
            "ignored this member's history of {own}: the cluster's value, {history}, counts; run `kvorum settings set history \
             {own}`, or remove the member's setting"
        );
    }
    if let Some(own) = ignored.key_bytes_max {
        let advice = match own > key_bytes_max {
            true => format!("run `kvorum settings set key-bytes-max {own}B`, or remove the member's setting"),
            false => "it cannot be lowered, so remove the member's setting".to_owned(),
        };
        tracing::warn!(
            "ignored this member's key-bytes-max of {own}B: the cluster's value, {key_bytes_max}B, counts; {advice}"
        );
    }
}

/// In the largest unit that divides it, so that commands accept the text.
pub fn span(ms: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    match units.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)) {
        _ if ms == 0 => "0".to_owned(),
        Some((unit, unit_ms)) => format!("{}{unit}", ms / unit_ms),
        None => format!("{ms}ms"),
    }
}
