//! Tells a leader which of its peers have a full disk.
//!
//! Followers store whatever the leader sends. If a majority used up its reserve, no deletion could be committed any more. Raft's
//! messages only say that a peer is hindered, which a damaged store or a snapshot causes, too. So the leader asks for the reason.
//! The replica also reads it from the peers' reports of their disks, but those do not show the whole reserve.

use std::time::Duration;

use kvorum_api::condition::Condition;
use kvorum_api::member::peers::PeerCalls;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_proto::kvorum::v1::{CheckupRequest, PeerReportRequest};
use kvorum_replica::Health;
use tokio::sync::watch::Receiver;

use crate::inbox::{Notice, NoticeSender};
use crate::peers::PeerNet;
use crate::peers::requests::PeerRequests;

const INTERVAL: Duration = Duration::from_millis(200);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the replica ends. Sleeps while a majority is unhindered.
pub(crate) async fn watch(
    net: PeerNet,
    mut health: Receiver<Health>,
    replica: ReplicaHandle,
    notices: NoticeSender,
) {
    let requests = PeerRequests::new(net.clone());
    let mut known = Vec::new();
    loop {
        let now = health.borrow().clone();
        let detail = now.is_majority_full.then(|| {
            // The replica can know it from the reports of the peers, before any of them has answered.
            let peers = if known.is_empty() {
                &now.needed_hindered
            } else {
                &known
            };
            let names: Vec<String> = peers.iter().map(|peer| net.shared.label(*peer)).collect();
            format!("writes are refused until there is space on {}", names.join(", "))
        });
        replica.noted().set(Condition::MajorityFull, detail);
        let mut full = Vec::new();
        for peer in now.needed_hindered {
            if is_full(&requests, peer).await.unwrap_or(known.contains(&peer)) {
                full.push(peer);
            }
        }
        if full != known {
            notices(Notice::FullPeers(full.clone()));
            known = full;
        }
        tokio::time::sleep(INTERVAL).await;
        let is_settled = known.is_empty() && !now.is_majority_full;
        let is_hindered = |health: &Health| !health.needed_hindered.is_empty();
        if is_settled && health.wait_for(is_hindered).await.is_err() {
            return;
        }
    }
}

/// `None` without an answer.
async fn is_full(requests: &PeerRequests, peer: u64) -> Option<bool> {
    let question = PeerReportRequest {
        checkup: Some(CheckupRequest::default()),
        ..PeerReportRequest::default()
    };
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, requests.report(peer, question)).await;
    let status = answer.ok()?.ok()?.report?.status?;
    Some(Condition::DiskFull.reported_in(&status).is_some())
}
