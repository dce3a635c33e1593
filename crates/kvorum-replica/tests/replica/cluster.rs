//! Three replicas that wake only when they ask for it, with an election timeout of ten seconds.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_model::{Command, LogEntry, MemberRecord, Origin};
use kvorum_mvcc::{ClusterState, MemStore};
use kvorum_raft::{Entry, Micros};
use kvorum_replica::{
    AdminRequest, ApplyDriver, Effect, Input, LeaseAsk, LeaseCall, PeerMessage, Proposal, ReadFailure,
    ReadRequest, Replica, WriteFailure,
};

use crate::common::founder;

pub const SECOND: Micros = 1_000_000;
/// How long a caller waits for its answer.
pub const PATIENCE: Micros = 40 * SECOND;
const LEASE: i64 = 5;

pub struct Member {
    pub replica: Replica,
    pub applier: ApplyDriver<MemStore>,
    unapplied: VecDeque<Vec<Entry>>,
    /// The reports that have not woken the replica.
    mailbox: Vec<Input>,
    pub timer_wakes: u64,
    /// How long each write of the log takes.
    pub write_time: Micros,
    /// What the replica has last told its peer connections.
    pub announced: Arc<ClusterState>,
}

impl Member {
    fn new(id: u64) -> Member {
        let (replica, applier) = founder(id, 10);
        Member {
            replica,
            applier,
            unapplied: VecDeque::new(),
            mailbox: Vec::new(),
            timer_wakes: 0,
            write_time: 0,
            announced: Arc::default(),
        }
    }
}

pub struct Cluster {
    pub members: Vec<Member>,
    pub now: Micros,
    next_id: u64,
    /// Successful answers to reads, lease calls and administrators.
    pub answers: usize,
    /// Reads and lease calls that have reached their deadline.
    pub timeouts: usize,
    /// The callers' writes that were refused because of overload.
    pub overloaded: usize,
    /// How long each message travels.
    pub latency: Micros,
    /// Selects the messages that never arrive.
    pub loses: fn(&PeerMessage) -> bool,
    /// Messages and completed writes with their times and members, earliest first.
    in_flight: VecDeque<(Micros, usize, Input)>,
}

impl Cluster {
    pub fn new() -> Cluster {
        let cluster = Cluster::with_latency(0);
        assert!(cluster.members.iter().all(|member| member.replica.is_idle()));
        cluster
    }

    pub fn with_latency(latency: Micros) -> Cluster {
        let mut cluster = Cluster::starting(latency);
        cluster.pass(90 * SECOND);
        cluster
    }

    /// A cluster before its first election.
    pub fn starting(latency: Micros) -> Cluster {
        Cluster {
            members: [1, 2, 3].map(Member::new).into(),
            now: 0,
            next_id: 0,
            answers: 0,
            timeouts: 0,
            overloaded: 0,
            latency,
            loses: |_| false,
            in_flight: VecDeque::new(),
        }
    }

    pub fn leader(&self) -> usize {
        self.members
            .iter()
            .position(|member| member.replica.is_leader())
            .unwrap()
    }

    /// The appliers wait for [`Cluster::apply`].
    pub fn step(&mut self, at: usize, input: Input) {
        let mut inputs = VecDeque::from([(at, input)]);
        while let Some((at, input)) = inputs.pop_front() {
            let member = &mut self.members[at];
            let mut effects = Vec::new();
            for input in member.mailbox.drain(..).chain([input]) {
                member.replica.step(self.now, input, &mut effects);
            }
            for effect in effects {
                let mut delay = |time: Micros, at: usize, input: Input| {
                    let place = self
                        .in_flight
                        .partition_point(|(due, ..)| *due <= self.now + time);
                    self.in_flight.insert(place, (self.now + time, at, input));
                };
                match effect {
                    Effect::Persist(persist) if member.write_time > 0 => {
                        delay(member.write_time, at, Input::Persisted(persist.seq));
                    }
                    Effect::Persist(persist) => inputs.push_back((at, Input::Persisted(persist.seq))),
                    Effect::Send(message) if (self.loses)(&message) => {}
                    Effect::Send(message) if self.latency > 0 => {
                        delay(self.latency, message.to as usize - 1, Input::Peer(message));
                    }
                    Effect::Send(message) => {
                        inputs.push_back((message.to as usize - 1, Input::Peer(message)))
                    }
                    Effect::ClusterChanged(cluster) => member.announced = cluster,
                    Effect::Apply(entries) => member.unapplied.push_back(entries),
                    Effect::ReadsReady(_) | Effect::AdminDone { result: Ok(_), .. } => self.answers += 1,
                    Effect::ReadsFailed {
                        why: ReadFailure::TimedOut,
                        ..
                    } => self.timeouts += 1,
                    Effect::LeasesDone(done) if done[0].1 == Err(ReadFailure::TimedOut) => self.timeouts += 1,
                    Effect::LeasesDone(done) => self.answers += usize::from(done[0].1.is_ok()),
                    Effect::WritesFailed {
                        seqs,
                        why: WriteFailure::Overloaded,
                    } => self.overloaded += seqs.len(),
                    _ => {}
                }
            }
        }
    }

