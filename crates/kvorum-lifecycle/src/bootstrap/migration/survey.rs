//! The questions of a member to the other members of its etcd cluster.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_mvcc::floor;
use kvorum_proto::kvorum::v1::IntroduceResponse;
use kvorum_replica::migration::{Choice, Evidence, Span};
use kvorum_runtime::peers::dial::Calls;
use prost::Message;
use tokio::runtime::Handle;

use super::advice;
use super::message::{self, Report};
use crate::bootstrap::peer_port::{Found, PeerPort};

/// The answers to one round of questions.
#[derive(Default)]
pub(super) struct Round {
    pub(super) peers: Vec<Evidence>,
    pub(super) meets_etcd: bool,
    /// The address of a member that has finished the migration, and has a leader.
    pub(super) serving: Option<String>,
    /// For each address without a member of this cluster: what is there.
    pub(super) absent: Vec<String>,
    /// The size of the records in the largest database.
    pub(super) data_bytes: u64,
    names: BTreeMap<u64, String>,
}

impl Round {
    pub(super) fn name(&self, id: u64) -> String {
        self.names
            .get(&id)
            .cloned()
            .unwrap_or_else(|| format!("{id:016x}"))
    }
}

pub(super) struct Survey {
    pub(super) service: PeerPort,
    pub(super) calls: Calls,
    pub(super) runtime: Handle,
    pub(super) cluster_id: u64,
    /// The highest index that this member knows to be committed.
    pub(super) committed: u64,
    pub(super) own_addresses: Vec<String>,
    /// Those in etcd's list, and those of callers: a member that is behind does not know all others.
    pub(super) addresses: BTreeSet<String>,
    /// The revisions in the databases of all members that this one or its callers have met.
    pub(super) spans: BTreeSet<Span>,
    pub(super) names: BTreeMap<u64, String>,
}

impl Survey {
    /// Tells the others this from now on.
    pub(super) fn publish(&mut self, own: &Evidence, data_bytes: u64) {
        self.spans.extend(own.keys.span());
        let mut report = Report::of(own, &self.spans);
        report.cluster_id = self.cluster_id;
        report.addresses = self.own_addresses.clone();
        report.data_bytes = data_bytes;
        // First, because a standing without a report is that of a binary below the floor.
        self.service.announce_report(report.encode_to_vec().into());
        let adoption = message::encode(self.cluster_id, &own.standing);
        self.service.identify(self.cluster_id, own.id(), Some(adoption));
    }

    /// Asks all members. Blocks.
    ///
    /// # Errors
    /// The cluster runs as kvorum already, and this member must not join it.
    pub(super) fn ask(&mut self, own: &Evidence) -> Result<Round, String> {
        let callers = self.service.take_reports().into_iter().flat_map(Report::decode);
        for caller in callers.filter(|caller| caller.cluster_id == self.cluster_id) {
            self.spans.extend(caller.spans());
            self.addresses.extend(caller.addresses);
        }
        let addresses = Vec::from_iter(self.addresses.iter().cloned());
        let mut round = Round::default();
        for (address, found) in self.service.survey(&self.calls, &self.runtime, &addresses) {
            match found {
                Found::Kvorum(answer) => {
                    let Some(adoption) = answer
                        .adoption
                        .filter(|adoption| adoption.cluster_id == self.cluster_id)
                    else {
                        round
                            .absent
                            .push(format!("{address} runs kvorum with other data"));
                        continue;
                    };
                    // Only a member that has finished the migration has no report.
                    if answer.adoption_report.is_empty() && !adoption.is_founder {
                        round.absent.push(floor::refusal(&address));
                        continue;
                    }
                    let mut peer = Evidence::new(message::decode(&adoption), &own.committed);
                    self.check_welcome(own, &peer, &answer)?;
                    if adoption.is_founder && answer.has_leader {
                        round.serving = Some(address.clone());
                    }
                    // A member that replays its log may not know yet that this one has run in its cluster.
                    let is_undecided = own.standing.choice == Choice::None;
                    if own.is_unswapped && is_undecided && adoption.is_founder && !answer.has_leader {
                        round
                            .absent
                            .push(format!("{address} runs as kvorum, without a leader"));
                        continue;
                    }
                    if !answer.adoption_report.is_empty()
                        && let Ok(report) = Report::decode(answer.adoption_report)
                    {
                        report.complete(&mut peer);
                        round.data_bytes = round.data_bytes.max(report.data_bytes);
                    }
                    if round
                        .peers
                        .iter()
                        .chain([own])
                        .all(|known| known.id() != peer.id())
                    {
                        self.spans.extend(peer.keys.span());
                        self.names.insert(peer.id(), answer.name);
                        round.peers.push(peer);
                    }
                }
                Found::Etcd => {
                    round.meets_etcd = true;
                    round.absent.push(format!("{address} runs etcd"));
                }
                Found::Nothing(why) if why.contains(&address) => round.absent.push(why),
                Found::Nothing(why) => round.absent.push(format!("{address}: {why}")),
            }
        }
        round.names = self.names.clone();
        Ok(round)
    }

    fn check_welcome(
        &self,
        own: &Evidence,
        peer: &Evidence,
        answer: &IntroduceResponse,
    ) -> Result<(), String> {
        let why = match peer.standing.choice {
            _ if answer.caller_has_run && own.is_unswapped => {
                return Err(format!(
                    "`kvorum unswap` has run here, but not on {}; {}",
                    answer.name,
                    advice::AFTER_PARTIAL_UNSWAP
                ));
            }
            _ if answer.caller_has_run => {
                "this member has run in it before, so this directory is an old copy"
            }
            _ if answer.caller_is_unknown => "this member does not belong to it",
            Choice::Founder(founder)
                if founder.index < self.committed && own.standing.choice != Choice::Supports(founder) =>
            {
                "this directory has committed writes that it lacks"
            }
            _ => return Ok(()),
        };
        Err(format!(
            "it holds data of etcd, but the cluster runs as kvorum on {}, and {why}; etcd's files are unchanged; add this \
             member again with another, empty directory; without a quorum, stop all members and run `kvorum restore` with the \
             directory of that member; or run `kvorum unswap` on each, which drops the writes since the migration",
            answer.name
        ))
    }
}
