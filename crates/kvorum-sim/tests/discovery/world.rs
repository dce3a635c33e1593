//! Five pods, the network between them, their supervisor, and a writer.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::{Command, Envelope, MemberRecord, Origin, PutRequest};
use kvorum_node::discovery::{Holding, Obstacle, Step, is_formed, next};
use kvorum_node::{AdminReply, AdminRequest, Effect, Input, NodeStatus, PeerMessage, Proposal};
use kvorum_raft::Micros;
use kvorum_testkit::Random;

use crate::pod::{FOUNDER, NAMES, Pod, Settings, Volume};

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

    pub fn status(&self, at: usize) -> Option<NodeStatus> {
        Some(self.pods[at].running.as_ref()?.replica.node.status())
    }

    /// The ordinal and status of the leader with the highest term, once it has applied its log.
    pub fn leader(&self) -> Option<(usize, NodeStatus)> {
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
            let is_for = |volume: &Volume| (volume.cluster, volume.id) == (cluster, message.to);
            let receiver = self
                .pods
                .iter()
                .position(|pod| pod.volume.as_ref().is_some_and(is_for));
            if let Some(at) = receiver.filter(|at| self.is_reachable(*at)) {
                self.step(at, Input::Peer(message));
            }
        }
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
            self.pods[at].enter_lobby(&self.settings, incarnation, now + self.random.below(SECOND));
        }
    }

    fn answer(&self, at: usize, other: usize) -> Option<kvorum_node::discovery::Standing> {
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
        match (next(at, &answers), lobby.holding) {
            (Step::Found, _) => self.start(at, Some((FOUNDER, incarnation, incarnation))),
            (Step::Return, _) => self.start(at, None),
            (Step::Retire, Holding::Data(uuid)) => {
                lobby.holding = Holding::Obsolete(uuid);
                self.pods[at].volume.as_mut().unwrap().is_removed = true;
            }
            (Step::Wait(Obstacle::OtherCluster(_)), _) => {
                self.pods[at].volume.as_mut().unwrap().has_met_other = true
            }
            (Step::Join(leader, uuid), _) => self.ask_for_admission(at, incarnation, leader, uuid),
            _ => {}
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
        let (boot, pod) = (self.number(), &mut self.pods[at]);
        let settings = pod.settings.as_ref().unwrap();
        if let Some((id, cluster, incarnation)) = new {
            self.rejoined += u64::from(pod.volume.is_some());
            if pod.volume.as_ref().is_some_and(|old| old.cluster != cluster) {
                self.failure = Some(format!("{} deletes the data of another cluster", NAMES[at]));
            }
            pod.volume = Some(Volume::new(id, &settings.token, cluster, incarnation));
        }
        pod.remembers = settings.can_remember && self.bug != Some(Bug::Forgets);
        pod.volume.as_mut().unwrap().has_met_other = false;
        pod.run(NAMES[at], boot, self.now);
    }

    fn run(&mut self, at: usize) {
        let Some(running) = &mut self.pods[at].running else {
            return;
        };
        if let Some(input) = running.sync() {
            self.step(at, input);
        }
        self.step(at, Input::Tick);
        let Some(status) = self.status(at) else { return };
        if !status.connected && self.random.one_in(40) {
            let answers: Vec<_> = (0..NAMES.len()).map(|other| self.answer(at, other)).collect();
            if next(at, &answers) == Step::Retire {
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
        let command = Envelope {
            time_ms: 0,
            origin,
            session: None,
            caller: None,
            command,
        }
        .encode();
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
        let (cluster, before) = (volume.cluster, running.replica.apply.machine().revision());
        let (effects, replies) = running.step(now, input);
        let puts = replies
            .iter()
            .filter(|reply| reply.origin.boot == 0 && reply.revision > before);
        let puts = puts.filter(|reply| matches!(reply.result, Ok(kvorum_model::Reply::Put(_))));
        self.acknowledged.extend(puts.map(|reply| reply.origin.seq));
        for effect in effects {
            match effect {
                Effect::Send(message) if is_reachable => self.messages.push((cluster, message)),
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
                        self.start(joiner, Some((member, cluster, incarnation)));
                    }
                }
                Effect::Removed => {
                    let status = self.status(at).unwrap();
                    self.pods[at].volume.as_mut().unwrap().is_removed =
                        !status.configuration.contains(status.id);
                    return self.pods[at].stop(now + SECOND);
                }
                Effect::Fatal(why) => self.failure = Some(format!("{} stops: {why}", NAMES[at])),
                Effect::PeerLostData(id) => {
                    self.failure = Some(format!("member {id} came back without its data"))
                }
                _ => {}
            }
        }
    }
}
