//! Five pods, the network between them, their supervisor, and a writer.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, PutRequest};
use kvorum_mvcc::{MemStore, StateMachine};
use kvorum_raft::{LogId, Message, Micros};
use kvorum_replica::discovery::{self, DiskState, Obstacle, PeerReport, is_formed, lost_majority};
use kvorum_replica::history::History;
use kvorum_replica::start::Obstacle::Discovery;
use kvorum_replica::start::{self, Backup, Question, Step};
use kvorum_replica::{AdminReply, AdminRequest, Effect, Input, PeerMessage, Proposal, ReplicaStatus};
use kvorum_testkit::Random;

use crate::pod::{NAMES, Pod, Settings};
use crate::volume::{FOUNDER, Volume};

pub const SECOND: Micros = 1_000_000;
const TICK: Micros = 50_000;

/// Mistakes of the code around the decisions. The invariants must find each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The permission to found is given for ever, like a setting.
    PermissionStays,
    /// No founded-file is written.
    Forgets,
    /// A new installation has the token of the old one.
    SameToken,
    /// Pods are stopped without waiting for their removal.
    StopsEarly,
    /// An admitted member deletes its obsolete data.
    DeletesObsolete,
    /// The note of a removal counts for every member with that ID.
    NoteById,
    /// A waiting member does not look at its disk again.
    LooksOnce,
    /// Every directory with an identity counts as a source for a new cluster.
    IdentityIsData,
    /// A member takes the backup location for empty.
    IgnoresBackup,
}

/// A snapshot on its way.
struct Transfer {
    cluster: u128,
    message: Message,
    state: StateMachine<MemStore>,
    arrives_at: Micros,
}

pub struct World {
    pub random: Random,
    pub bug: Option<Bug>,
    pub now: Micros,
    pub pods: [Pod; NAMES.len()],
    /// What a pod is started with, and how many are started.
    pub settings: Settings,
    pub replicas: usize,
    /// Whether `cluster found` runs.
    pub is_permitting: bool,
    /// The cluster that has served clients in this installation, and the keys that it has acknowledged.
    pub served: Option<u128>,
    pub acknowledged: BTreeSet<u64>,
    /// How often a member with obsolete data has joined again.
    pub rejoined: u64,
    /// How many snapshots have arrived.
    pub snapshots: u64,
    /// How many volumes with keys the members have deleted.
    pub deleted: u64,
    /// Whether a waiting member has advised a new cluster.
    pub has_advised_founding: bool,
    /// Whether an old copy was put back in this installation. Members may then lack writes, and stop because of that.
    pub is_rolled_back: bool,
    /// Volumes that members have set aside, or that a mount hides.
    pub aside: Vec<Volume>,
    /// The incarnations that have learned of their removal.
    removed: BTreeSet<u128>,
    transfers: Vec<Transfer>,
    pub failure: Option<String>,
    messages: Vec<(u128, PeerMessage)>,
    /// Requests for admission by their numbers: the ordinal and incarnation of the caller.
    admissions: BTreeMap<u64, (usize, u128)>,
    counter: u64,
}

impl World {
    pub fn new(random: Random, bug: Option<Bug>, settings: Settings) -> World {
        World {
            random,
            bug,
            now: 0,
            pods: Default::default(),
            settings,
            replicas: 0,
            is_permitting: false,
            served: None,
            acknowledged: BTreeSet::new(),
            rejoined: 0,
            snapshots: 0,
            deleted: 0,
            has_advised_founding: false,
            is_rolled_back: false,
            aside: Vec::new(),
            removed: BTreeSet::new(),
            transfers: Vec::new(),
            failure: None,
            messages: Vec::new(),
            admissions: BTreeMap::new(),
            counter: 0,
        }
    }

    fn number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub fn status(&self, at: usize) -> Option<ReplicaStatus> {
        Some(self.pods[at].running.as_ref()?.assembly.replica.status())
    }

