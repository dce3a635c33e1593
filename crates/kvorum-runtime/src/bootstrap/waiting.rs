//! The waiting state, through which every start passes. It carries out what [`origin`] decides, until the data directory has an
//! identity with which the member can start.
//!
//! Each round reads the directory, asks the questions that the decision has, and then acts or waits. A disk may be mounted during the
//! questions, so the member looks at its directory again before it acts.

mod advice;
mod inquiry;
mod lobby;
mod rejoin;
pub(super) mod volume;

use std::time::{Duration, Instant};

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_node::discovery::{self, Holding};
use kvorum_node::history::History;
use kvorum_options::MemberOptions;
use kvorum_proto::current::SurveyRequest;

use self::inquiry::Inquiry;
pub(super) use self::lobby::Lobby;
use self::volume::Volume;
use super::context::StartContext;
use super::discovery::Discovery;
use super::discovery::survey::Survey;
use super::evidence::{Answer, Backup, Caller, Calling, Evidence, OnDisk, Peer, Wish};
use super::origin::{self, Obstacle, Origin, Question, Step};
use super::self_join::{self, JoinEndpoint};
use super::{initial, names, running_cluster, standby};
use crate::directory::identity::Identity;
use crate::directory::{aside, incarnation, others};
use crate::ending::{Restart, StartError};
use crate::member::Member;
use crate::member::availability::Availability;
use crate::member::stored::is_before_first_election;
use crate::participant::{Participant, Settled};
use crate::peers::dial::await_names;

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// How long an initial member waits for peers that were started at the same time.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two rounds during the [`GRACE`], which most bootstraps pass through.
const GRACE_PAUSE: Duration = Duration::from_millis(50);
/// The pause between the questions of an initial member that runs, and has seen no election yet.
const RUNNING_PAUSE: Duration = Duration::from_secs(1);
/// How long the backup location may take to answer, and for how long its answer counts.
const BACKUP_PATIENCE: Duration = Duration::from_secs(5);
/// Files that have changed must rest this long before a waiting member uses them: somebody may still be copying.
const REST: Duration = Duration::from_secs(2);

/// Tells a supervisor how the member is.
pub(super) type Report<'a> = &'a mut dyn FnMut(&Availability);

/// What a starting member keeps from round to round.
pub(super) struct Waiting<'a> {
    evidence: Evidence,
    lobby: Lobby,
    participant: Participant,
    discovery: Option<&'a Discovery>,
    survey: Option<Survey<'a>>,
    /// The last questions of a member without `--discover`.
    inquiry: Option<Inquiry>,
    /// The answers that [outlast silence](Peer::outlasts_silence).
    witnesses: Vec<Peer>,
    /// The last answer of the backup location, and when it came.
    backup: Option<(Backup, Instant)>,
    /// The ID that a new data directory gets.
    incarnation: u128,
    /// What is wrong with the log, once a start has failed on it.
    damage: Option<String>,
    /// Since when only silent peers keep the member from bootstrapping.
    grace_since: Instant,
}

