//! A leader that is slow or paused does not end a lease whose holder renews it in time. The leader is the only voter.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_model::{Command, LogEntry, MemberRecord};
use kvorum_mvcc::{ClusterState, LeaseChange, LeaseRecord};
use kvorum_raft::{LogId, Micros, Raft, Restored, founders_entry};
use kvorum_replica::{ApplyReport, Effect, Input, LeaseAsk, LeaseCall, Replica};

use crate::common::options;

const SECOND: Micros = 1_000_000;
const LEASE: i64 = 5;

struct Leader {
    replica: Replica,
    now: Micros,
    /// The last entry that was given to the applier.
    committed: LogId,
    has_proposed_the_end: bool,
}

impl Leader {
    /// A leader that has just granted a lease of 10 seconds.
    fn new() -> Leader {
        let mut restored = Restored {
            entries: vec![founders_entry([1])],
            ..Restored::default()
        };
        restored.hard_state.term = 1;
        let options = options(MemberRecord {
            id: 1,
            ..MemberRecord::default()
        });
        let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
        let cluster = Arc::new(ClusterState::default());
        let mut leader = Leader {
            replica: Replica::new(options, raft, ApplyReport::default(), cluster, 0, 0),
            now: 0,
            committed: LogId::default(),
            has_proposed_the_end: false,
        };
        leader.run(3);
        assert_eq!(leader.replica.leader(), 1);
        leader.step(Input::Applied(ApplyReport {
            applied: leader.committed,
            leases: vec![LeaseChange::Granted(LeaseRecord {
                id: LEASE,
                ttl_s: 10,
                remaining_s: 0,
                granted: 1,
                granted_ms: 0,
            })],
            ..ApplyReport::default()
        }));
        leader
    }

    /// Returns the number of answers. The applier applies nothing.
    fn step(&mut self, input: Input) -> usize {
        let (mut inputs, mut answers) = (VecDeque::from([input]), 0);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.replica.step(self.now, input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => inputs.push_back(Input::Persisted(persist.seq)),
                    Effect::LeasesDone(done) => answers += done.len(),
                    Effect::Apply(entries) => {
                        for entry in entries {
                            (self.committed.term, self.committed.index) = (entry.term, entry.index);
                            let command = LogEntry::decode(entry.data).map(|entry| entry.command);
                            self.has_proposed_the_end |= matches!(command, Ok(Command::LeaseRevoke { .. }));
                        }
                    }
                    _ => {}
                }
            }
        }
        answers
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now += SECOND / 10;
            self.step(Input::Tick);
        }
    }

    fn renew(&mut self) -> usize {
        self.step(Input::Leases(vec![LeaseCall {
            id: self.now,
            lease: LEASE,
            ask: LeaseAsk::KeepAlive,
            deadline: self.now + 3 * SECOND,
        }]))
    }

    #[track_caller]
    fn check_end_after(&mut self, seconds: u64) {
        self.run(seconds - 1);
        assert!(!self.has_proposed_the_end, "the lease ends early");
        self.run(2);
        assert!(self.has_proposed_the_end, "the lease does not end");
    }
}

#[test]
fn renewal_that_waits_for_a_slow_applier_keeps_the_lease() {
    let mut leader = Leader::new();
    let envelope = LogEntry {
        time_ms: 0,
        origin: Default::default(),
        once: None,
        caller: None,
        command: Command::Compact(1),
    };
    leader.step(Input::Propose(vec![kvorum_replica::Proposal {
        seq: 1,
        command: envelope.encode(),
        deadline: leader.now + SECOND,
    }]));
    for _ in 0..5 {
        leader.run(3);
        assert_eq!(leader.renew(), 0, "the renewal waits for the write");
    }
    leader.check_end_after(10);
}

#[test]
fn pause_of_the_leader_does_not_count_against_a_lease() {
    let mut leader = Leader::new();
    leader.run(3);
    leader.now += 8 * SECOND;
    leader.check_end_after(7);
}
