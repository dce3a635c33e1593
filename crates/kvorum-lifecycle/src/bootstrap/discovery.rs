//! What only a member with `--discover` needs: its roster, and its questions to the others in it.

pub(super) mod advice;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::clock;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_datadir::StartError;
use kvorum_datadir::notes::REPLACES;
use kvorum_options::MemberOptions;
use kvorum_options::formation::Roster;
use kvorum_options::pace::Pace;
use kvorum_proto::kvorum::v1::{AdmitRequest, AdmitResponse, SurveyRequest, SurveyResponse};
use kvorum_replica::ReplicaStatus;
use kvorum_replica::discovery::{PeerReport, Step, Wanted, next};
use kvorum_replica::history::{History, Witness};
use kvorum_replica::start::Invitation;
use kvorum_runtime::peers::dial::{Calls, unary};
use kvorum_runtime::peers::discovery::ADMISSION_TIMEOUT;
use kvorum_runtime::peers::discovery::message::{decode, number};
use kvorum_runtime::peers::history::exchange;
use kvorum_runtime::peers::questions::ask_all;
use tonic::{Request, Response, Status};

use super::peer_port::{ANSWER_TIMEOUT, ask_once};
use super::waiting::volume;

/// The pause between two surveys of a running member without a leader.
const RUNNING_PAUSE: Duration = Duration::from_secs(2);

/// Checks the options, and completes them for a member with `discover`. `None` for other members.
pub(crate) fn configure(options: &mut MemberOptions) -> Result<Option<Roster>, StartError> {
    let Some(roster) = options.roster().map_err(StartError::other)? else {
        return Ok(None);
    };
    if options.etcd.identity.is_some() {
        return Err(StartError::other(
            "discover does not work with etcd's flags; set it after the migration",
        ));
    }
    if roster.size % 2 == 0 {
        tracing::warn!(
            "cluster-size is {}: an even number of members survives no more failures than one member less",
            roster.size
        );
    }
    options.network.advertise_peer = Some(roster.members[roster.own].address.clone());
    Ok(Some(roster))
}

/// A member that finds its cluster by itself.
#[derive(Clone)]
pub(super) struct Discovery {
    pub(super) roster: Roster,
    token: String,
    pace: Pace,
    calls: Calls,
    /// For each ordinal that is asked: why it did not answer last time.
    failures: Vec<String>,
}

impl Discovery {
    pub(super) fn new(options: &MemberOptions, roster: Roster, calls: Calls) -> Discovery {
        // Name servers remember that a name does not exist, so asking for unwanted ones would delay growth.
        let asked = match roster.is_listed {
            true => roster.members.len(),
            false => roster.size.max(roster.own + 1),
        };
        Discovery {
            roster,
            token: options.cluster_token.clone(),
            pace: options.pace(),
            calls,
            failures: vec![String::new(); asked],
        }
    }

    fn address(&self, ordinal: usize) -> String {
        self.roster.members[ordinal].address.to_string()
    }

    /// The peer addresses of all other members of the roster.
    pub(super) fn others(&self) -> Vec<String> {
        let others = (0..self.roster.members.len()).filter(|ordinal| *ordinal != self.roster.own);
        others.map(|ordinal| self.address(ordinal)).collect()
    }

    pub(super) fn wanted(&self, data_dir: &Path) -> Wanted {
        let names = self.roster.members.iter().map(|member| member.name.clone());
        Wanted::new(names.collect(), self.roster.size).replacing(REPLACES.read(data_dir).unwrap_or(0))
    }