    /// The ordinal and status of the leader with the highest term, once it has applied its log.
    pub fn leader(&self) -> Option<(usize, ReplicaStatus)> {
        let running = (0..NAMES.len()).filter_map(|at| Some((at, self.status(at)?)));
        let leaders = running.filter(|(_, status)| status.leader == status.id && status.connected);
        let leader = leaders.max_by_key(|(_, status)| status.term);
        leader.filter(|(_, status)| status.applied == status.last.index)
    }

    /// Lets time pass until `holds`, at most for `limit`. Returns whether it holds.
    pub fn until(&mut self, limit: Micros, mut holds: impl FnMut(&mut World) -> bool) -> bool {
        let end = self.now + limit;
        while self.now < end && self.failure.is_none() {
            if holds(self) {
                return true;
            }
            (0..4).for_each(|_| self.tick());
        }
        false
    }

    fn tick(&mut self) {
        self.now += TICK;
        for (cluster, message) in std::mem::take(&mut self.messages) {
            if let Some(at) = self.find(cluster, message.to).filter(|at| self.is_reachable(*at)) {
                self.step(at, Input::Peer(message));
            }
        }
        self.deliver_snapshots();
        for at in 0..NAMES.len() {
            self.supervise(at);
            self.wait_in_lobby(at);
            self.run(at);
        }
        let at = self.random.below(NAMES.len() as u64) as usize;
        let (now, pod) = (self.now, &mut self.pods[at]);
        if let Some(lobby) = pod.lobby.as_mut().filter(|_| self.is_permitting) {
            lobby.permitted_until = now + 5 * SECOND;
        } else if pod.running.as_ref().is_some_and(|running| running.serves) {
            self.is_permitting &= self.bug == Some(Bug::PermissionStays);
            if self.random.one_in(8) {
                let (key, value) = (self.number().to_string().into(), "v".into());
                self.propose(
                    at,
                    Command::Put(PutRequest {
                        key,
                        value,
                        ..PutRequest::default()
                    }),
                );
            }
        }
    }

    /// The ordinal of a running member.
    fn find(&self, cluster: u128, id: u64) -> Option<usize> {
        let is_it = |volume: &Volume| volume.cluster == cluster && volume.id == id;
        self.pods
            .iter()
            .position(|pod| pod.running.is_some() && pod.volume.as_ref().is_some_and(is_it))
    }

    fn deliver_snapshots(&mut self) {
        let due: Vec<Transfer> = self
            .transfers
            .extract_if(.., |transfer| transfer.arrives_at <= self.now)
            .collect();
        for Transfer {
            cluster,
            message,
            state,
            ..
        } in due
        {
            let Some(sender) = self.find(cluster, message.from) else {
                continue;
            };
            let peer = message.to;
            let receiver = self
                .find(cluster, peer)
                .filter(|at| self.is_reachable(*at) && self.is_reachable(sender));
            if let Some(at) = receiver {
                let staged = self.number();
                let (term, index) = state.applied();
                let terms = state.terms().clone();
                self.pods[at]
                    .running
                    .as_mut()
                    .unwrap()
                    .staged
                    .insert(staged, state);
                self.snapshots += 1;
                self.step(
                    at,
                    Input::SnapshotReceived {
                        staged,
                        last: LogId { term, index },
                        terms,
                        message,
                    },
                );
            }
            self.step(
                sender,
                Input::SnapshotSent {
                    peer,
                    ok: receiver.is_some(),
                },
            );
        }
    }

    /// A directory that counts as a source has at least what was acknowledged before its member joined.
    pub fn check_sources(&mut self) {
        for volume in self.pods.iter().filter_map(|pod| pod.volume.as_ref()) {
            let is_source = volume.content().has_state || self.bug == Some(Bug::IdentityIsData);
            if is_source && volume.restores(&volume.earlier) != volume.earlier {
                self.failure = Some(format!("member {} is a source without its state", volume.id));
            }
        }
    }

