//! What only a member with `--discover` needs: its roster, and its questions to the others once it runs.

pub(super) mod advice;
pub(super) mod survey;

use std::cell::Cell;
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_node::NodeStatus;
use kvorum_node::discovery::{Standing, Step, Wanted, is_formed, next};
use kvorum_options::MemberOptions;
use kvorum_options::formation::Roster;
use kvorum_options::pace::Pace;
use kvorum_proto::current::SurveyRequest;
use tokio::sync::watch;

use self::survey::Survey;
use super::waiting::{Lobby, Report, volume};
use crate::ending::{End, StartError};
use crate::member::Member;
use crate::peers::dial::Calls;

/// The pause between two surveys of a running member without a leader.
const RUNNING_PAUSE: Duration = Duration::from_secs(2);
/// How often a started member checks whether it may serve.
const POLL: Duration = Duration::from_millis(20);

/// A member that finds its cluster by itself.
pub(crate) struct Discovery {
    roster: Roster,
    token: String,
    pace: Pace,
    /// The UUID in the identity with which the member has started.
    uuid: Cell<u128>,
    /// See [`Standing::replaces`].
    replaces: Cell<u128>,
}

impl Discovery {
    /// Checks the options, and completes them for a member with `discover`. `None` for other members.
    pub(crate) fn configure(options: &mut MemberOptions) -> Result<Option<Discovery>, StartError> {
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
        options.advertise_peer = Some(roster.members[roster.own].address.clone());
        // Only the lobby founds.
        options.bootstrap = false;
        let token = options.cluster_token.clone();
        Ok(Some(Discovery {
            roster,
            token,
            pace: options.pace(),
            uuid: Cell::new(0),
            replaces: Cell::new(0),
        }))
    }

    /// The peer addresses of all other members of the roster.
    pub(crate) fn others(&self) -> Vec<String> {
        let members = self.roster.members.iter().enumerate();
        let others = members.filter(|(ordinal, _)| *ordinal != self.roster.own);
        others.map(|(_, member)| member.address.to_string()).collect()
    }

    pub(crate) fn wanted(&self) -> Wanted {
        let names = self.roster.members.iter().map(|member| member.name.clone());
        Wanted::new(names.collect(), self.roster.size).replacing(self.replaces.get())
    }

    pub(super) fn survey(&self, calls: Calls) -> Survey<'_> {
        Survey::new(&self.token, &self.roster, calls)
    }

    /// Takes the UUID in the identity with which the member starts, and that of the cluster that its own replaces.
    pub(super) fn start_with(&self, uuid: u128, replaces: u128) {
        self.uuid.set(uuid);
        self.replaces.set(replaces);
    }

    /// Waits until the started member may serve clients. Fails if it ends or is stopped first.
    pub(crate) async fn formed(
        &self,
        lobby: &Lobby,
        calls: Calls,
        member: &Member,
        stopped: &watch::Receiver<bool>,
        report: Report<'_>,
    ) -> Result<(), End> {
        let (wanted, mut stopped) = (self.wanted(), stopped.clone());
        let formed = async {
            loop {
                let status = member.handle.status();
                if is_formed(&wanted, &status) {
                    break;
                }
                lobby.wait_for(&advice::not_formed(&wanted, &status), report);
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            () = formed => Ok(()),
            // Admissions wait for answers of the replica, which the threads of the client port deliver later on.
            () = member.port.pending().dispatch(0) => unreachable!("the dispatcher does not end"),
            () = self.removal(calls, &member.handle) => Err(End::Removed),
            _ = stopped.wait_for(|stopped| *stopped) => Err(End::Stopped),
            end = member.ended() => Err(end),
        }
    }

    /// Returns if the cluster has removed this running member. Its peers may all have been replaced since, and then cannot tell it
    /// through Raft's connections.
    pub(crate) async fn removal(&self, calls: Calls, handle: &ReplicaHandle) {
        let mut survey = self.survey(calls);
        let (wanted, mut is_told) = (self.wanted(), false);
        loop {
            tokio::time::sleep(self.pace.of(RUNNING_PAUSE)).await;
            let status = handle.status();
            if status.connected {
                is_told = false;
                continue;
            }
            let own = Standing::of(&status, &wanted, &self.token, self.uuid.get(), 0);
            let request = SurveyRequest {
                member_id: status.id,
                is_forced: false,
            };
            let answers = survey.ask(request, own).await;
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

/// Notes in the data directory that the cluster has removed this member, if its own log agrees. Otherwise a peer tells it at its next start.
pub(crate) fn note_removal(options: &MemberOptions, status: &NodeStatus) {
    if !status.configuration.contains(status.id)
        && let Err(error) = volume::note_removal(&options.data_dir, status.id)
    {
        tracing::warn!("cannot note the removal in the data directory: {error}");
    }
}