/// How a round ends.
enum Round {
    /// The directory has an identity with which the member can start.
    Done,
    Repeat,
    /// The member has changed its files or options, and must open the directory anew.
    Reopen,
    /// Somebody else has changed the files.
    Disturbed,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(
        options: &MemberOptions,
        discovery: Option<&'a Discovery>,
        participant: Participant,
        context: &StartContext<'_>,
    ) -> Result<Waiting<'a>, StartError> {
        let survey = discovery.map(|discovery| discovery.survey(context.calls.clone()));
        let roster = survey.as_ref().map(|survey| survey.roster);
        Ok(Waiting {
            evidence: Evidence::of(options, roster.map(|roster| roster.own)),
            lobby: Lobby::new(options, roster, context.peer_port.clone()),
            participant,
            discovery,
            survey,
            inquiry: None,
            witnesses: Vec::new(),
            backup: None,
            incarnation: incarnation()?,
            damage: None,
            grace_since: Instant::now(),
        })
    }

    /// Waits without a time limit. Returns true when the data directory has an identity with which the member can start, and false
    /// if the files have changed, so that the caller must look at them again.
    ///
    /// # Errors
    /// The directory or the initial data cannot be used, the member may not wait, or it is asked to stop.
    pub(super) fn obtain_identity(
        &mut self,
        options: &mut MemberOptions,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<bool, StartError> {
        let opened_with = options.clone();
        let mut volume = Volume::open(&opened_with)?;
        volume.is_damaged = self.damage.is_some();
        loop {
            match self.round(&mut volume, options, context, report) {
                Ok(Round::Done) => break,
                Ok(Round::Repeat) => {}
                Ok(Round::Reopen) => {
                    self.damage = None;
                    return Ok(false);
                }
                Ok(Round::Disturbed) => {
                    drop(volume);
                    self.damage = None;
                    context.unless_stopped(files_at_rest(options, &self.lobby, report))?;
                    return Ok(false);
                }
                Err(error) => {
                    if volume.identity.is_none() {
                        // The operator may want to restore into the directory next. The first error matters more.
                        let _ = volume.vacate();
                    }
                    return Err(error);
                }
            }
        }
        if let Some(discovery) = self.discovery {
            volume.note_other(false)?;
            volume.remember()?;
            let uuid = volume
                .identity
                .as_ref()
                .map_or(0, |identity| identity.cluster_uuid);
            discovery.start_with(uuid, volume.replaces()?);
            self.lobby.hold(volume.holding()?, volume.content(), false);
        }
        Ok(true)
    }

    /// Takes the log as lost from now on.
    pub(super) fn note_damage(&mut self, error: &StartError) {
        tracing::error!("{error}");
        self.damage = Some(error.to_string());
    }

    /// Ends the wait of a member that has started. Returns the lobby if it goes on telling clients why the member does not serve.
    pub(super) fn finish(self, member: &Member, context: &StartContext<'_>) -> Option<Lobby> {
        let is_initial =
            member.is_voter() && matches!(self.evidence.on_disk, OnDisk::Nothing | OnDisk::Unused);
        if let Some(inquiry) = self.inquiry.filter(|_| is_initial && !self.evidence.is_forced) {
            context.runtime.spawn(keep_asking(
                inquiry,
                member.handle.clone(),
                context.restart.clone(),
            ));
        }
        self.lobby.is_open().then_some(self.lobby)
    }

    fn round(
        &mut self,
        volume: &mut Volume<'_>,
        options: &mut MemberOptions,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Round, StartError> {
        self.look(volume, context)?;
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        self.evidence.successor = match self.participant.settle(&volume.claim, context.runtime.handle())? {
            Settled::Proceed => None,
            Settled::Successor(uuid) => Some(uuid),
            Settled::Changed => return Ok(Round::Reopen),
            Settled::Disturbed => return Ok(Round::Disturbed),
            Settled::Wait(why) => return self.wait(&why, volume, context, report),
        };
        loop {
            match origin::choose(&self.evidence) {
                _ if volume.has_changed() => return Ok(Round::Disturbed),
                Step::Ask(question) => self.ask(question, volume, context)?,
                Step::LearnNames => {
                    options.initial_cluster = names::learn(options, context)?;
                    self.evidence.lacks_names = false;
                    return Ok(Round::Reopen);
                }
                Step::Discard => return volume.discard().map(|()| Round::Reopen),
                Step::Retire => return volume.note_removal().map(|()| Round::Repeat),
                Step::Take(origin) => return self.take(origin, volume, context, report),
                Step::Wait(obstacle) => return self.wait_out(&obstacle, volume, context, report),
                Step::Refuse(refusal) => return Err(advice::refused(options, refusal)),
            }
        }
    }

    /// Renews the evidence that needs no question, forgets the last round's answers, and tells the peers what this member has.
    fn look(&mut self, volume: &Volume<'_>, context: &mut StartContext<'_>) -> Result<(), StartError> {
        let evidence = &mut self.evidence;
        evidence.on_disk = volume.on_disk(evidence.wish)?;
        evidence.lacks_names &= !matches!(evidence.on_disk, OnDisk::Member(1..) | OnDisk::Damaged(_));
        evidence.has_set_aside = !aside::list(volume.dir()).is_empty();
        evidence.is_forced = self.lobby.is_forced();
        evidence.peers = None;
        evidence.standings = None;
        evidence.backup = Backup::Unknown;
        if !evidence.may_wait {
            return Ok(());
        }

        let holding = match evidence.on_disk {
            _ if self.discovery.is_some() => volume.holding()?,
            OnDisk::Member(uuid) => Holding::Data(uuid),
            OnDisk::Damaged(uuid) => Holding::Obsolete(uuid),
            _ => Holding::Nothing,
        };
        self.lobby.hold(holding, volume.content(), evidence.has_set_aside);
        if !self.lobby.is_open() {
            let why = match holding {
                Holding::Nothing => "this member is new, and is asking its peers whether it has run before",
                _ => "this member is starting",
            };
            context.answer_peers_with(why, self.participant.add_to(self.lobby.for_peers()))?;
        }
        if self.discovery.is_some() {
            evidence.objection = match evidence.on_disk {
                OnDisk::Damaged(_) => rejoin::objection(volume.options),
                _ => volume.objection(),
            };
            self.lobby.open(&context.listeners)?;
        }
        Ok(())
    }

    fn ask(
        &mut self,
        question: Question,
        volume: &Volume<'_>,
        context: &mut StartContext<'_>,
    ) -> Result<(), StartError> {
        let options = volume.options;
        match (question, &mut self.survey) {
            (Question::Peers, Some(survey)) => {
                let mut own = self.lobby.standing();
                own.replaces = volume.replaces()?;
                own.has_met_other = volume.evidence()?.has_met_other();
                let request = SurveyRequest {
                    member_id: volume.member(),
                    is_forced: self.lobby.is_forced_here(),
                };
                self.evidence.standings = Some(context.unless_stopped(survey.ask(request, own))?);
            }
            (Question::Peers, None) => {
                self.evidence.peers = Some(self.inquire(volume, context)?);
                self.evidence.is_grace_over = self.grace_since.elapsed() >= GRACE;
            }
            (Question::Backup, _) => self.evidence.backup = self.look_at_backup(options, context)?,
            (Question::Source, _) => self.evidence.source = Some(standby::ask_source(options, context)?),
            (Question::Callers, _) => {
                if self.evidence.wish == Wish::Standby && !self.lobby.is_open() {
                    // The copy comes next, and may take long.
                    context.close_client_ports();
                }
                self.evidence.calling = running_cluster::listen(options, context)?;
                self.evidence.peers = None;
            }
        }
        Ok(())
    }

    fn inquire(&mut self, volume: &Volume<'_>, context: &StartContext<'_>) -> Result<Vec<Peer>, StartError> {
        let options = volume.options;
        let has_data = matches!(self.evidence.on_disk, OnDisk::Member(_) | OnDisk::Damaged(_));
        let identity = match &volume.identity {
            _ if self.evidence.wish == Wish::Join && !has_data => {
                context.unless_stopped(await_names(&others(options)))?;
                None
            }
            Some(identity) => Some(identity.clone()),
            None => Some(Identity {
                incarnation: self.incarnation,
                ..initial::identity(options)?
            }),
        };
        let caller = match &self.evidence.calling {
            Calling::Member(caller) | Calling::Refusing(caller, _) => Some(caller),
            Calling::Unknown | Calling::Nobody => None,
        };
        let inquiry = self
            .inquiry
            .insert(Inquiry::new(options, &context.calls, identity.as_ref(), caller));
        inquiry.is_forced = self.evidence.is_forced && self.lobby.is_forced_here();
        if matches!(self.evidence.on_disk, OnDisk::Member(_)) {
            return context.unless_stopped(inquiry.ask_briefly());
        }

        let mut peers = context.unless_stopped(inquiry.ask_all())?;
        for peer in peers.iter_mut().filter(|peer| peer.answer == Answer::Silent) {
            if let Some(earlier) = self.witnesses.iter().find(|earlier| earlier.name == peer.name) {
                peer.answer = earlier.answer;
            }
        }
        self.witnesses = peers
            .iter()
            .filter(|peer| peer.outlasts_silence())
            .cloned()
            .collect();
        Ok(peers)
    }

    /// A location that cannot be reached changes nothing: it is no evidence, and it does not take earlier evidence back.
    fn look_at_backup(
        &mut self,
        options: &MemberOptions,
        context: &StartContext<'_>,
    ) -> Result<Backup, StartError> {
        let earlier = match self.backup {
            Some((backup, at)) if at.elapsed() < BACKUP_PATIENCE => return Ok(backup),
            Some((backup, _)) => backup,
            None => Backup::NotFound,
        };
        let Some(backup) = crate::backup::configure(options)? else {
            return Ok(Backup::NotFound);
        };
        // The runtime would wait for a blocking task when it ends, so a location that hangs gets a thread of its own.
        let (sender, answer) = tokio::sync::oneshot::channel();
        let asking = std::thread::Builder::new().name("backup-owner".into());
        asking
            .spawn(move || drop(sender.send(backup.location.owner())))
            .map_err(StartError::other)?;
        let found =
            match context.unless_stopped(async { tokio::time::timeout(BACKUP_PATIENCE, answer).await })? {
                Ok(Ok(Ok(owner))) => owner.map_or(Backup::NotFound, Backup::Of),
                _ => earlier,
            };
        self.backup = Some((found, Instant::now()));
        Ok(found)
    }

    fn take(
        &mut self,
        origin: Origin,
        volume: &mut Volume<'_>,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Round, StartError> {
        let options = volume.options;
        match origin {
            Origin::Own => {}
            Origin::Initial => {
                if self.lobby.is_open() {
                    self.lobby.wait_for("this member bootstraps the cluster", report);
                }
                volume.found(self.incarnation)?;
            }
            Origin::Standby => {
                volume.vacate()?;
                standby::copy_source(options, context)?;
            }
            Origin::Announced(invitation) => {
                let identity = Identity {
                    member: invitation.member,
                    name: options.name.clone(),
                    token: options.cluster_token.clone(),
                    token_hash: invitation.token_hash,
                    cluster_uuid: invitation.cluster_uuid,
                    incarnation: self.incarnation,
                    initial_members: Vec::new(),
                    started: false,
                };
                volume.join(identity, &History::default(), 0)?;
            }
            Origin::Admission(caller) => match (seek_admission(volume, context, caller.clone()), caller) {
                (Err(StartError::Refused(why)), Some(caller)) if self.evidence.may_wait => {
                    self.evidence.calling = Calling::Refusing(caller, why);
                    return Ok(Round::Repeat);
                }
                (identity, _) => volume.join(identity?, &History::default(), 0)?,
            },
            Origin::Discovered { leader, uuid } => {
                return self.join_leader(leader, uuid, volume, context, report);
            }
        }
        Ok(Round::Done)
    }

    fn join_leader(
        &mut self,
        leader: usize,
        uuid: u128,
        volume: &mut Volume<'_>,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Round, StartError> {
        let survey = self
            .survey
            .as_ref()
            .expect("only a member with --discover finds a leader");
        let identity = match context.unless_stopped(survey.admission(leader, uuid, self.incarnation))? {
            Ok(identity) => identity,
            Err(status) => {
                let leader = &survey.roster.members[leader].name;
                let why = format!("{leader} does not admit this member yet: {}", status.message());
                return self.wait(&why, volume, context, report);
            }
        };
        let history = context.unless_stopped(survey.history(leader, uuid))?;
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        let standing = self
            .evidence
            .standings
            .as_ref()
            .and_then(|standings| standings[leader].as_ref());
        volume.join(identity, &history, standing.map_or(0, |leader| leader.replaces))?;
        if matches!(self.evidence.on_disk, OnDisk::Damaged(_)) {
            volume.write(rejoin::note)?;
        }
        Ok(Round::Done)
    }

    fn wait_out(
        &mut self,
        obstacle: &Obstacle,
        volume: &Volume<'_>,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Round, StartError> {
        match obstacle {
            Obstacle::NotExpected if !self.evidence.may_wait => {
                return Err(StartError::Refused(advice::refusals(&self.evidence)));
            }
            Obstacle::Grace => return pause(GRACE_PAUSE, context),
            Obstacle::Discovery(obstacle) => {
                if matches!(obstacle, discovery::Obstacle::OtherCluster(_)) {
                    volume.note_other(true)?;
                }
                // The next answers, and the next advice, name the revision.
                volume.read();
            }
            _ => {}
        }
        let why = advice::advice(obstacle, &self.evidence, volume, self.survey.as_ref());
        match self.evidence.may_wait {
            true => self.wait(&why, volume, context, report),
            false => Err(StartError::Other(why)),
        }
    }

    /// Tells everybody `why` the member waits, and pauses.
    fn wait(
        &mut self,
        why: &str,
        volume: &Volume<'_>,
        context: &mut StartContext<'_>,
        report: Report<'_>,
    ) -> Result<Round, StartError> {
        context.reopen_client_ports(volume.options)?;
        self.lobby.open(&context.listeners)?;
        match &self.damage {
            Some(damage) => self.lobby.wait_for(&format!("{damage}; {why}"), report),
            None => self.lobby.wait_for(why, report),
        }
        self.grace_since = Instant::now();
        pause(volume.options.pace().of(PAUSE), context)
    }
}

fn pause(length: Duration, context: &StartContext<'_>) -> Result<Round, StartError> {
    context.unless_stopped(async { tokio::time::sleep(length).await })?;
    Ok(Round::Repeat)
}

/// Sends a running initial member back to waiting if a peer objects before the first election. That peer was down at the start.
async fn keep_asking(inquiry: Inquiry, replica: ReplicaHandle, restart: Restart) {
    let is_unused = || is_before_first_election(&replica.status());
    loop {
        tokio::time::sleep(RUNNING_PAUSE).await;
        if !is_unused() {
            return;
        }
        if let Some(peer) = origin::objector(&inquiry.ask_all().await).filter(|_| is_unused()) {
            return restart.request(&format!(
                "this member is empty, and {} shows that a cluster exists",
                peer.name
            ));
        }
    }
}

/// Waits until the member's files no longer change.
async fn files_at_rest(options: &MemberOptions, lobby: &Lobby, report: Report<'_>) {
    tracing::info!("the data directory has changed; reading it again");
    // It may have data now, so nobody may found a cluster meanwhile.
    lobby.hold(Holding::Data(0), None, false);
    loop {
        lobby.wait_for("the files in the data directory are changing", report);
        let before = volume::listing(options);
        tokio::time::sleep(REST).await;
        if volume::listing(options) == before {
            return;
        }
    }
}

fn seek_admission(
    volume: &Volume<'_>,
    context: &StartContext<'_>,
    caller: Option<Caller>,
) -> Result<Identity, StartError> {
    let options = volume.options;
    if let Some(caller) = &caller {
        tracing::warn!(
            "member {} of a running cluster expects this member at {}, but the data directory is empty: \
             this member lost its data; rejoining that cluster instead of starting a new one",
            caller.name,
            options.peer_address()
        );
    }
    let endpoints = JoinEndpoint::all(options, caller.map_or(Vec::new(), |caller| caller.addresses));
    let joined = self_join::join(
        options,
        &context.calls,
        incarnation()?,
        &endpoints,
        context.stopped,
    );
    context.runtime.block_on(async {
            tokio::select! {
                identity = joined => identity,
                replaced = volume.claim.anchors.replaced() => Err(StartError::directory(options, replaced.to_string())),
            }
})
}
