//! Gathers the evidence for the [`Provenance`] of a forced cluster, and commits the verdict that it is a copy.
//!
//! After a real recovery, each moment before the old members yield may cost writes. So they ask their peers once, and wait longer
//! only while they have no quorum, and so take no writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::clock;
use kvorum_model::Command;
use kvorum_replica::history::{Provenance, Witness};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{exchange, has_quorum};
use crate::peers::Shared;
use crate::peers::dial::ROUND_TRIP_TIMEOUT;
use crate::peers::questions::ask_all;

/// A cluster in which the original runs gets so many election timeouts to show a quorum. A copy may call during an election.
const ELECTION_TIMEOUTS: u32 = 10;
/// Members that have just started need time to connect, however short their election timeout is.
const QUORUM_PATIENCE_MIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// How this member treats a forced cluster.
#[derive(PartialEq, Eq)]
pub(super) enum Examined {
    /// It never stops this member.
    Copy,
    /// It may replace this member's cluster.
    Recovery,
}

impl Shared {
    /// Finds out whether the cluster of `forced` is a copy of this one, and records it if so.
    pub(super) async fn examine(self: &Arc<Self>, forced: &Witness) -> Examined {
        let election_timeout = Duration::from_millis(self.replica.status().cluster.election_timeout_ms);
        let deadline = Instant::now() + QUORUM_PATIENCE_MIN.max(election_timeout * ELECTION_TIMEOUTS);

        while Instant::now() < deadline {
            let peers = self.running_peers().await;
            // Each attempt that fails has waited for the replica.
            let Ok(own) = self.witness().await else {
                continue;
            };
            match Provenance::of(&forced.history.membership, &own, &peers) {
                Provenance::Recovery => return Examined::Recovery,
                Provenance::KnownCopy => return Examined::Copy,
                Provenance::NewCopy { verdict } if has_quorum(&self.replica.status()) => {
                    self.record_copy(&forced.name, verdict).await;
                    return Examined::Copy;
                }
                Provenance::NewCopy { .. } => sleep(PAUSE).await,
            }
        }
        Examined::Recovery
    }

    /// The peers that answer now, and have this member's history.
    async fn running_peers(self: &Arc<Self>) -> Vec<Witness> {
        let addresses = self.links().peers(clock::now());
        let questions = ask_all(addresses.into_values().flatten(), |address| {
            let shared = self.clone();
            async move {
                let channel = shared.calls.channel(&address).await.ok()?;
                timeout(ROUND_TRIP_TIMEOUT, shared.peer_behind(channel))
                    .await
                    .ok()?
            }
        });
        questions.all().await.into_iter().flatten().collect()
    }

    /// The process behind `channel`, if it has this member's history.
    async fn peer_behind(&self, channel: Channel) -> Option<Witness> {
        let own = self.witness().await.ok()?;
        let peer = exchange(channel, own.clone()).await.ok()?;
        let difference = self.meet_witness(peer.clone()).await.ok()?;
        (own.history.is_comparable(&peer.history) && difference.is_none()).then_some(peer)
    }

    /// A failure is only logged, because the next contact with the copy leads here again.
    async fn record_copy(&self, peer: &str, verdict: Command) {
        let deadline = self.replica.deadline(None);
        match self.replica.write(verdict, None, None, deadline).await {
            Ok(_) => tracing::error!(
                peer,
                "split brain: the peer's cluster was forced from a copy of a member that still runs in this cluster; both \
                 clusters go on; run `kvorum doctor`"
            ),
            Err(error) => tracing::warn!(
                peer,
                ?error,
                "cannot record yet that the peer's cluster is a copy of this one"
            ),
        }
    }
}
