//! The state of a standby as text and as JSON, for `status` and `promote`.

use std::time::Duration;

use kvorum_client::proto::v1::{FollowPhase, FollowResponse};
use kvorum_model::units::format_duration;
use serde_json::{Value, json};

/// The state in a few sentences.
pub(crate) fn describe(state: &FollowResponse) -> String {
    let age = |ms: u64| match ms / 1000 {
        0 => "0s".to_owned(),
        seconds => format_duration(Duration::from_secs(seconds)),
    };
    let proof = match state.proof_revision {
        0 => "HashKV is still to be compared.".to_owned(),
        revision => format!(
            "HashKV was equal at revision {revision}, {} ago.",
            age(state.proof_age_ms)
        ),
    };
    let source = format!("etcd's cluster {:x}", state.source_cluster_id);
    let lag = format!(
        "The lag was {} ms at revision {}, {} ago.",
        state.lag_ms,
        state.source_revision,
        age(state.contact_age_ms)
    );
    match state.phase() {
        FollowPhase::Promoted => format!(
            "Promoted at revision {}, with the same HashKV as {source}.\nThis cluster takes writes. Move the clients, and stop \
             etcd: it still serves old data.",
            state.proof_revision
        ),
        FollowPhase::Stopped => format!(
            "Stopped copying {source} at revision {}: {}.\nBegin a new standby with another data directory. Keep this one: it may \
             have writes that etcd has lost.",
            state.revision, state.why
        ),
        FollowPhase::Promoting => format!("Being promoted; {source} may refuse writes. {lag}"),
        _ if !state.trouble.is_empty() => format!(
            "Cannot copy {source} at the moment: {}.\n{lag} {proof}",
            state.trouble
        ),
        _ if state.source_revision == 0 => {
            format!("Standby of {source}. It compares the hashes for the first time.")
        }
        _ => format!("Standby of {source}. {lag} {proof}"),
    }
}

pub(crate) fn to_json(state: &FollowResponse) -> Value {
    let phase = state.phase().as_str_name().trim_start_matches("FOLLOW_PHASE_");
    json!({
        "phase": phase.to_lowercase(),
        "source_cluster_id": format!("{:x}", state.source_cluster_id),
        "revision": state.revision,
        "source_revision": state.source_revision,
        "contact_age_ms": state.contact_age_ms,
        "lag_ms": state.lag_ms,
        "trouble": state.trouble,
        "proof_revision": state.proof_revision,
        "proof_hash": state.proof_hash,
        "proof_age_ms": state.proof_age_ms,
        "why": state.why,
    })
}
