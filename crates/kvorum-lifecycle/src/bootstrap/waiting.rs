//! The waiting state, through which every start passes. It carries out what [`start::choose`] decides, until the member has
//! data with which it can start.
//!
//! Each round reads the directory, asks the questions that the decision has, and then acts or waits. A disk may be mounted during the
//! questions, so the member looks at its directory again before it acts.

mod advice;
mod founded_file;
mod inquiry;
mod owner_request;
mod questions;
mod rejoin;
pub(super) mod volume;

use std::time::{Duration, Instant};

use kvorum_datadir::contents::Contents;
use kvorum_datadir::fence::fence;
use kvorum_datadir::notes::REPLACES;
use kvorum_datadir::placement::refuse_nested_cluster;
use kvorum_datadir::places::Places;
use kvorum_datadir::{Directory, StartError, incarnation};
use kvorum_options::MemberOptions;
use kvorum_replica::discovery::DiskState;
use kvorum_replica::discovery::Obstacle::{AllLost, NoPermission, OtherCluster};
use kvorum_replica::history::History;
use kvorum_replica::start::{
    self, Backup, Caller, Evidence, InboundPeer, Invitation, Obstacle, OnDisk, Origin, Peer, Step, Wish,
};
use kvorum_runtime::member::Recovered;

use self::inquiry::Inquiry;
use self::owner_request::OwnerRequest;
use self::volume::Volume;
use super::context::StartContext;
use super::discovery::Discovery;
use super::{evidence, initial, migration, names, self_join, standby};
use crate::recovery::{Participant, Settled};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// How long an initial member waits for peers that were started at the same time.
const GRACE: Duration = Duration::from_secs(2);
/// The pause between two rounds during the [`GRACE`], which most bootstraps pass through.
const GRACE_PAUSE: Duration = Duration::from_millis(50);
/// Files that have changed must rest this long before a waiting member uses them: somebody may still be copying.
const REST: Duration = Duration::from_secs(2);

/// What a member starts with.
pub(super) struct Obtained {
    pub(super) recovered: Recovered,
    /// Whether the data comes from a directory of etcd.
    pub(super) is_adopted: bool,
    /// The questions of a member that began without data, and that a silent peer may still stop.
    pub(super) open_inquiry: Option<Inquiry>,
}

/// What a starting member keeps from round to round.
pub(super) struct Waiting<'a, 'c> {
    context: &'a mut StartContext<'c>,
    participant: &'a Participant,
    discovery: Option<Discovery>,
    evidence: Evidence,
    /// The last questions of a member without `--discover`.
    inquiry: Option<Inquiry>,
    /// The answers that [outlast silence](Evidence::outlasts_silence).
    witnesses: Vec<Peer>,
    /// The last answer of the backup location, and when it came.
    backup: Option<(Backup, Instant)>,
    owner_request: Option<OwnerRequest>,
    /// The ID that a new data directory gets.
    incarnation: u128,
    /// The start, or the last time that the member said why it waits. The [`GRACE`] counts from then.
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

impl<'a, 'c> Waiting<'a, 'c> {
    pub(super) fn new(
        options: &MemberOptions,
        discovery: Option<Discovery>,
        participant: &'a Participant,
        context: &'a mut StartContext<'c>,
    ) -> Result<Self, StartError> {
        Ok(Waiting {
            context,
            participant,
            evidence: evidence::of_options(options, discovery.as_ref().map(|discovery| discovery.roster.own)),
            discovery,
            inquiry: None,
            witnesses: Vec::new(),
            backup: None,
            owner_request: None,
            incarnation: incarnation()?,
            grace_since: Instant::now(),
        })
    }

