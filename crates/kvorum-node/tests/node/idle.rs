//! Three replicas that wake only when they ask for it. Time stands still during requests, so no heartbeat or sweep can make up for a
//! lost wake-up.

use std::collections::VecDeque;

use kvorum_model::{Command, LogEntry, Origin};
use kvorum_mvcc::MemStore;
use kvorum_node::{
    AdminRequest, ApplyDriver, Effect, Input, LeaseAsk, LeaseCall, Node, Proposal, ReadRequest,
};
use kvorum_raft::{Entry, Micros};

use crate::common::founder;

const SECOND: Micros = 1_000_000;
const LEASE: i64 = 5;

struct Member {
    node: Node,
    applier: ApplyDriver<MemStore>,
    unapplied: VecDeque<Vec<Entry>>,
    /// The reports that have not woken the replica.
    mailbox: Vec<Input>,
    timer_wakes: u64,
}

impl Member {
    fn new(id: u64) -> Member {
        let (node, applier) = founder(id, 10);
        Member {
            node,
            applier,
            unapplied: VecDeque::new(),
            mailbox: Vec::new(),
            timer_wakes: 0,
        }
    }
}

struct Cluster {
    members: [Member; 3],
    now: Micros,
    next_id: u64,
    /// Successful answers to reads, lease calls and administrators.
    answers: usize,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster {
            members: [1, 2, 3].map(Member::new),
            now: 0,
            next_id: 0,
            answers: 0,
        };
        cluster.pass(90 * SECOND);
        assert!(cluster.members.iter().all(|member| member.node.is_idle()));
        cluster
    }

    fn leader(&self) -> usize {
        self.members
            .iter()
            .position(|member| member.node.is_leader())
            .unwrap()
    }

    /// Disks and the network are instant. The appliers wait for [`Cluster::apply`].
    fn step(&mut self, at: usize, input: Input) {
        let mut inputs = VecDeque::from([(at, input)]);
        while let Some((at, input)) = inputs.pop_front() {
            let member = &mut self.members[at];
            let mut effects = Vec::new();
            for input in member.mailbox.drain(..).chain([input]) {
                member.node.step(self.now, input, &mut effects);
            }
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => inputs.push_back((at, Input::Persisted(persist.seq))),
                    Effect::Send(message) => {
                        inputs.push_back((message.to as usize - 1, Input::Peer(message)))
                    }
                    Effect::Apply(entries) => member.unapplied.push_back(entries),
                    Effect::ReadsReady(_) | Effect::AdminDone { result: Ok(_), .. } => self.answers += 1,
                    Effect::LeasesDone(done) => self.answers += usize::from(done[0].1.is_ok()),
                    _ => {}
                }
            }
        }
    }

    /// Returns how many reports have woken a replica.
    fn apply(&mut self) -> usize {
        let mut wakes = 0;
        while let Some(at) = self
            .members
            .iter()
            .position(|member| !member.unapplied.is_empty())
        {
            let member = &mut self.members[at];
            let entries = member.unapplied.pop_front().unwrap();
            let report = member.applier.apply(entries).unwrap().report;
            if report.is_routine() && !member.node.awaits_applier() {
                member.mailbox.push(Input::Applied(report));
            } else {
                wakes += 1;
                self.step(at, Input::Applied(report));
            }
        }
        wakes
    }

    fn pass(&mut self, time: Micros) {
        let end = self.now + time;
        while self.now < end {
            self.apply();
            let deadlines = self.members.iter().map(|member| member.node.next_deadline());
            let (deadline, at) = deadlines.zip(0..).min().unwrap();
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
        let proposal = Proposal {
            seq: self.next_id(),
            command: LogEntry::new(Origin::default(), command.into()).encode(),
            deadline: self.now + SECOND,
        };
        self.step(at, Input::Propose(vec![proposal]));
    }

    /// A write that changes neither leases nor members.
    fn write(&mut self, at: usize) {
        self.propose(at, Command::Compact(1));
    }

    fn grant(&mut self) {
        self.propose(self.leader(), Command::LeaseGrant { id: LEASE, ttl_s: 60 });
        self.apply();
    }

    fn renew(&mut self, at: usize) {
        let call = LeaseCall {
            id: self.next_id(),
            lease: LEASE,
            ask: LeaseAsk::KeepAlive,
            deadline: self.now + SECOND,
        };
        self.step(at, Input::Leases(vec![call]));
    }

    fn administer(&mut self, request: AdminRequest) {
        let input = Input::Admin {
            id: self.next_id(),
            request,
            deadline: self.now + SECOND,
        };
        self.step(self.leader(), input);
    }

    #[track_caller]
    fn check_that_applying_answers(&mut self) {
        assert_eq!(self.answers, 0, "the request does not wait for an applier");
        self.apply();
        assert_eq!(std::mem::take(&mut self.answers), 1);
    }

    fn timer_wakes_in_a_second(&mut self, at: usize) -> u64 {
        let before = self.members[at].timer_wakes;
        self.pass(SECOND);
        self.members[at].timer_wakes - before
    }
}

