//! Metrics of the messages between members.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use kvorum_api::metrics::Metrics;
use kvorum_raft::MessageBody;
use kvorum_replica::{PeerBody, PeerMessage};

/// Updates the metrics for a peer message: counts appends and vote requests, and records the time of a heartbeat.
pub(crate) fn note_message(metrics: &Metrics, message: &PeerMessage) {
    let PeerBody::Raft(message) = &message.body else {
        return;
    };
    match &message.body {
        MessageBody::Append { .. } => metrics.append_entries.add_one(),
        MessageBody::Vote { .. } | MessageBody::PreVote { .. } => metrics.request_votes.add_one(),
        MessageBody::Heartbeat { .. } => {
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(0, |time| time.as_secs());
            metrics.last_heartbeat.store(now, Ordering::Relaxed);
        }
        _ => {}
    }
}