    /// Waits without a time limit.
    ///
    /// # Errors
    /// The directory or the initial data cannot be used, the member may not wait, or it is asked to stop.
    pub(super) fn run(mut self, options: &mut MemberOptions) -> Result<Obtained, StartError> {
        let mut damage = None;
        loop {
            // A migration takes its own locks, and one that is refused must leave etcd's directory as it was.
            self.evidence.on_disk = if Contents::read(options).is_ok_and(|contents| contents.is_of_etcd) {
                OnDisk::Etcd
            } else {
                OnDisk::Unlocked
            };
            let is_adopted = start::choose(&self.evidence) == Step::Adopt;
            if is_adopted {
                migration::run(options, self.context)?;
            } else if !self.obtain_identity(options, damage.take())? {
                continue;
            }

            let directory = Directory::open(options)?;
            if directory.identity.started {
                // Also if this start fails: the operator may try etcd next.
                fence(options);
            } else if self.evidence.on_disk == OnDisk::Identity
                && !directory.identity.initial_members.is_empty()
            {
                // The first start was interrupted, and the cluster may have changed since.
                initial::ask_peers(options, &directory.identity, self.context)?;
            }
            match Recovered::open(options, directory) {
                Ok(recovered) => {
                    let was_empty = matches!(self.evidence.on_disk, OnDisk::Nothing | OnDisk::Unused);
                    return Ok(Obtained {
                        recovered,
                        is_adopted,
                        open_inquiry: self.inquiry.filter(|_| was_empty && !self.evidence.is_forced),
                    });
                }
                Err(failure) if failure.is_log_damaged && options.may_wait() => {
                    tracing::error!("{}", failure.error);
                    damage = Some(failure.error.to_string());
                }
                Err(failure) => return Err(failure.error),
            }
        }
    }

