//! The questions of a member without `--discover` to its peers. They change nothing in a running peer.

use std::time::{Duration, Instant};

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::identity::Identity;
use kvorum_model::MemberRecord;
use kvorum_options::MemberOptions;
use kvorum_proto::REASON;
use kvorum_proto::kvorum::v1::SurveyRequest;
use kvorum_replica::discovery::{DiskState, PeerReport};
use kvorum_replica::history::History;
use kvorum_replica::peers::{Hello, Verdict};
use kvorum_replica::start::{self, Answer, Caller, Invitation, Peer};
use kvorum_runtime::ending::Restart;
use kvorum_runtime::member::stored::is_before_first_election;
use kvorum_runtime::peers::dial::Calls;
use kvorum_runtime::peers::handshake::own_hello;
use kvorum_runtime::peers::questions::{Questions, ask_all};
use kvorum_runtime::peers::refusals::{Ground, denial, parse_refusal};
use tonic::Status;

use crate::bootstrap::discovery::{history_at, standing_of};
use crate::bootstrap::join_failures::JoinFailures;
use crate::bootstrap::peer_port::introduce;

/// How long silent peers may delay the start of a member with data.
const BRIEF: Duration = Duration::from_secs(1);
/// The pause between the questions of an initial member that runs, and has seen no election yet.
const RUNNING_PAUSE: Duration = Duration::from_secs(1);

/// Whom a member asks, and as whom.
#[derive(Clone)]
pub(in crate::bootstrap) struct Inquiry {
    calls: Calls,
    peers: Vec<Caller>,
    /// `None` for a member that only wants to join.
    as_member: Option<Hello>,
    as_joiner: Hello,
    /// Whether to pass an operator's `--force` on to the waiting peers.
    pub(super) is_forced: bool,
}

impl Inquiry {
    pub(super) fn new(
        options: &MemberOptions,
        calls: &Calls,
        identity: Option<&Identity>,
        caller: Option<&Caller>,
    ) -> Inquiry {
        let listed = options.initial_members();
        let others = listed.iter().filter(|member| member.name != options.name);
        let peers = others.map(|member| Caller {
            name: member.name.clone(),
            addresses: options.initial_member_addresses(member),
        });
        let addresses = options.peer_addresses().iter().map(ToString::to_string).collect();
        let mut as_joiner = Hello::of_joiner(&options.name, addresses);
        if let Some(planned) = identity.filter(|identity| identity.cluster_uuid == 0) {
            // The ID depends on the cluster token, so the cluster can tell an initial member with a wrong one.
            as_joiner
                .others
                .insert(planned.member, as_joiner.addresses.clone());
        }
        Inquiry {
            calls: calls.clone(),
            peers: peers.chain(caller.cloned()).collect(),
            as_member: identity.map(|identity| own_hello(identity, 0, &MemberRecord::default())),
            as_joiner,
            is_forced: false,
        }
    }

    /// The answers of all peers, ordered by name.
    pub(super) async fn ask_all(&self) -> Vec<Peer> {
        let mut peers = self.questions(Duration::MAX).all().await;
        peers.sort_by(|one, other| one.name.cmp(&other.name));
        peers
    }

    /// The answers until a peer accepts this member. A peer counts as silent unless it begins to answer within [`BRIEF`].
    pub(super) async fn ask_briefly(&self) -> Vec<Peer> {
        let accepts = |peer: &Peer| matches!(peer.answer, Answer::Accepts(_));
        self.questions(BRIEF).until(accepts).await
    }

    /// The history that the peer `name` has applied; an empty one if it does not tell.
    pub(super) async fn history(&self, name: &str, uuid: u128) -> History {
        let peer = self.peers.iter().find(|peer| peer.name == name);
        match peer.and_then(|peer| peer.addresses.first()) {
            Some(address) => history_at(&self.calls, address, uuid).await,
            None => History::default(),
        }
    }

    /// Sends a running initial member back to waiting if a peer objects before the first election. That peer was down at the start.
    pub(in crate::bootstrap) async fn keep_asking(self, replica: ReplicaHandle, restart: Restart) {
        let is_unused = || is_before_first_election(&replica.status());
        loop {
            tokio::time::sleep(RUNNING_PAUSE).await;
            if !is_unused() {
                return;
            }
            if let Some(peer) = start::objector(&self.ask_all().await).filter(|_| is_unused()) {
                return restart.request(&format!(
                    "this member is empty, and {} shows that a cluster exists",
                    peer.name
                ));
            }
        }
    }

