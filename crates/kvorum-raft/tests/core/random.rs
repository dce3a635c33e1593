//! Random schedules: thousands of steps of loss, duplication, delay, partition, crash, slow disks, membership
//! changes, transfers and reads, each step judged by the oracle. At the end the faults stop, and the cluster
//! must have a leader, commit, serve reads, leave a joint configuration and bring every member up to date.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;

use crate::harness::*;
use bytes::Bytes;
use kvorum_raft::*;
use kvorum_testkit::Random;

/// One of `items`, if there are any.
fn pick<T: Copy>(random: &mut Random, items: &[T]) -> Option<T> {
    (!items.is_empty()).then(|| *random.pick(items))
}

struct World {
    random: Random,
    cluster: Cluster,
    token: Token,
    next_id: MemberId,
    /// How rough this world is: one message in so many is lost.
    loss: u64,
    crashes: u64,
    /// Twice the mean time between two actions.
    haste: Micros,
    /// T_min.
    timeout: Micros,
    seed: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let founders = [1, 2, 3, 3, 3, 4, 5][random.below(7) as usize];
        let mut world = World {
            cluster: Cluster::new(),
            token: 0,
            next_id: founders + 1,
            loss: [6, 20, 200][random.below(3) as usize],
            crashes: [150, 600, 5000][random.below(3) as usize],
            haste: 0,
            timeout: [30, 60, 120][random.below(3) as usize] * MS,
            seed,
            random,
        };
        world.haste = world.timeout / [200, 100, 50][world.random.below(3) as usize];
        let template = world.settings();
        let founders = (1..=founders)
            .map(|id| Options {
                id,
                ..template.clone()
            })
            .collect();
        world.cluster.found(founders);
        let ids: Vec<_> = world.cluster.nodes.keys().copied().collect();
        for id in ids {
            world.surround(id);
        }
        world
    }

    fn settings(&mut self) -> Options {
        let random = &mut self.random;
        Options {
            seed: self.seed,
            pre_vote: !random.one_in(4),
            lease_reads: random.one_in(2),
            election_timeout: self.timeout,
            heartbeat_interval: self.timeout / 6,
            append_bytes_max: [40, 200, 4000][random.below(3) as usize],
            append_entries_max: usize::MAX,
            check_quorum: 0,
            window_messages: 1 + random.below(4) as usize,
            window_bytes: [100, 1000][random.below(2) as usize],
            cache_bytes_max: [0, 150, 1000][random.below(3) as usize],
            apply_bytes_max: [40, 1000][random.below(2) as usize],
            uncommitted_bytes_max: 2000,
            promote_lag_bytes: 200,
            retain_bytes_max: [0, 300, 3000][random.below(3) as usize],
            ..options(1)
        }
    }

    fn surround(&mut self, id: MemberId) {
        let rate = 990_500 + self.random.below(19_000);
        let tail = [None, Some(1), Some(3)][self.random.below(3) as usize];
        let node = self.cluster.nodes.get_mut(&id).unwrap();
        node.auto = Auto::NONE;
        node.rate_ppm = rate;
        node.recover_tail = tail;
    }

    fn ids(&self, up: bool) -> Vec<MemberId> {
        let nodes = self.cluster.nodes.iter();
        nodes
            .filter(|(_, node)| node.raft.is_some() == up)
            .map(|(&id, _)| id)
            .collect()
    }

    fn act(&mut self) {
        self.cluster.now += self.random.below(self.haste);
        self.cluster.tick_due();
        self.cluster.run_queue();
        let up = self.ids(true);
        match self.random.below(100) {
            0..50 => {
                // The more is on its way, the more arrives: delays stay bounded.
                for _ in 0..=self.cluster.flights.len() / 8 {
                    self.flight();
                }
            }
            50..78 => self.work(&up),
            78..88 => self.ask(&up),
            88..90 => {
                if let Some(id) = pick(&mut self.random, &up) {
                    self.cluster.flush(id);
                }
            }
            90..92 => self.link(),
            92 => self.pause(&up),
            93 => {
                if let (Some(id), Some(peer)) = (pick(&mut self.random, &up), pick(&mut self.random, &up)) {
                    // The peer is up: a firewall refuses the connection.
                    self.cluster.announce(peer);
                    self.cluster.refuse(id, peer);
                }
            }
            _ => self.crash_or_restart(&up),
        }
        self.cluster.run_queue();
    }

    /// One process stops, or those that stopped go on; or everything stands still for a while.
    fn pause(&mut self, up: &[MemberId]) {
        match self.random.below(6) {
            0 => self.cluster.now += self.random.below(3 * self.timeout),
            1 | 2 => {
                let leader = self.cluster.leader().filter(|_| !self.random.one_in(3));
                self.cluster.paused.extend(leader.or(pick(&mut self.random, up)));
            }
            _ => self.cluster.paused.clear(),
        }
    }

    fn flight(&mut self) {
        let count = self.cluster.flights.len() as u64;
        if count == 0 {
            return;
        }
        let at = if self.random.one_in(4) {
            self.random.below(count)
        } else {
            self.random.below(count.min(4))
        };
        if self
            .cluster
            .paused
            .contains(&self.cluster.flights[at as usize].message.to)
        {
            return;
        }
        let flight = self.cluster.flights.remove(at as usize);
        if self.random.one_in(self.loss) {
            return self.cluster.lose(flight);
        }
        if !flight.snapshot && self.random.one_in(20) {
            self.cluster.flights.push(flight.clone());
        }
        self.cluster.deliver(flight);
    }

    fn work(&mut self, up: &[MemberId]) {
        let busy: Vec<_> = up.iter().copied().filter(|&id| self.has_work(id)).collect();
        let Some(id) = pick(&mut self.random, &busy) else {
            return;
        };
        match self.random.below(8) {
            0..4 => (0..=self.random.below(3)).for_each(|_| self.cluster.persist(id)),
            4 | 5 => self.cluster.apply(id),
            6 => self.cluster.fetch(id),
            _ => {
                self.cluster.build(id);
                self.cluster.install(id);
            }
        }
    }

    fn ask(&mut self, up: &[MemberId]) {
        // Whoever believes that it leads, deposed ones included, more often than others.
        let leads = |id: &MemberId| self.cluster.nodes[id].raft().is_leader();
        let leaders: Vec<_> = up.iter().copied().filter(leads).collect();
        let asked = if self.random.one_in(4) {
            pick(&mut self.random, up)
        } else {
            pick(&mut self.random, &leaders)
        };
        let Some(id) = asked else { return };
        self.token += 1;
        let token = self.token;
        let input = match self.random.below(20) {
            0..12 => {
                let count = 1 + self.random.below(4);
                let data = |_| Bytes::from(vec![token as u8; self.random.below(30) as usize]);
                Input::Propose {
                    token,
                    commands: (0..count).map(data).collect(),
                }
            }
            12..17 => Input::Read { token },
            17 | 18 => match self.change(id) {
                Some(changes) => Input::ChangeConfig {
                    token,
                    changes,
                    context: Bytes::new(),
                },
                None => return,
            },
            _ => {
                let members: Vec<_> = self.cluster.nodes.keys().copied().collect();
                Input::TransferTo(pick(&mut self.random, &members).unwrap())
            }
        };
        self.cluster.input(id, input);
    }

    /// One to three changes that may make sense; at most seven members live at once.
    fn change(&mut self, leader: MemberId) -> Option<Vec<MemberChange>> {
        let configuration = self.cluster.nodes[&leader].raft().latest_configuration().clone();
        let voters: Vec<_> = configuration.voters.iter().copied().collect();
        let learners: Vec<_> = configuration.learners.iter().copied().collect();
        let mut changes = Vec::new();
        for _ in 0..=self.random.below(3) {
            match self.random.below(6) {
                0 | 1 if configuration.members().len() < 7 && self.next_id < 40 => {
                    let id = self.spare(leader);
                    changes.push(MemberChange::AddLearner(id));
                }
                2 | 3 => changes.extend(pick(&mut self.random, &learners).map(MemberChange::Promote)),
                4 => changes.extend(pick(&mut self.random, &voters).map(MemberChange::Demote)),
                _ => {
                    let members: Vec<_> = configuration.members().into_iter().collect();
                    changes.extend(pick(&mut self.random, &members).map(MemberChange::Remove));
                }
            }
        }
        (!changes.is_empty()).then_some(changes)
    }

    /// A member that belongs to no cluster yet; a new one if there is none.
    fn spare(&mut self, leader: MemberId) -> MemberId {
        let raft = self.cluster.nodes[&leader].raft();
        let (latest, committed) = (raft.latest_configuration(), raft.committed_configuration());
        let known = |id| {
            [latest, committed]
                .iter()
                .any(|it| it.contains(id) || it.removed.contains(&id))
        };
        if let Some(&spare) = self.cluster.nodes.keys().find(|&&id| !known(id)) {
            return spare;
        }
        let id = self.next_id;
        self.next_id += 1;
        let lease_reads = self.cluster.nodes[&leader].options.lease_reads;
        let options = Options {
            id,
            lease_reads,
            ..self.settings()
        };
        self.cluster.add(options, 0, Vec::new());
        self.surround(id);
        id
    }

    fn link(&mut self) {
        let ids: Vec<_> = self.cluster.nodes.keys().copied().collect();
        if self.random.one_in(2) {
            self.cluster.cuts.clear();
        } else if self.random.one_in(3) {
            // Everyone against one, often the leader, one way or both.
            let one = match self.cluster.leader() {
                Some(leader) if !self.random.one_in(3) => leader,
                _ => pick(&mut self.random, &ids).unwrap(),
            };
            let ways = self.random.below(3);
            for &id in &ids {
                if ways != 0 {
                    self.cluster.cuts.insert((one, id));
                }
                if ways != 1 {
                    self.cluster.cuts.insert((id, one));
                }
            }
        } else if self.random.one_in(3) {
            let (a, b) = (
                pick(&mut self.random, &ids).unwrap(),
                pick(&mut self.random, &ids).unwrap(),
            );
            self.cluster.cuts.insert((a, b));
        }
    }

    fn crash_or_restart(&mut self, up: &[MemberId]) {
        let down = self.ids(false);
        if let Some(id) = pick(&mut self.random, &down)
            && self.random.one_in(3)
        {
            self.cluster.restart(id).unwrap();
        } else if self.random.one_in((self.crashes / 12).max(1))
            && let Some(id) = pick(&mut self.random, up)
        {
            let keep = self.random.below(4) as usize;
            self.cluster.events.push(format!("{id}: crash"));
            self.cluster.crash(id, keep);
        }
    }

    /// Faults are over: soon one leader, fresh commits, no joint configuration, no stuck member.
    fn heal(&mut self) {
        self.cluster.cuts.clear();
        self.cluster.paused.clear();
        for id in self.ids(false) {
            self.cluster.restart(id).unwrap();
        }
        let ids: Vec<_> = self.cluster.nodes.keys().copied().collect();
        for id in ids {
            self.cluster.nodes.get_mut(&id).unwrap().auto = Auto::ALL;
            for _ in 0..1000 {
                self.cluster.persist(id);
                self.cluster.apply(id);
                self.cluster.fetch(id);
                self.cluster.build(id);
                self.cluster.install(id);
                self.cluster.run_queue();
            }
            self.cluster.build(id);
            self.cluster.run_queue();
        }
        for round in 0.. {
            self.cluster.run(200);
            self.token += 1;
            let token = self.token;
            if let Some(leader) = self.cluster.leader() {
                self.cluster.input(
                    leader,
                    Input::Propose {
                        token,
                        commands: vec![Bytes::from_static(b"end")],
                    },
                );
                self.cluster.run(50);
                if self.has_converged(leader) {
                    break;
                }
            }
            assert!(round < 100, "no convergence: {:#?}", self.statuses());
        }
        // Reads, on every member that belongs to the cluster.
        let leader = self.cluster.leader().unwrap();
        let members = self.cluster.nodes[&leader]
            .raft()
            .latest_configuration()
            .members();
        let before = self.cluster.oracle.reads_ready;
        for (offset, &id) in (1..).zip(&members) {
            self.cluster.input(
                id,
                Input::Read {
                    token: self.token + offset,
                },
            );
        }
        self.cluster.run(200);
        assert_eq!(
            self.cluster.oracle.reads_ready - before,
            members.len() as u64,
            "{:#?}",
            self.statuses()
        );
    }

    fn has_work(&self, id: MemberId) -> bool {
        let node = &self.cluster.nodes[&id];
        let (writes, applies) = (node.writes.len(), node.applies.len());
        writes + applies + node.fetches.len() + node.installs.len() + node.builds.len() > 0
    }

    fn has_converged(&self, leader: MemberId) -> bool {
        let raft = self.cluster.nodes[&leader].raft();
        let (commit, configuration) = (raft.commit(), raft.latest_configuration());
        let member = |id: &MemberId| {
            let member = self.cluster.nodes[id].raft();
            member.commit() == commit && member.applied() == commit && member.leader() == leader
        };
        commit == raft.last().index
            && raft.is_leader()
            && !configuration.is_joint()
            && configuration.members().iter().all(member)
    }

    fn statuses(&self) -> Vec<Status> {
        self.cluster
            .nodes
            .values()
            .filter_map(|node| node.raft.as_ref())
            .map(Raft::status)
            .collect()
    }
}

