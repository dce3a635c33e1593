//! When the feature level rises. Three replicas with their state machines, and days of simulated time.

use std::collections::{BTreeMap, VecDeque};

use kvorum_model::{Command, LogEntry, Origin, Setting};
use kvorum_mvcc::{FEATURE_LEVEL, MemStore};
use kvorum_raft::{EntryKind, Micros};
use kvorum_replica::{ApplyDriver, Effect, Input, Proposal, Replica, Upgrade};

use crate::common::founder;

const OLD: u32 = FEATURE_LEVEL - 1;
const MINUTE: Micros = 60_000_000;
const HOUR: Micros = 60 * MINUTE;
/// Timeouts are a hundred times the usual ones, so that a day takes few steps.
const STEP: Micros = 10_000_000;

pub struct Cluster {
    pub members: BTreeMap<u64, (Replica, ApplyDriver<MemStore>)>,
    now: Micros,
    /// A member that gets no messages, and whose own are lost.
    away: u64,
    /// The commands in the log of member 1.
    written: Vec<Command>,
}

impl Cluster {
    /// A new cluster of a version that runs this level.
    pub fn new(level: u32) -> Cluster {
        let member = |id: u64| {
            let (mut replica, applier) = founder(id, 100);
            replica.run_as_level(level);
            (id, (replica, applier))
        };
        let mut cluster = Cluster {
            members: (1..=3).map(member).collect(),
            now: 0,
            away: 0,
            written: Vec::new(),
        };
        cluster.pass(20 * MINUTE);
        cluster
    }

    /// A cluster of the old version whose members all run the new one since five minutes.
    fn upgraded() -> Cluster {
        let mut cluster = Cluster::new(OLD);
        (1..=3).for_each(|id| cluster.run_as(id, FEATURE_LEVEL));
        cluster
    }

    fn run_as(&mut self, id: u64, level: u32) {
        self.members.get_mut(&id).unwrap().0.run_as_level(level);
        self.pass(5 * MINUTE);
    }

    fn pass(&mut self, time: Micros) {
        for _ in 0..time / STEP {
            self.now += STEP;
            (1..=3).for_each(|id| self.step(id, Input::Tick));
        }
    }

    pub fn step(&mut self, id: u64, input: Input) {
        let mut inputs = VecDeque::from([(id, input)]);
        while let Some((id, input)) = inputs.pop_front() {
            let ((replica, applier), mut effects) = (self.members.get_mut(&id).unwrap(), Vec::new());
            replica.step(self.now, input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        let entries = persist
                            .entries
                            .iter()
                            .filter(|entry| id == 1 && entry.kind == EntryKind::Command);
                        let commands =
                            entries.map(|entry| LogEntry::decode(entry.data.clone()).unwrap().command);
                        self.written.extend(commands);
                        inputs.push_back((id, Input::Persisted(persist.seq)));
                    }
                    Effect::Apply(entries) => {
                        inputs.push_back((id, Input::Applied(applier.apply(entries).unwrap().report)));
                    }
                    Effect::Send(message) if ![id, message.to].contains(&self.away) => {
                        inputs.push_back((message.to, Input::Peer(message)));
                    }
                    _ => {}
                }
            }
        }
    }

    pub fn leader(&self) -> u64 {
        let leaders = self
            .members
            .iter()
            .filter(|(id, (replica, _))| **id != self.away && replica.is_leader());
        leaders.map(|(id, _)| *id).next().unwrap()
    }

    pub fn follower(&self) -> u64 {
        self.leader() % 3 + 1
    }

    fn upgrade(&self) -> Upgrade {
        Upgrade::of(&self.members[&self.leader()].0.status())
    }

    fn hours_left(&self) -> Option<u64> {
        let time_ms = self.members[&self.leader()].0.status().time_ms;
        Some(self.upgrade().finishes_in_ms(time_ms)?.div_ceil(HOUR / 1000))
    }

    /// An operator's command, through a follower.
    pub fn propose(&mut self, command: Command) {
        let envelope = LogEntry {
            time_ms: 0,
            origin: Origin::default(),
            once: None,
            caller: None,
            command,
        };
        let proposal = Proposal {
            seq: self.now,
            command: envelope.encode(),
            deadline: self.now + MINUTE,
        };
        self.step(self.follower(), Input::Propose(vec![proposal]));
        self.pass(MINUTE);
    }
}