    fn questions(&self, patience: Duration) -> Questions<Peer> {
        ask_all(&self.peers, |peer| self.clone().ask(peer.clone(), patience))
    }

    /// `patience` limits only the first answer. On a long link, an invitation takes several more round trips.
    async fn ask(self, Caller { name, addresses }: Caller, patience: Duration) -> Peer {
        let began = Instant::now();
        let mut peer = Peer {
            name,
            ..Peer::default()
        };
        let mut failures = JoinFailures::default();
        for address in &addresses {
            if let Some(hello) = &self.as_member {
                let left = patience.saturating_sub(began.elapsed());
                let answer = tokio::time::timeout(left, self.answer(&peer.name, address, hello)).await;
                (peer.answer, peer.feature_level) = answer.unwrap_or((Answer::Silent, 0));
            }
            let is_refused = peer.knows_member() || peer.answer == Answer::OtherCluster;
            if is_refused || matches!(peer.answer, Answer::Accepts(_)) {
                let introduction = introduce(&self.calls, address, &self.as_joiner.name).await;
                peer.has_leader = introduction.is_ok_and(|introduction| introduction.has_leader);
            }
            if is_refused || self.as_member.is_none() {
                match self.invitation(address).await {
                    Ok(invitation) => peer.invitation = Some(invitation),
                    Err(status) => {
                        peer.denial = peer.denial.or(denial(&status));
                        failures.note(address, &status);
                    }
                }
            }
            if peer.answer != Answer::Silent || peer.invitation.is_some() {
                break;
            }
        }
        peer.refusal = failures.to_string();
        peer
    }

    /// A running peer answers the handshake, and a starting one the survey. Also returns [`Peer::feature_level`].
    async fn answer(&self, name: &str, address: &str, hello: &Hello) -> (Answer, u32) {
        let request = SurveyRequest {
            member_id: 0,
            is_forced: self.is_forced,
        };
        let (greeted, surveyed) = tokio::join!(
            self.calls.ask(address, hello.clone()),
            standing_of(&self.calls, name, address, request)
        );
        let refusal = match greeted {
            Ok(answer) => return (Answer::Accepts(answer.cluster_uuid), answer.feature_level),
            Err(refusal) => refusal,
        };
        let answer = match (
            Ground::against(hello.member, &refusal),
            parse_refusal(&refusal, address, hello.member),
        ) {
            (Ground::Removed(_), _) => Answer::Removed,
            (Ground::LostData(_) | Ground::OtherHistory, _) => Answer::Knows,
            (_, Some((_, Verdict::OtherCluster(_)))) => Answer::OtherCluster,
            _ => surveyed.as_ref().map_or(Answer::Silent, of_starting_peer),
        };
        (answer, 0)
    }

    async fn invitation(&self, address: &str) -> Result<Invitation, Status> {
        match self.calls.ask(address, self.as_joiner.clone()).await {
            Ok(hello) => {
                let mut expected_at = hello.others.get(&hello.to).into_iter().flatten();
                Ok(Invitation {
                    member: hello.to,
                    token_hash: hello.token_hash,
                    cluster_uuid: hello.cluster_uuid,
                    feature_level: hello.feature_level,
                    is_for_own_address: expected_at.any(|at| self.as_joiner.addresses.contains(at)),
                })
            }
            Err(status)
                if !status.metadata().contains_key(REASON) && self.calls.is_etcd_at(address).await =>
            {
                Err(Status::unavailable(format!(
                    "{address} runs etcd, and kvorum cannot be a member of an etcd cluster; remove this member with \
                 `etcdctl member remove`, stop all members, and start them as kvorum on their data directories"
                )))
            }
            Err(status) => Err(status),
        }
    }
}

fn of_starting_peer(standing: &PeerReport) -> Answer {
    match standing.holding {
        DiskState::Nothing | DiskState::Memory if standing.has_set_aside => Answer::SetAside,
        DiskState::Nothing | DiskState::Memory => Answer::Empty,
        _ => Answer::HasData,
    }
}
