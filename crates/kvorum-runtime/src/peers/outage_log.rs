//! Log messages about unreachable peers and about a missing leader.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvorum_api::clock;
use kvorum_api::names::member_label;
use kvorum_datadir::placement::rescue_command;
use kvorum_model::shell::word;
use kvorum_options::{Key, Spelling};
use kvorum_replica::peers::{Failure, Hello, Leaderless, Responder, Verdict};
use tonic::{Code, Status};

use crate::peers::refusals::{explain, parse_refusal};
use crate::peers::{PeerNet, Shared};

/// How often the member checks whether it has a leader.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a leader, in µs, after which a warning suggests starting a new cluster from this member's data.
const GIVE_UP_AFTER: u64 = 30_000_000;

/// Logs the state of each peer while there is no leader. Also looks up new addresses of unreachable peers. Runs until
/// `shared` is dropped.
///
/// `rescue` is the suggested command for starting a new cluster from this member's data.
async fn watch_leader(shared: Weak<Shared>, rescue: String) {
    let mut leaderless = Leaderless::default();
    loop {
        clock::next_tick(LOOK_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        if shared.replica.lost_files().is_some() {
            // The advice below is to stop the member, which could destroy the only copy.
            return;
        }
        search(&shared);
        let has_leader = shared.replica.leader() != 0;
        if let Some(time) = leaderless.look(clock::now(), has_leader) {
            let (seconds, peers) = (time / 1_000_000, shared.describe_peers());
            tracing::warn!("no leader for {seconds} s: {peers}");
            if shared.links().has_conflict() {
                // This member's log conflicts with a peer's, and the other members may or may not have a leader. So the
                // operator must choose whether to discard or keep the writes that only this member has.
                let name = word(&shared.replica.identity().name);
                let join = shared.calls.spelling.flag(Key::Join);
                tracing::error!(
                    "a member was restored from an old backup, and the logs of the members differ. If the other \
                     members have a leader (`kvorum status`), they continue without the writes that only this \
                     member has. To discard these writes, run `kvorum member replace {name}`, then start this member \
                     with another, empty data directory and {join}. To keep them, stop this member and start a new \
                     cluster from its data: {rescue}"
                );
            } else if shared.replica.status().configuration.is_empty() {
                let (own, name) = (
                    shared.links().own().addresses.join(","),
                    word(&shared.replica.identity().name),
                );
                let spelling = &shared.calls.spelling;
                let (advertise, hint) = (spelling.flag(Key::AdvertisePeer), spelling.address_hint());
                tracing::warn!(
                    "waiting for the cluster's log; the other members connect to this one at {own}. If that \
                     address is wrong, restart with {advertise} {hint}. If `kvorum member list` shows \
                     another address, run `kvorum member update {name} --peer {own}`"
                );
            } else if time >= GIVE_UP_AFTER && !shared.links().is_refused() {
                tracing::warn!(
                    "if the unreachable members are lost, run `kvorum recover`, which also considers the backup; or stop this \
                     member, and start a new cluster from its data alone: {rescue}"
                );
            }
        }
    }
}

/// Asks reachable peers for the current addresses of unreachable peers. `Links::search` decides when to ask.
fn search(shared: &Arc<Shared>) {
    let status = shared.replica.status();
    let mut links = shared.links();
    links.expect_members(clock::now(), &status.configuration);
    for (peer, address) in links.search(clock::now()) {
        let (net, question) = (
            PeerNet {
                shared: shared.clone(),
            },
            links.question(peer),
        );
        shared.runtime.spawn(async move {
            if let Ok(answer) = net.shared.calls.ask(&address, question).await {
                net.meet(&answer);
            }
        });
    }
}

impl PeerNet {
    /// Starts the task that logs when this member has no leader, and why.
    pub(crate) fn watch_leader(&self, data_dir: &Path) {
        let watch = watch_leader(Arc::downgrade(&self.shared), rescue_command(data_dir));
        self.shared.runtime.spawn(watch);
    }

    /// Disconnects from a peer whose committed entries conflict with this member's. Replication between the two is no
    /// longer possible.
    pub(crate) fn mark_diverged(&self, peer: u64, why: &str) {
        let shared = &self.shared;
        shared.links().mark_diverged(peer);
        tracing::error!(
            peer = shared.label(peer),
            "the peer and this member have committed different writes: {why}; the two ignore each other from now on"
        );
    }

    /// A readable list of all peers with their addresses and last errors.
    pub(crate) fn describe_peers(&self) -> String {
        self.shared.describe_peers()
    }
}

impl Shared {
    /// A peer's name and ID.
    pub(crate) fn label(&self, peer: u64) -> String {
        let initial_members = &self.replica.identity().founders;
        member_label(&self.replica.status(), initial_members, peer)
    }

    /// Records that a connection attempt to `peer` at `address` received the handshake reply `answer`.
    ///
    /// # Errors
    /// `FailedPrecondition` if `answer` does not come from `peer`.
    pub(crate) fn note_opened(&self, peer: u64, address: &str, answer: &Hello) -> Result<(), Status> {
        let opened = self.links().opened(peer, address, answer);
        let was_reported = opened.map_err(Status::failed_precondition)?;
        if self.calls.spelling == Spelling::Etcd {
            // Start scripts wait for etcd's message, as proof that the cluster accepts this member.
            tracing::info!(
                "local-member-id" = format!("{:x}", self.replica.identity().member_id),
                "remote-peer-id" = format!("{peer:x}"),
                "established TCP streaming connection with remote peer"
            );
        }
        if was_reported {
            tracing::info!(peer = self.label(peer), "reconnected to the peer");
        }
        Ok(())
    }

    /// Records a failed attempt to connect to `peer` at `address`.
    pub(crate) fn note_failure(&self, peer: u64, address: &str, status: &Status) {
        self.yield_if_duplicate(peer, status);
        let why = explain(status, self.replica.identity().member_id, &self.calls.spelling);
        let failure = Failure {
            address: address.to_owned(),
            why: why.clone(),
            is_refusal: status.code() != Code::Unavailable,
        };
        let is_to_be_told = {
            let mut links = self.links();
            let response = parse_refusal(status, address, links.own().member);
            if matches!(response, Some((Responder::Member(id), Verdict::OtherCluster(1..))) if id == peer) {
                // The peer's own calls are noted under its bare name, and it must be reported only once.
                let name = self
                    .replica
                    .status()
                    .cluster
                    .members
                    .get(&peer)
                    .map(|member| member.name.clone());
                self.note_namesake(name.unwrap_or_else(|| self.label(peer)));
            }
            links.failed(clock::now(), peer, failure, response)
        };
        if is_to_be_told {
            let peer = self.label(peer);
            match status.code() {
                Code::Unavailable => tracing::warn!(peer, address, "peer does not answer: {why}"),
                _ => tracing::warn!(peer, address, "peer refuses: {why}"),
            }
        }
    }

    /// A readable list of all peers with their addresses and last errors.
    fn describe_peers(&self) -> String {
        self.links().describe(|peer| self.label(peer))
    }
}
