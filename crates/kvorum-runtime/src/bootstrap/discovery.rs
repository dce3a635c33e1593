//! Carries out what [`kvorum_node::discovery`] decides: a member waits in the *lobby* until it can found, join or return.

mod advice;
mod lobby;
mod survey;
mod volume;

use std::cell::Cell;
use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_node::NodeStatus;
use kvorum_node::discovery::{Holding, Obstacle, Standing, Step, Wanted, is_formed, next};
use kvorum_options::MemberOptions;
use kvorum_options::formation::Roster;
use kvorum_options::pace::Pace;
use tokio::sync::watch;

pub(super) use self::lobby::Lobby;
use self::survey::Survey;
use self::volume::Volume;
use crate::bootstrap::context::StartContext;
use crate::directory::incarnation;
use crate::ending::{End, StartError};
use crate::member::Member;
use crate::member::availability::Availability;
use crate::peers::dial::Calls;

/// The pause between two surveys of a waiting member.
const PAUSE: Duration = Duration::from_millis(250);
/// The same for a running member without a leader.
const RUNNING_PAUSE: Duration = Duration::from_secs(2);
/// Files that have changed must rest this long before a waiting member uses them: somebody may still be copying.
const REST: Duration = Duration::from_secs(2);
/// How often a started member checks whether it may serve.
const POLL: Duration = Duration::from_millis(20);

/// Tells a supervisor how the member is.
pub(super) type Report<'a> = &'a mut dyn FnMut(&Availability);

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

    /// Returns when the data directory has an identity with which the member can start. Waits without a time limit. The lobby goes
    /// on answering clients until it is dropped.
    ///
    /// # Errors
    /// The directory or the snapshot cannot be used, or the member is asked to stop.
    pub(crate) fn enter(
        &self,
        options: &MemberOptions,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Lobby, StartError> {
        let mut volume = Volume::open(options)?;
        let lobby = Lobby::open(options, self, volume.holding()?, &context.listeners)?;
        context.answer_peers_with("this member has not found its cluster yet", lobby.for_peers())?;
        let mut survey = Survey::new(&self.token, &self.roster, context.calls.clone());
        let incarnation = incarnation()?;
        loop {
            let evidence = volume.evidence()?;
            lobby.hold(evidence.holding(), volume.content());
            let mut own = lobby.standing();
            own.replaces = volume.replaces()?;
            own.has_met_other = evidence.has_met_other();
            let answers = context.unless_stopped(survey.ask(volume.member(), own))?;
            if volume.has_changed() {
                drop(volume);
                context.unless_stopped(files_at_rest(options, &lobby, report))?;
                volume = Volume::open(options)?;
                continue;
            }
            let objection = volume.objection().filter(|_| self.roster.own == 0);
            let why = match (next(self.roster.own, &answers), objection) {
                (Step::Return, _) => break,
                (Step::Found | Step::Wait(Obstacle::AllLost | Obstacle::NoPermission), Some(objection)) => {
                    objection
                }
                (Step::Found, None) => {
                    lobby.wait_for("this member bootstraps the cluster", report);
                    break volume.found()?;
                }
                (Step::Join(leader, uuid), _) => {
                    match context.unless_stopped(survey.admission(leader, uuid, incarnation))? {
                        Ok(identity) => {
                            let history = context.unless_stopped(survey.history(leader, uuid))?;
                            if volume.has_changed() {
                                continue;
                            }
                            let replaces = answers[leader].as_ref().map_or(0, |leader| leader.replaces);
                            break volume.join(identity, &history, replaces)?;
                        }
                        Err(status) => advice::not_admitted(&self.roster.members[leader].name, &status),
                    }
                }
                (Step::Retire, _) => {
                    volume.note_removal()?;
                    continue;
                }
                (Step::Wait(obstacle), _) => {
                    if matches!(obstacle, Obstacle::OtherCluster(_)) {
                        volume.note_other(true)?;
                    }
                    // The next answers, and the next advice, name the revision.
                    volume.read();
                    advice::advice(&obstacle, &self.roster, &answers, &survey, &volume)
                }
                (step, _) => unreachable!("{step:?} is not carried out"),
            };
            lobby.wait_for(&why, report);
            context.unless_stopped(async { tokio::time::sleep(self.pace.of(PAUSE)).await })?;
        }
        volume.note_other(false)?;
        volume.remember()?;
        self.replaces.set(volume.replaces()?);
        let holding = volume.holding()?;
        lobby.hold(holding, volume.content());
        if let Holding::Data(uuid) = holding {
            self.uuid.set(uuid);
        }
        Ok(lobby)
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
        let mut survey = Survey::new(&self.token, &self.roster, calls);
        let (wanted, mut is_told) = (self.wanted(), false);
        loop {
            tokio::time::sleep(self.pace.of(RUNNING_PAUSE)).await;
            let status = handle.status();
            if status.connected {
                is_told = false;
                continue;
            }
            let own = Standing::of(&status, &wanted, &self.token, self.uuid.get(), 0);
            let answers = survey.ask(status.id, own).await;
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

/// Waits until the member's files no longer change.
async fn files_at_rest(options: &MemberOptions, lobby: &Lobby, report: Report<'_>) {
    tracing::info!("the data directory has changed; reading it again");
    // It may have data now, so nobody may found a cluster meanwhile.
    lobby.hold(Holding::Data(0), None);
    loop {
        lobby.wait_for("the files in the data directory are changing", report);
        let before = volume::listing(options);
        tokio::time::sleep(REST).await;
        if volume::listing(options) == before {
            return;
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