    /// Gets the former volume of an admitted member out of the way.
    fn discard(&mut self, old: Volume, cluster: &History) {
        if old.may_be_only_copy(cluster) && self.bug != Some(Bug::DeletesObsolete) {
            return self.aside.push(old);
        }
        let mut only_here = old.restores(&self.acknowledged);
        self.deleted += u64::from(!only_here.is_empty());
        for other in self
            .pods
            .iter()
            .filter_map(|pod| pod.volume.as_ref())
            .chain(&self.aside)
        {
            only_here = &only_here - &other.restores(&only_here);
        }
        if let Some(key) = only_here.first() {
            self.failure = Some(format!("the last copy of the write {key} is deleted"));
        }
    }

    fn note_removal(&mut self, at: usize) {
        let pod = &mut self.pods[at];
        let Some(volume) = &pod.volume else { return };
        pod.notes.removed = Some(volume.incarnation);
        pod.notes.removed_id = Some(volume.id);
        self.removed.insert(volume.incarnation);
    }

    /// Lets a waiting member look at its disk. Returns whether it holds something else than before.
    fn looks_again(&mut self, at: usize) -> bool {
        let pod = &mut self.pods[at];
        let mut evidence = pod.evidence();
        if let Some(volume) = &pod.volume {
            if self.bug == Some(Bug::NoteById) && pod.notes.removed_id == Some(volume.id) {
                evidence.removed = Some(volume.incarnation);
            }
            if matches!(evidence.holding(), DiskState::Obsolete(_))
                && !self.removed.contains(&volume.incarnation)
                && !evidence.is_damaged
            {
                self.failure = Some(format!("{} retires because of a stale note", NAMES[at]));
            }
        }
        let holding = &mut pod.lobby.as_mut().unwrap().holding;
        self.bug != Some(Bug::LooksOnce)
            && std::mem::replace(holding, evidence.holding()) != evidence.holding()
    }

    fn is_reachable(&self, at: usize) -> bool {
        self.pods[at].cut_until <= self.now
    }

    fn supervise(&mut self, at: usize) {
        let (now, pod) = (self.now, &self.pods[at]);
        let runs = pod.lobby.is_some() || pod.running.is_some();
        if runs && at >= self.replicas {
            self.pods[at].stop(now);
        } else if !runs && at < self.replicas && now >= pod.starts_at {
            let incarnation = self.number().into();
            self.pods[at].enter_lobby(
                &self.settings,
                incarnation,
                self.acknowledged.clone(),
                now + self.random.below(SECOND),
            );
        }
    }

    fn answer(&self, at: usize, other: usize) -> Option<PeerReport> {
        let caller = self.pods[at].volume.as_ref().map_or(0, |volume| volume.id);
        let is_heard = at == other || self.is_reachable(at) && self.is_reachable(other);
        self.pods[other].standing(caller, self.now).filter(|_| is_heard)
    }

    /// The answers of a survey are from different moments, and some are missing.
    fn wait_in_lobby(&mut self, at: usize) {
        let Some(lobby) = &self.pods[at].lobby else { return };
        let mut answers = lobby.answers.clone();
        let is_due = self.now >= lobby.decides_at;
        for (other, answer) in answers
            .iter_mut()
            .enumerate()
            .filter(|(_, answer)| answer.is_none())
        {
            if self.random.one_in(if is_due { 1 } else { 8 }) && !self.random.one_in(10) {
                *answer = self.answer(at, other);
            }
        }
        answers[at] = self.answer(at, at);
        let lobby = self.pods[at].lobby.as_mut().unwrap();
        if !is_due {
            lobby.answers = answers;
            return;
        }
        lobby.answers.fill(None);
        lobby.decides_at = self.now + TICK + self.random.below(2 * SECOND);
        let incarnation = lobby.incarnation;
        if self.looks_again(at) {
            return;
        }
        let has_backup = self.backup().is_some();
        let step = self.choose(at, &answers);
        let lobby = self.pods[at].lobby.as_mut().unwrap();
        match (step, lobby.holding) {
            (Step::Take(start::Origin::Initial), _) if has_backup => {
                self.failure = Some(format!("{} bootstraps beside a backup", NAMES[at]));
            }
            (Step::Take(start::Origin::Initial), _) => {
                self.start(at, Some((FOUNDER, incarnation, incarnation)))
            }
            (Step::Take(start::Origin::Own), _) => self.start(at, None),
            (Step::Retire, DiskState::Data(uuid)) => {
                lobby.holding = DiskState::Obsolete(uuid);
                self.note_removal(at);
            }
            (Step::Wait(Discovery(Obstacle::OtherCluster(_))), _) => {
                self.pods[at].notes.met_other =
                    self.pods[at].volume.as_ref().map(|volume| volume.incarnation);
            }
            (Step::Wait(Discovery(Obstacle::NoLeader(_))), _) => {
                self.has_advised_founding |= lost_majority(&self.settings.token, &answers).is_some();
            }
            (Step::Take(start::Origin::Discovered { leader, uuid }), _) => {
                self.ask_for_admission(at, incarnation, leader, uuid)
            }
            _ => {}
        }
    }