#[test]
fn new_cluster_starts_at_the_newest_level() {
    let cluster = Cluster::new(FEATURE_LEVEL);
    assert_eq!(
        cluster.written[0],
        Command::ClusterSetting(Setting::FeatureLevel(FEATURE_LEVEL))
    );
    assert_eq!(
        (cluster.upgrade().level, cluster.hours_left()),
        (FEATURE_LEVEL, None)
    );
}

#[test]
fn level_rises_a_day_after_the_last_member_was_upgraded() {
    let mut cluster = Cluster::new(OLD);
    (1..=2).for_each(|id| cluster.run_as(id, FEATURE_LEVEL));
    cluster.pass(25 * HOUR);
    let upgrade = cluster.upgrade();
    assert_eq!(
        (upgrade.level, &upgrade.older, upgrade.finish()),
        (OLD, &vec![3], None)
    );
    cluster.run_as(3, FEATURE_LEVEL);
    assert_eq!(cluster.hours_left(), Some(24));
    cluster.pass(24 * HOUR - 10 * MINUTE);
    assert_eq!((cluster.upgrade().level, cluster.hours_left()), (OLD, Some(1)));
    cluster.pass(20 * MINUTE);
    assert_eq!(
        (cluster.upgrade().level, cluster.hours_left()),
        (FEATURE_LEVEL, None)
    );
}

#[test]
fn wait_continues_under_another_leader_and_is_kept_in_the_log() {
    let mut cluster = Cluster::upgraded();
    cluster.pass(12 * HOUR);
    let applied_ms = cluster.members[&1].1.machine().time_ms();
    let left_after_restart = cluster.upgrade().finishes_in_ms(applied_ms).unwrap();
    assert!(left_after_restart < (12 * HOUR + 15 * MINUTE) / 1000);
    cluster.away = cluster.leader();
    cluster.pass(20 * MINUTE);
    cluster.away = 0;
    assert_eq!(cluster.hours_left(), Some(12));
    cluster.pass(12 * HOUR);
    assert_eq!(cluster.upgrade().level, FEATURE_LEVEL);
}

#[test]
fn wait_begins_again_after_a_member_went_back() {
    for was_leader in [false, true] {
        let mut cluster = Cluster::upgraded();
        cluster.pass(23 * HOUR);
        let member = if was_leader {
            cluster.leader()
        } else {
            cluster.follower()
        };
        cluster.run_as(member, OLD);
        assert_eq!(cluster.hours_left(), None);
        cluster.run_as(member, FEATURE_LEVEL);
        cluster.pass(23 * HOUR);
        assert_eq!((cluster.upgrade().level, cluster.hours_left()), (OLD, Some(1)));
    }
}

/// The member is stopped to go back shortly before the wait ends, and returns after it.
#[test]
fn level_does_not_rise_while_a_member_is_away() {
    let mut cluster = Cluster::upgraded();
    cluster.pass(23 * HOUR);
    let member = cluster.follower();
    cluster.away = member;
    cluster.run_as(member, OLD);
    cluster.pass(2 * HOUR);
    assert_eq!((cluster.upgrade().level, cluster.hours_left()), (OLD, Some(0)));
    cluster.away = 0;
    cluster.pass(HOUR);
    assert_eq!(
        (cluster.upgrade().level, cluster.upgrade().older),
        (OLD, vec![member])
    );
}

#[test]
fn hold_lasts_until_the_upgrade_is_finished() {
    let mut cluster = Cluster::new(OLD);
    cluster.run_as(1, FEATURE_LEVEL);
    cluster.propose(cluster.upgrade().hold());
    (2..=3).for_each(|id| cluster.run_as(id, FEATURE_LEVEL));
    cluster.pass(49 * HOUR);
    let upgrade = cluster.upgrade();
    assert_eq!(
        (upgrade.level, upgrade.is_held, cluster.hours_left()),
        (OLD, true, None)
    );
    cluster.propose(upgrade.finish().unwrap());
    let upgrade = cluster.upgrade();
    assert_eq!((upgrade.level, upgrade.is_held), (FEATURE_LEVEL, false));
}