#[test]
fn replica_sweeps_often_only_while_it_has_work() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        assert!(cluster.timer_wakes_in_a_second(at) <= 6);
        cluster.step(at, Input::Space { exhausted: true });
        assert!(cluster.timer_wakes_in_a_second(at) >= 15);
        cluster.step(at, Input::Space { exhausted: false });
        cluster.pass(30 * SECOND);
    }
}

#[test]
fn report_of_a_lone_write_waits_for_the_next_sweep() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        cluster.write(at);
        assert_eq!(cluster.apply(), 0);
        cluster.pass(SECOND / 19);
        for member in &cluster.members {
            let status = member.node.status();
            assert_eq!((status.applied, status.writes_waiting), (status.last.index, 0));
        }
    }
}

#[test]
fn applier_wakes_a_replica_with_a_waiting_read() {
    let mut cluster = Cluster::new();
    for at in 0..3 {
        cluster.write(cluster.leader());
        let read = ReadRequest {
            id: cluster.next_id(),
            deadline: cluster.now + SECOND,
        };
        cluster.step(at, Input::Read(vec![read]));
        cluster.check_that_applying_answers();
    }
}

#[test]
fn applier_wakes_a_leader_with_a_waiting_renewal() {
    let mut cluster = Cluster::new();
    cluster.grant();
    for at in 0..3 {
        cluster.write(at);
        cluster.renew(at);
        cluster.check_that_applying_answers();
    }
}

#[test]
fn applier_wakes_a_leader_with_a_change_of_members() {
    let mut cluster = Cluster::new();
    let follower = (cluster.leader() + 1) % 3;
    cluster.administer(AdminRequest::Remove(follower as u64 + 1));
    cluster.check_that_applying_answers();
}

#[test]
fn applier_wakes_all_replicas_with_the_first_entry_of_a_term() {
    let mut cluster = Cluster::new();
    cluster.administer(AdminRequest::Transfer(0));
    assert_eq!(cluster.apply(), 3);
}

#[test]
fn backlog_is_applied_to_its_end() {
    let mut cluster = Cluster::new();
    for _ in 0..20 {
        cluster.write(cluster.leader());
    }
    cluster.apply();
    for member in &cluster.members {
        assert_eq!(member.applier.applied(), member.node.raft().last());
    }
}

#[test]
fn idle_leader_ends_a_lease_within_one_sweep_of_its_deadline() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    // Each round meets the sweeps in another phase.
    for _ in 0..8 {
        cluster.grant();
        cluster.pass(60 * SECOND - 1);
        assert!(cluster.members[leader].node.is_idle());
        assert_eq!(cluster.members[leader].node.status().leases, 1);
        cluster.pass(SECOND / 19);
        assert_eq!(cluster.members[leader].node.status().leases, 0);
    }
}
