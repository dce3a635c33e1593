//! A member's questions to the others in its roster.

use std::time::Duration;

use kvorum_mvcc::TermMark;
use kvorum_node::discovery::Standing;
use kvorum_node::history::History;
use kvorum_options::formation::Roster;
use kvorum_proto::current::{SurveyRequest, SurveyResponse};
use kvorum_proto::kvorum::v1::history_witness::Mark;
use kvorum_proto::kvorum::v1::peer_discovery_client::PeerDiscoveryClient;
use kvorum_proto::kvorum::v1::peer_history_client::PeerHistoryClient;
use kvorum_proto::kvorum::v1::{self as wire, AdmitRequest};
use kvorum_raft::{Configuration, LogId};
use tokio::task::JoinSet;
use tonic::{Request, Response, Status};

use crate::directory::identity::Identity;
use crate::peers::dial::{Calls, explained, timed_out, unary};
use crate::peers::discovery::ADMISSION_TIMEOUT;
use crate::peers::discovery::message::{decode, number};

/// How long to wait for the answer of one member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Survey<'a> {
    pub(crate) roster: &'a Roster,
    token: String,
    calls: Calls,
    /// For each ordinal that is asked: why it did not answer last time.
    failures: Vec<String>,
}

impl Survey<'_> {
    pub(crate) fn new<'a>(token: &str, roster: &'a Roster, calls: Calls) -> Survey<'a> {
        // Name servers remember that a name does not exist, so asking for unwanted ones would delay growth.
        let asked = match roster.is_listed {
            true => roster.members.len(),
            false => roster.size.max(roster.own + 1),
        };
        Survey {
            roster,
            token: token.to_owned(),
            calls,
            failures: vec![String::new(); asked],
        }
    }

    /// Asks all others at once. The result has the standings by ordinal, with `own` in its place.
    pub(crate) async fn ask(&mut self, request: SurveyRequest, own: Standing) -> Vec<Option<Standing>> {
        self.include(own.wanted.len());
        let mut questions = JoinSet::new();
        for ordinal in (0..self.failures.len()).filter(|ordinal| *ordinal != self.roster.own) {
            let (calls, peer) = (self.calls.clone(), self.roster.members[ordinal].clone());
            questions.spawn(async move {
                let answer = ask(&calls, &peer.name, &peer.address.to_string(), request).await;
                (ordinal, answer)
            });
        }
        let mut answers = vec![None; self.failures.len()];
        answers[self.roster.own] = Some(own);
        for (ordinal, answer) in questions.join_all().await {
            match answer {
                Ok(standing) => {
                    self.include(standing.wanted.len());
                    answers[ordinal] = Some(standing);
                }
                Err(status) => status.message().clone_into(&mut self.failures[ordinal]),
            }
        }
        answers
    }

    /// The cluster may have grown beyond the size in this member's settings.
    fn include(&mut self, size: usize) {
        let asked = size.clamp(self.failures.len(), self.roster.members.len());
        self.failures.resize(asked, String::new());
    }

    pub(crate) fn failure(&self, ordinal: usize) -> &str {
        &self.failures[ordinal]
    }

    /// The terms and marks that the leader has applied; none if it does not tell. The question has an empty history, which differs from
    /// no other.
    pub(crate) async fn history(&self, leader: usize, uuid: u128) -> History {
        let mut configuration = Vec::new();
        Configuration::default().encode(&mut configuration);
        let question = wire::HistoryWitness {
            cluster_uuid: uuid.to_be_bytes().to_vec().into(),
            configuration: configuration.into(),
            ..wire::HistoryWitness::default()
        };
        let answer = within(ANSWER_TIMEOUT, async {
            let channel = self
                .calls
                .channel(&self.roster.members[leader].address.to_string())
                .await?;
            PeerHistoryClient::new(channel).compare(question).await
        });
        let answer = answer.await.map(Response::into_inner).unwrap_or_default();
        History {
            applied: LogId {
                term: answer.applied_term,
                index: answer.applied_index,
            },
            terms: answer.terms.into_iter().collect(),
            marks: answer
                .marks
                .into_iter()
                .map(|Mark { index, term, hash }| TermMark { index, term, hash })
                .collect(),
            ..History::default()
        }
    }

    /// Asks the leader to admit this member with a new data directory. Returns the identity for that directory.
    pub(crate) async fn admission(
        &self,
        leader: usize,
        uuid: u128,
        incarnation: u128,
    ) -> Result<Identity, Status> {
        let own = &self.roster.members[self.roster.own];
        let request = AdmitRequest {
            cluster_uuid: uuid.to_be_bytes().to_vec().into(),
            cluster_token: self.token.clone(),
            name: own.name.clone(),
            peer_address: own.address.to_string(),
            incarnation: incarnation.to_be_bytes().to_vec().into(),
        };
        let answer = within(ADMISSION_TIMEOUT + ANSWER_TIMEOUT, async {
            let address = self.roster.members[leader].address.to_string();
            PeerDiscoveryClient::new(self.calls.channel(&address).await?)
                .admit(request)
                .await
        });
        let answer = answer.await?.into_inner();
        Ok(Identity {
            member: answer.member_id,
            name: own.name.clone(),
            token: self.token.clone(),
            token_hash: number(&answer.token_hash),
            cluster_uuid: uuid,
            incarnation,
            initial_members: Vec::new(),
            started: false,
        })
    }
}

async fn within<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(timeout, call).await;
    answer.map_or_else(
        |_| Err(Status::unavailable("timed out")),
        |answer| answer.map_err(explained),
    )
}

/// Asks the member `name` for its standing.
pub(crate) async fn ask(
    calls: &Calls,
    name: &str,
    address: &str,
    request: SurveyRequest,
) -> Result<Standing, Status> {
    let question = async {
        let channel = calls.channel(address).await?;
        unary(channel, "/kvorum.v1.PeerDiscovery/Survey", Request::new(request)).await
    };
    let response = tokio::time::timeout(ANSWER_TIMEOUT, question).await;
    let response: Response<SurveyResponse> = response
        .map_err(|_| timed_out(address, "timed out"))?
        .map_err(explained)?;
    let (metadata, answer, _) = response.into_parts();
    // A stale name may lead to another member, whose answer must not count twice.
    match answer.name == name {
        true => Ok(decode(answer, &metadata)),
        false => Err(Status::unavailable(format!(
            "{} answers at {address}",
            answer.name
        ))),
    }
}