    /// The cluster whose backup is in the location of this installation.
    pub fn backup(&self) -> Option<u128> {
        self.served.filter(|_| self.settings.has_backup)
    }

    /// Makes the decision of the binary, and answers its questions.
    fn choose(&self, at: usize, answers: &[Option<PeerReport>]) -> Step {
        let mut evidence = self.pods[at].own_evidence(at);
        loop {
            match start::choose(&evidence) {
                Step::Ask(Question::Peers) => evidence.standings = Some(answers.to_vec()),
                Step::Ask(Question::Backup) => {
                    let owner = self.backup().filter(|_| self.bug != Some(Bug::IgnoresBackup));
                    evidence.backup = owner.map_or(Backup::NotFound, Backup::Of);
                }
                step @ (Step::Take(_) | Step::Wait(_) | Step::Retire) => return step,
                step => panic!("{} chooses {step:?}", NAMES[at]),
            }
        }
    }

    fn ask_for_admission(&mut self, at: usize, incarnation: u128, leader: usize, uuid: u128) {
        if self
            .status(leader)
            .is_none_or(|status| status.cluster.uuid != uuid)
        {
            return;
        }
        let request = AdminRequest::Register(MemberRecord {
            name: NAMES[at].to_owned(),
            peer_addresses: vec![format!("{}:1", NAMES[at])],
            incarnation,
            ..MemberRecord::default()
        });
        let (id, deadline) = (self.number(), self.now + 5 * SECOND);
        self.admissions.insert(id, (at, incarnation));
        self.step(
            leader,
            Input::Admin {
                id,
                request,
                deadline,
            },
        );
    }

    /// Leaves the lobby; with a new volume if its ID, cluster and incarnation are given.
    fn start(&mut self, at: usize, new: Option<(u64, u128, u128)>) {
        if self.looks_again(at) {
            return;
        }
        let settings = self.pods[at].settings.clone().unwrap();
        let lobby = self.pods[at].lobby.take().unwrap();
        if let Some((id, cluster, incarnation)) = new {
            let mut volume = Volume::new(id, &settings.token, cluster, incarnation);
            if !self.is_rolled_back && id != FOUNDER {
                volume.earlier = lobby.earlier;
            }
            if let Some(old) = self.pods[at].volume.replace(volume) {
                self.rejoined += 1;
                if lobby.holding != DiskState::Obsolete(cluster) {
                    self.failure = Some(format!("{} writes over data that is not obsolete", NAMES[at]));
                }
                self.discard(old, &lobby.history);
            }
        }
        let boot = self.number();
        let pod = &mut self.pods[at];
        pod.remembers = settings.can_remember && self.bug != Some(Bug::Forgets);
        pod.notes.met_other = None;
        pod.run(NAMES[at], boot, self.now);
    }