fn run_seed(seed: u64, steps: u64) -> World {
    let mut world = World::new(seed);
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
        for _ in 0..steps {
            world.act();
        }
        world.heal();
    }));
    if let Err(panic) = result {
        let events = &world.cluster.events;
        for event in events.iter().skip(events.len().saturating_sub(60)) {
            eprintln!("{event}");
        }
        eprintln!("seed {seed}");
        std::panic::resume_unwind(panic);
    }
    world
}

/// What happened how often, by the first words of the events.
fn count(events: &[String], marks: &mut BTreeMap<&'static str, usize>) {
    for mark in MARKS {
        let count = events
            .iter()
            .filter(|event| event.split_once(": ").unwrap().1.starts_with(mark))
            .count();
        *marks.entry(mark).or_default() += count;
    }
}

/// Each of these must be reached by the schedules together.
const MARKS: [&str; 17] = [
    "committed",
    "Leader in",
    "PreCandidate in",
    "Candidate in",
    "accepted",
    "unknown",
    "refused",
    "read",
    "configuration",
    "needs a snapshot",
    "sends",
    "installs",
    "purges",
    "removed",
    "crash",
    "transfer",
    "lease read",
];

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// `RANDOM_SEED` and `RANDOM_SEEDS` choose other worlds, `RANDOM_STEPS` their length.
#[test]
fn random_schedules_keep_every_invariant() {
    let first = number("RANDOM_SEED", 1);
    let mut marks = BTreeMap::new();
    let seeds = kvorum_testkit::count_from("RANDOM_SEEDS", 100);
    for seed in first..first + seeds {
        let world = run_seed(seed, number("RANDOM_STEPS", 8000));
        count(&world.cluster.events, &mut marks);
        *marks.entry("cuts").or_default() += world.cluster.cut;
    }
    println!("{marks:#?}");
    let silent: Vec<_> = marks.iter().filter(|(_, count)| **count == 0).collect();
    assert!(seeds < 60 || silent.is_empty(), "never happened: {silent:?}");
}

/// The same seed and inputs give the same effects.
#[test]
fn random_schedules_repeat_exactly() {
    let events = |seed| {
        let mut world = World::new(seed);
        for _ in 0..4000 {
            world.act();
        }
        world.cluster.events
    };
    assert_eq!(events(5), events(5));
    assert_ne!(events(5), events(6));
}
