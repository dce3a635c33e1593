//! Decides whether this member must stop because its peers reject it ([`kvorum_replica::peers::Links`]).
//!
//! A peer rejects this member by refusing its handshake (Hello) or by sending a Raft removal notice. One peer may be
//! wrong, so this member asks all peers to confirm a removal that its own log does not show.

use std::time::Duration;

use kvorum_api::clock;
use kvorum_options::Key;
use kvorum_replica::peers::{Conclusion, Inquiry, Responder, Verdict};
use kvorum_replica::{Input, PeerMessage};

use crate::ending::End;
use crate::peers::questions::ask_all;
use crate::peers::refusals::parse_refusal;
use crate::peers::{PeerNet, Shared};

impl PeerNet {
    /// Handles a peer's notice that this member was removed. The notice would stop the Raft core, so it is delivered
    /// only after the local log or a majority of the voters confirms the removal.
    pub(crate) fn on_removal_notice(&self, message: PeerMessage) {
        let status = self.shared.replica.status();
        let inquiry = self
            .shared
            .links()
            .on_removal_notice(message.from, &status.configuration);
        if inquiry == Inquiry::Confirmed {
            (self.shared.inbox)(Input::Peer(message));
        } else if let Inquiry::Ask(_) = inquiry {
            self.shared.runtime.spawn(self.clone().inquire(message));
        }
    }

    /// Asks all peers whether this member was removed. Repeats this until a majority of the voters agrees on the
    /// answer.
    async fn inquire(self, message: PeerMessage) {
        while !self.shared.is_closed() {
            self.collect_verdicts().await;
            let status = self.shared.replica.status();
            let inquiry = self.shared.links().inquired(&status.configuration);
            match inquiry {
                Inquiry::Ask(pause) => tokio::time::sleep(Duration::from_micros(pause)).await,
                Inquiry::Confirmed => return (self.shared.inbox)(Input::Peer(message)),
                Inquiry::Refuted | Inquiry::UnderWay => {
                    return tracing::warn!(
                        peer = self.shared.label(message.from),
                        "the peer says that this member was removed, but a majority of the voters accepts \
                         this member: check the peer's data directory"
                    );
                }
            }
        }
    }

    /// Sends a Hello to all peers over separate connections, and records the responses.
    async fn collect_verdicts(&self) {
        let peers = self.shared.links().peers(clock::now());
        let questions = ask_all(peers, |(id, addresses)| {
            let shared = self.shared.clone();
            async move {
                for address in addresses {
                    let hello = shared.links().hello(id);
                    let answer = shared.calls.ask(&address, hello).await;
                    let mut links = shared.links();
                    match answer {
                        Ok(hello) if hello.member == id => {
                            let response = (Responder::Member(id), Verdict::Accepted);
                            return links.hear(id, &address, Some(response));
                        }
                        Ok(_) => {}
                        Err(refusal) => {
                            let response = parse_refusal(&refusal, &address, links.own().member);
                            links.hear(id, &address, response);
                        }
                    }
                }
            }
        });
        questions.all().await;
    }
}

impl Shared {
    /// Stops this member if it was removed or belongs to another cluster. The evidence must come from its own log or
    /// from a majority of the voters.
    pub(crate) fn end_if_concluded(&self) {
        let status = self.replica.status();
        let links = self.links();
        let flag = |key| self.calls.spelling.flag(key);
        let end = match links.conclusion(clock::now(), &status.configuration) {
            None => return,
            Some(Conclusion::Removed) => End::Removed,
            Some(Conclusion::OtherCluster(0)) => End::Stranger(format!(
                "it belongs to another cluster: most members of {initial_cluster} have a different token or \
                 different initial members; check {}, {initial_cluster} and {}",
                flag(Key::ClusterToken),
                flag(Key::DataDir),
                initial_cluster = flag(Key::InitialCluster)
            )),
            Some(Conclusion::OtherCluster(theirs)) => {
                let own = links.own().cluster_uuid;
                End::Stranger(format!(
                    "the data belongs to cluster {own:032x}, but most members of {initial_cluster} belong to cluster \
                     {theirs:032x}; check {} and the addresses in {initial_cluster}",
                    flag(Key::DataDir),
                    initial_cluster = flag(Key::InitialCluster)
                ))
            }
        };
        drop(links);
        (self.on_end)(end);
    }
}