    /// Returns how many reports have woken a replica.
    pub fn apply(&mut self) -> usize {
        let mut wakes = 0;
        while let Some(at) = self
            .members
            .iter()
            .position(|member| !member.unapplied.is_empty())
        {
            let member = &mut self.members[at];
            let entries = member.unapplied.pop_front().unwrap();
            let report = member.applier.apply(entries).unwrap().report;
            if report.is_routine() && !member.replica.awaits_applier() {
                member.mailbox.push(Input::Applied(report));
            } else {
                wakes += 1;
                self.step(at, Input::Applied(report));
            }
        }
        wakes
    }

    pub fn pass(&mut self, time: Micros) {
        let end = self.now + time;
        while self.now < end {
            self.apply();
            let deadlines = self.members.iter().map(|member| member.replica.next_deadline());
            let (deadline, at) = deadlines.zip(0..).min().unwrap();
            if let Some((arrival, to, input)) = self
                .in_flight
                .pop_front_if(|(arrival, ..)| *arrival <= deadline.min(end))
            {
                self.now = self.now.max(arrival);
                self.step(to, input);
                continue;
            }
            self.now = deadline.clamp(self.now + 1, end);
            if deadline <= end {
                self.members[at].timer_wakes += 1;
                self.step(at, Input::Tick);
            }
        }
    }

    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn propose(&mut self, at: usize, command: Command) {
        self.propose_together(at, &LogEntry::new(Origin::default(), command), 1);
    }

    /// Proposes `count` copies of an entry in one step.
    pub fn propose_together(&mut self, at: usize, entry: &LogEntry, count: usize) {
        let proposals = (0..count).map(|_| Proposal {
            seq: self.next_id(),
            command: entry.encode(),
            deadline: self.now + PATIENCE,
        });
        let input = Input::Propose(proposals.collect());
        self.step(at, input);
    }

    /// A write that changes neither leases nor members.
    pub fn write(&mut self, at: usize) {
        self.propose(at, Command::Compact(1));
    }

    pub fn read(&mut self, at: usize) {
        let read = ReadRequest {
            id: self.next_id(),
            deadline: self.now + PATIENCE,
        };
        self.step(at, Input::Read(vec![read]));
    }

    pub fn grant(&mut self) {
        self.propose(self.leader(), Command::LeaseGrant { id: LEASE, ttl_s: 60 });
        self.apply();
    }

    pub fn renew(&mut self, at: usize) {
        self.renew_together(at, &[PATIENCE]);
    }

    /// One batch, with a renewal for each timeout.
    pub fn renew_together(&mut self, at: usize, timeouts: &[Micros]) {
        let calls = timeouts.iter().map(|timeout| LeaseCall {
            id: self.next_id(),
            lease: LEASE,
            ask: LeaseAsk::KeepAlive,
            deadline: self.now + timeout,
        });
        let input = Input::Leases(calls.collect());
        self.step(at, input);
    }

    /// Adds a learner that is to become a voter.
    pub fn join(&mut self) {
        let id = self.members.len() as u64 + 1;
        self.members.push(Member::new(id));
        self.administer(AdminRequest::AddLearner(MemberRecord {
            id,
            name: format!("n{id}"),
            incarnation: id.into(),
            promote_when_ready: true,
            ..MemberRecord::default()
        }));
    }

    pub fn administer(&mut self, request: AdminRequest) {
        let input = Input::Admin {
            id: self.next_id(),
            request,
            deadline: self.now + PATIENCE,
        };
        self.step(self.leader(), input);
    }
}