    fn run(&mut self, at: usize) {
        let Some(running) = &mut self.pods[at].running else {
            return;
        };
        let flushed = self.random.one_in(100).then(|| running.flush());
        for input in flushed.into_iter().chain(running.sync()) {
            self.step(at, input);
        }
        self.step(at, Input::Tick);
        let Some(status) = self.status(at) else { return };
        if !status.connected && self.random.one_in(40) {
            let answers: Vec<_> = (0..NAMES.len()).map(|other| self.answer(at, other)).collect();
            if discovery::next(at, &answers) == discovery::Step::Retire {
                return self.pods[at].stop(self.now + SECOND);
            }
        }
        let Pod {
            volume: Some(volume),
            settings: Some(settings),
            running: Some(running),
            ..
        } = &mut self.pods[at]
        else {
            return;
        };
        volume.is_named |= status.cluster.uuid != 0;
        running.serves |= is_formed(&settings.wanted(), &status);
        if running.serves && *self.served.get_or_insert(volume.cluster) != volume.cluster {
            self.failure = Some(format!("two clusters: {} serves another one", NAMES[at]));
        }
    }

    pub fn propose(&mut self, at: usize, command: Command) {
        let seq = self.counter;
        let member = self.pods[at].volume.as_ref().unwrap().id;
        let origin = Origin { member, boot: 0, seq };
        let command = LogEntry::new(origin, command).encode();
        let (seq, deadline) = (self.number(), self.now + 5 * SECOND);
        self.step(
            at,
            Input::Propose(vec![Proposal {
                seq,
                command,
                deadline,
            }]),
        );
    }

    fn step(&mut self, at: usize, input: Input) {
        let (now, is_reachable) = (self.now, self.is_reachable(at));
        let Pod {
            volume: Some(volume),
            running: Some(running),
            ..
        } = &mut self.pods[at]
        else {
            return;
        };
        let (cluster, before) = (volume.cluster, running.assembly.apply.machine().revision());
        let (effects, replies) = running.step(volume, now, input);
        let puts = replies
            .iter()
            .filter(|reply| reply.origin.boot == 0 && reply.revision > before);
        let puts = puts.filter(|reply| matches!(reply.result, Ok(kvorum_model::Reply::Put(_))));
        self.acknowledged.extend(puts.map(|reply| reply.origin.seq));
        for effect in effects {
            match effect {
                Effect::Send(message) if is_reachable => self.messages.push((cluster, message)),
                Effect::SendSnapshot(message) => {
                    let state = self.pods[at]
                        .running
                        .as_mut()
                        .unwrap()
                        .built
                        .remove(&message.to)
                        .unwrap();
                    let arrives_at = now + self.random.below(3 * SECOND);
                    self.transfers.push(Transfer {
                        cluster,
                        message,
                        state,
                        arrives_at,
                    });
                }
                Effect::AdminDone { id, result } => {
                    let (joiner, incarnation) = self.admissions.remove(&id).unwrap();
                    let waits = self.pods[joiner]
                        .lobby
                        .as_ref()
                        .is_some_and(|lobby| lobby.incarnation == incarnation);
                    if let Ok(AdminReply::Known(member) | AdminReply::Changed(Some(member))) = result
                        && waits
                        && !self.random.one_in(5)
                    {
                        let leader = self.pods[at]
                            .running
                            .as_ref()
                            .unwrap()
                            .assembly
                            .apply
                            .machine()
                            .reader();
                        self.pods[joiner].lobby.as_mut().unwrap().history =
                            History::of(&leader.view()).unwrap();
                        self.start(joiner, Some((member, cluster, incarnation)));
                    }
                }
                Effect::Removed => {
                    let status = self.status(at).unwrap();
                    if !status.configuration.contains(status.id) {
                        self.note_removal(at);
                    }
                    return self.pods[at].stop(now + SECOND);
                }
                Effect::Fatal(_) if self.is_rolled_back => return self.pods[at].stop(now + SECOND),
                Effect::Fatal(why) => self.failure = Some(format!("{} stops: {why}", NAMES[at])),
                Effect::PeerLostData(id) if !self.is_rolled_back => {
                    self.failure = Some(format!("member {id} came back without its data"))
                }
                _ => {}
            }
        }
    }
}
