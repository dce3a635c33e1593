//! The waiting state, through which every start passes. It carries out what [`origin`] decides, until the data directory has an
//! identity with which the member can start.
//!
//! Each round reads the directory, asks the questions that the decision has, and then acts or waits. A disk may be mounted during the
//! questions, so the member looks at its directory again before it acts.

mod advice;
mod inquiry;
mod lobby;
mod questions;
mod rejoin;
pub(super) mod volume;

use std::time::{Duration, Instant};

use kvorum_node::discovery::{self, Holding};
use kvorum_node::history::History;
use kvorum_options::MemberOptions;

use self::inquiry::Inquiry;
pub(super) use self::lobby::Lobby;
use self::volume::Volume;
use super::context::StartContext;
use super::discovery::Discovery;
use super::discovery::survey::Survey;
use super::evidence::{Backup, Caller, Calling, Evidence, OnDisk, Peer, Wish};
use super::initial::ASKING;
use super::origin::{self, Obstacle, Origin, Step};
use super::self_join::{self, JoinEndpoint};
use super::{names, standby};
use crate::directory::identity::Identity;
use crate::directory::placement::refuse_nested_cluster;
use crate::directory::{aside, incarnation};
use crate::ending::StartError;
use crate::member::Member;
use crate::member::availability::Availability;
use crate::participant::{Participant, Settled};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// How long an initial member waits for peers that were started at the same time.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two rounds during the [`GRACE`], which most bootstraps pass through.
const GRACE_PAUSE: Duration = Duration::from_millis(50);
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
        if self.evidence.wish == Wish::Found && !options.data_dir.join("identity").exists() {
            // Opening would create the directory, which must not appear inside that of another member.
            refuse_nested_cluster(&options.data_dir).map_err(|why| StartError::directory(options, why))?;
        }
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
            context.runtime.spawn(questions::keep_asking(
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
                Holding::Nothing => ASKING,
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