    /// Returns true when the data directory has an identity with which the member can start, and false if its files have changed.
    fn obtain_identity(
        &mut self,
        options: &mut MemberOptions,
        damage: Option<String>,
    ) -> Result<bool, StartError> {
        if self.evidence.wish == Wish::Found && !Places::of(options).has_identity() {
            // Opening would create the directory, which must not appear inside that of another member.
            refuse_nested_cluster(&options.data_dir).map_err(|why| why.at_start(options))?;
        }
        let mut volume = Volume::open(options)?;
        volume.damage = damage;
        loop {
            match self.round(&mut volume, options) {
                Ok(Round::Done) => break,
                Ok(Round::Repeat) => {}
                Ok(Round::Reopen) => return Ok(false),
                Ok(Round::Disturbed) => {
                    drop(volume);
                    self.let_files_rest(options)?;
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
        if self.discovery.is_some() {
            volume.note_other(false)?;
            founded_file::write(options)?;
            self.context
                .lobby
                .hold(volume.holding()?, volume.content(), false);
        }
        Ok(true)
    }

    fn round(&mut self, volume: &mut Volume, options: &mut MemberOptions) -> Result<Round, StartError> {
        self.look(volume)?;
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        let runtime = self.context.runtime.handle();
        self.evidence.successor = match self.participant.settle(&volume.claim, runtime)? {
            Settled::Proceed => None,
            Settled::Successor(uuid) => Some(uuid),
            Settled::Changed => return Ok(Round::Reopen),
            Settled::Disturbed => return Ok(Round::Disturbed),
            Settled::Wait(why) => return self.wait(&why, volume),
        };
        loop {
            match start::choose(&self.evidence) {
                _ if volume.has_changed() => return Ok(Round::Disturbed),
                Step::Adopt | Step::Lock => return Ok(Round::Reopen),
                Step::Ask(question) => self.ask(question, volume)?,
                Step::LearnNames => {
                    options.start.initial_cluster = names::learn(options, self.context)?;
                    self.evidence.lacks_names = false;
                    return Ok(Round::Reopen);
                }
                Step::Discard => return volume.discard().map(|()| Round::Reopen),
                Step::Retire => return volume.note_removal().map(|()| Round::Repeat),
                Step::Take(origin) => return self.take(origin, volume),
                Step::Wait(obstacle) => return self.wait_out(&obstacle, volume),
                Step::Refuse(refusal) => return Err(advice::refused(volume, refusal)),
            }
        }
    }

    /// Renews the evidence that needs no question, forgets the last round's answers, and tells the peers what this member has.
    fn look(&mut self, volume: &Volume) -> Result<(), StartError> {
        let evidence = &mut self.evidence;
        let lobby = &self.context.lobby;
        evidence.on_disk = volume.on_disk(evidence.wish);
        evidence.lacks_names &= !matches!(
            evidence.on_disk,
            OnDisk::Member(1..) | OnDisk::Barred(_) | OnDisk::Damaged(_)
        );
        evidence.has_set_aside = volume.contents().is_some_and(|contents| contents.has_set_aside);
        evidence.is_restored_alone = volume.is_restored_alone();
        evidence.is_permitted = lobby.standing().is_permitted;
        evidence.is_forced = lobby.is_forced();
        evidence.peers = None;
        evidence.standings = None;
        evidence.backup = Backup::Unknown;
        if !evidence.may_wait {
            return Ok(());
        }

        let holding = match evidence.on_disk {
            _ if self.discovery.is_some() => volume.holding()?,
            OnDisk::Member(uuid) | OnDisk::Barred(uuid) => DiskState::Data(uuid),
            OnDisk::Damaged(uuid) => DiskState::Obsolete(uuid),
            _ => DiskState::Nothing,
        };
        lobby.hold(holding, volume.content(), evidence.has_set_aside);
        if !lobby.is_open() {
            let why = match holding {
                DiskState::Nothing => initial::ASKING,
                _ => "this member is starting",
            };
            let services = self.participant.add_to(lobby.for_peers());
            self.context.answer_peers_with(why, services)?;
        }
        if self.discovery.is_some() {
            evidence.objection = match evidence.on_disk {
                OnDisk::Damaged(_) => rejoin::objection(&volume.options),
                _ => volume.objection(),
            };
            self.context.open_lobby(&volume.options)?;
        }
        Ok(())
    }

    fn take(&mut self, origin: Origin, volume: &mut Volume) -> Result<Round, StartError> {
        match origin {
            Origin::Own => {}
            Origin::Initial => return self.bootstrap(volume),
            Origin::Standby => {
                volume.vacate()?;
                standby::copy_source(&volume.options, self.context)?;
            }
            Origin::Announced(invitation) => return self.accept(invitation, volume),
            Origin::Admission(caller) => match (self.seek_admission(caller.as_ref(), volume), caller) {
                (Err(StartError::Refused(why)), Some(caller)) if self.evidence.may_wait => {
                    self.evidence.inbound_peer = InboundPeer::Refusing(caller, why);
                    return Ok(Round::Repeat);
                }
                (invitation, _) => volume.join(invitation?, self.incarnation, &History::default())?,
            },
            Origin::Discovered { leader, uuid } => return self.join_leader(leader, uuid, volume),
        }
        Ok(Round::Done)
    }

    fn bootstrap(&mut self, volume: &mut Volume) -> Result<Round, StartError> {
        if self.context.lobby.is_open() {
            self.context.lobby.wait_for("this member bootstraps the cluster");
        }
        let options = &volume.options;
        let feature_level = if self.evidence.may_wait || options.formation.has_initial_data() {
            kvorum_mvcc::FEATURE_LEVEL
        } else {
            initial::ask_peers(
                options,
                &initial::identity(options, self.incarnation),
                self.context,
            )?
        };
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        volume.found(self.incarnation, feature_level)?;
        Ok(Round::Done)
    }

    /// Joins in the place that an operator has made. Earlier data is set aside. Repeated repairs must not fill the disk, so a
    /// further copy is kept only if the cluster may lack some of it.
    fn accept(&self, invitation: Invitation, volume: &mut Volume) -> Result<Round, StartError> {
        let is_further_copy = self.evidence.has_set_aside && self.evidence.on_disk.cluster().is_some();
        let mut peers = self.evidence.peers.iter().flatten();
        let inviter = peers.find(|peer| peer.firm_invitation() == Some(invitation));
        let history = match (&self.inquiry, inviter) {
            (Some(inquiry), Some(peer)) if is_further_copy => self
                .context
                .unless_stopped(inquiry.history(&peer.name, invitation.cluster_uuid))?,
            _ => History::default(),
        };
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        volume.join(invitation, self.incarnation, &history)?;
        Ok(Round::Done)
    }

    fn seek_admission(&self, caller: Option<&Caller>, volume: &Volume) -> Result<Invitation, StartError> {
        self.context.unless_stopped(async {
            tokio::select! {
                joined = self_join::join(&volume.options, &self.context.calls, self.incarnation, caller) => joined,
                replaced = volume.claim.anchors.replaced() => Err(volume.unusable(replaced.to_string())),
            }
        })?
    }

    fn join_leader(&mut self, leader: usize, uuid: u128, volume: &mut Volume) -> Result<Round, StartError> {
        let (Some(discovery), Some(standings)) = (&self.discovery, &self.evidence.standings) else {
            unreachable!("only a survey finds a leader");
        };
        let admission = discovery.admission(leader, uuid, self.incarnation);
        let invitation = match self.context.unless_stopped(admission)? {
            Ok(invitation) => invitation,
            Err(status) => {
                let leader = &discovery.roster.members[leader].name;
                let why = format!("{leader} does not admit this member yet: {}", status.message());
                return self.wait(&why, volume);
            }
        };
        let history = self.context.unless_stopped(discovery.history(leader, uuid))?;
        if volume.has_changed() {
            return Ok(Round::Disturbed);
        }
        volume.join(invitation, self.incarnation, &history)?;
        if let Some(leader) = standings[leader].as_ref().filter(|leader| leader.replaces != 0) {
            volume.write(|dir| REPLACES.write(dir, leader.replaces))?;
        }
        if matches!(self.evidence.on_disk, OnDisk::Damaged(_)) {
            volume.write(rejoin::note)?;
        }
        Ok(Round::Done)
    }

    fn wait_out(&mut self, obstacle: &Obstacle, volume: &Volume) -> Result<Round, StartError> {
        // Members that are started together miss each other at first. Their clients queue meanwhile, and get no error.
        let is_early = !self.context.lobby.is_open() && !self.evidence.is_grace_over;
        match obstacle {
            Obstacle::NotExpected if !self.evidence.may_wait => {
                let why = advice::refusals(&self.evidence, &volume.options.spelling);
                return Err(StartError::Refused(why));
            }
            Obstacle::Grace => return self.wait_briefly(),
            Obstacle::Missing(_) if is_early => return self.wait_briefly(),
            Obstacle::Discovery(obstacle) => {
                if matches!(obstacle, OtherCluster(_)) {
                    volume.note_other(true)?;
                }
                // The next answers, and the next advice, name the revision.
                volume.read();
            }
            _ => {}
        }
        let why = advice::advice(obstacle, &self.evidence, volume, self.discovery.as_ref());
        match obstacle {
            Obstacle::Discovery(NoPermission | AllLost) => {
                self.context.lobby.wait_for_permission(&why);
                self.context.pause(volume.options.pace().of(PAUSE))?;
                Ok(Round::Repeat)
            }
            _ if self.evidence.may_wait => self.wait(&why, volume),
            _ => Err(StartError::Other(why)),
        }
    }

    /// Pauses during the [`GRACE`], and tells nobody.
    fn wait_briefly(&self) -> Result<Round, StartError> {
        self.context.pause(GRACE_PAUSE).map(|()| Round::Repeat)
    }

    /// Tells everybody `why` the member waits, and pauses.
    fn wait(&mut self, why: &str, volume: &Volume) -> Result<Round, StartError> {
        match &volume.damage {
            Some(damage) => self.context.lobby.wait_for(&format!("{damage}; {why}")),
            None => self.context.lobby.wait_for(why),
        }
        self.context.open_lobby(&volume.options)?;
        self.grace_since = Instant::now();
        self.context.pause(volume.options.pace().of(PAUSE))?;
        Ok(Round::Repeat)
    }

    /// Waits until the member's files no longer change.
    fn let_files_rest(&mut self, options: &MemberOptions) -> Result<(), StartError> {
        const CHANGING: &str = "the files in the data directory are changing";
        tracing::info!("the data directory has changed; reading it again");
        // It may have data now, so nobody may found a cluster meanwhile.
        self.context.lobby.hold(DiskState::Data(0), None, false);
        loop {
            self.context.lobby.wait_for(CHANGING);
            let before = volume::listing(options);
            self.context.pause(REST)?;
            if volume::listing(options) == before {
                return Ok(());
            }
        }
    }
}