    /// Asks all others at once. The result has the standings by ordinal, with `own` in its place.
    pub(super) async fn survey(
        &mut self,
        request: SurveyRequest,
        own: PeerReport,
    ) -> Vec<Option<PeerReport>> {
        self.include(own.wanted.len());
        let others = (0..self.failures.len()).filter(|ordinal| *ordinal != self.roster.own);
        let questions = ask_all(others, |ordinal| {
            let (calls, peer) = (self.calls.clone(), self.roster.members[ordinal].clone());
            async move {
                let answer = standing_of(&calls, &peer.name, &peer.address.to_string(), request).await;
                (ordinal, answer)
            }
        });
        let mut answers = vec![None; self.failures.len()];
        answers[self.roster.own] = Some(own);
        for (ordinal, answer) in questions.all().await {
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

    /// The history that the leader has applied; an empty one if it does not tell.
    pub(super) async fn history(&self, leader: usize, uuid: u128) -> History {
        history_at(&self.calls, &self.address(leader), uuid).await
    }

    /// Asks the leader to admit this member with a new data directory.
    pub(super) async fn admission(
        &self,
        leader: usize,
        uuid: u128,
        incarnation: u128,
    ) -> Result<Invitation, Status> {
        let request = Request::new(AdmitRequest {
            cluster_uuid: uuid.to_be_bytes().to_vec().into(),
            cluster_token: self.token.clone(),
            name: self.roster.members[self.roster.own].name.clone(),
            peer_address: self.address(self.roster.own),
            incarnation: incarnation.to_be_bytes().to_vec().into(),
        });
        let question = |channel| unary::<AdmitResponse>(channel, "/kvorum.v1.PeerDiscovery/Admit", request);
        let timeout = ADMISSION_TIMEOUT + ANSWER_TIMEOUT;
        let answer = ask_once(&self.calls, &self.address(leader), timeout, question).await?;
        Ok(Invitation {
            member: answer.get_ref().member_id,
            token_hash: number(&answer.get_ref().token_hash),
            cluster_uuid: uuid,
            feature_level: 0,
            is_for_own_address: true,
        })
    }

    /// Returns if the cluster has removed this running member. Its peers may all have been replaced since, and then cannot tell it
    /// through Raft's connections. `uuid` is the one in its identity.
    pub(super) async fn removal(mut self, handle: ReplicaHandle, wanted: Arc<Wanted>, uuid: u128) {
        let mut is_told = false;
        loop {
            clock::next_tick(self.pace.of(RUNNING_PAUSE)).await;
            let status = handle.status();
            if status.connected {
                is_told = false;
                continue;
            }
            let own = PeerReport::of(&status, &wanted, &self.token, uuid, 0);
            let request = SurveyRequest {
                member_id: status.id,
                is_forced: false,
            };
            let answers = self.survey(request, own).await;
            if next(self.roster.own, &answers) == Step::Retire {
                return;
            }
            if let Some(text) = advice::lost_majority(&self.roster, &answers).filter(|_| !is_told) {
                tracing::warn!("{text}");
                is_told = true;
            }
        }
    }
}

/// The history that the member at `address` has applied; an empty one if it does not tell.
pub(super) async fn history_at(calls: &Calls, address: &str, uuid: u128) -> History {
    // An empty history differs from no other.
    let mut own = Witness::default();
    own.history.uuid = uuid;
    let answer = ask_once(calls, address, ANSWER_TIMEOUT, |channel| exchange(channel, own)).await;
    answer.unwrap_or_default().history
}

/// Asks the member `name` for its standing.
pub(super) async fn standing_of(
    calls: &Calls,
    name: &str,
    address: &str,
    request: SurveyRequest,
) -> Result<PeerReport, Status> {
    let question = |channel| unary(channel, "/kvorum.v1.PeerDiscovery/Survey", Request::new(request));
    let response: Response<SurveyResponse> = ask_once(calls, address, ANSWER_TIMEOUT, question).await?;
    let answer = response.into_inner();
    // A stale name may lead to another member, whose answer must not count twice.
    if answer.name != name {
        return Err(Status::unavailable(format!(
            "{} answers at {address}",
            answer.name
        )));
    }
    decode(answer)
}

/// Notes in the data directory that the cluster has removed this member, if its own log agrees. Otherwise a peer tells it at its next start.
pub(crate) fn note_removal(options: &MemberOptions, status: &ReplicaStatus) {
    if !status.configuration.contains(status.id)
        && let Err(error) = volume::note_removal(&options.data_dir, status.id)
    {
        tracing::warn!("cannot note the removal in the data directory: {error}");
    }
}
