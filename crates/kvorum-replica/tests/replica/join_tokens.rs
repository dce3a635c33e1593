//! Members that join with a token: it adds one member, for a limited time, and is used in the entry that adds the member.

use std::sync::Arc;

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, Secret};
use kvorum_mvcc::{MemStore, StateMachine};
use kvorum_raft::{ConfigEntry, EntryKind, Micros, Raft, Restored, founders_entry};
use kvorum_replica::{AdminError, AdminReply, AdminRequest, ApplyDriver, Effect, Input, Proposal, Replica};

use crate::common::options;

/// The leader of a cluster of one, with its state machine.
struct Leader {
    replica: Replica,
    applier: ApplyDriver<MemStore>,
    now: Micros,
    /// The commands that came with changes of the membership.
    contexts: Vec<Command>,
    answered: Vec<Result<AdminReply, AdminError>>,
}

impl Leader {
    fn new() -> Leader {
        let mut restored = Restored {
            entries: vec![founders_entry([1])],
            ..Restored::default()
        };
        restored.hard_state.term = 1;
        let options = options(record("n1", "h:1", 5));
        let options = kvorum_replica::Options {
            raft: kvorum_raft::Options {
                id: 1,
                ..options.raft
            },
            record: MemberRecord {
                id: 1,
                ..options.record
            },
            ..options
        };
        let machine = StateMachine::open(MemStore::new(), kvorum_mvcc::Options::default()).unwrap();
        let applier = ApplyDriver::new(machine);
        let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
        let cluster = applier.machine().cluster();
        let mut leader = Leader {
            replica: Replica::new(options, raft, applier.progress(), cluster, 0, 0),
            applier,
            now: 0,
            contexts: Vec::new(),
            answered: Vec::new(),
        };
        for _ in 0..100 {
            leader.step(Input::Tick);
        }
        assert!(leader.applier.machine().cluster().has_join_tokens());
        leader
    }

    /// A tenth of a second later: persists and applies at once.
    fn step(&mut self, input: Input) {
        self.now += 100_000;
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            self.replica.step(self.now, input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        let changes = persist
                            .entries
                            .iter()
                            .filter(|entry| entry.kind == EntryKind::Config);
                        let contexts = changes.map(|entry| ConfigEntry::decode(&entry.data).unwrap().context);
                        let contexts = contexts.filter_map(|context| LogEntry::decode(context).ok());
                        self.contexts.extend(contexts.map(|entry| entry.command));
                        inputs.push(Input::Persisted(persist.seq));
                    }
                    Effect::AdminDone { result, .. } => self.answered.push(result),
                    Effect::Apply(entries) => {
                        let done = self.applier.apply(entries).unwrap();
                        inputs.push(Input::Applied(done.report));
                    }
                    _ => {}
                }
            }
        }
    }

    /// A new token; its ID.
    fn create(&mut self, hash: &Secret, valid_ms: u64) -> u64 {
        let command = Command::CreateJoinToken {
            hash: hash.clone(),
            valid_ms,
        };
        let envelope = LogEntry {
            time_ms: 0,
            origin: Origin::default(),
            once: None,
            caller: None,
            command,
        };
        self.step(Input::Propose(vec![Proposal {
            seq: 1,
            command: envelope.encode(),
            deadline: self.now + 5_000_000,
        }]));
        let cluster = self.applier.machine().cluster();
        cluster.join_tokens.iter().last().unwrap().0
    }

    /// What a member is answered that joins with a token.
    fn join(&mut self, record: MemberRecord, token: u64, hash: &Secret) -> Result<AdminReply, AdminError> {
        self.ask(AdminRequest::RegisterWithToken {
            record,
            token,
            hash: hash.clone(),
        })
    }

    fn ask(&mut self, request: AdminRequest) -> Result<AdminReply, AdminError> {
        self.step(Input::Admin {
            id: 1,
            request,
            deadline: self.now + 10_000_000,
        });
        self.step(Input::Tick);
        self.answered.pop().unwrap()
    }

    /// The member says who it is.
    fn publish(&mut self, record: MemberRecord) {
        let envelope = LogEntry {
            time_ms: 0,
            origin: Origin::default(),
            once: None,
            caller: None,
            command: Command::PublishMember(record),
        };
        self.step(Input::Propose(vec![Proposal {
            seq: 2,
            command: envelope.encode(),
            deadline: self.now + 5_000_000,
        }]));
    }
}

fn record(name: &str, address: &str, incarnation: u128) -> MemberRecord {
    MemberRecord {
        name: name.into(),
        peer_addresses: vec![address.into()],
        incarnation,
        ..MemberRecord::default()
    }
}

fn hash(byte: u8) -> Secret {
    Secret(vec![byte; 32].into())
}

#[track_caller]
fn refused(answer: Result<AdminReply, AdminError>, part: &str) {
    match answer {
        Err(AdminError::TokenRefused(why)) => assert!(why.contains(part), "{why}"),
        other => panic!("it was answered with {other:?}"),
    }
}

#[test]
fn a_token_adds_one_member_in_one_entry_and_answers_its_retries() {
    let mut leader = Leader::new();
    let token = leader.create(&hash(1), 60_000);
    refused(leader.join(record("n2", "h:2", 6), token, &hash(2)), "not valid");
    refused(
        leader.join(record("n2", "h:2", 6), token + 1, &hash(1)),
        "not valid",
    );

    let joined = leader.join(record("n2", "h:2", 6), token, &hash(1));
    assert_eq!(joined, Ok(AdminReply::Changed(Some(2))));
    let used = Command::UseJoinToken { token, member: 2 };
    let Some(Command::Batch(context)) = leader.contexts.last() else {
        panic!("the change came with {:?}", leader.contexts)
    };
    assert!(matches!(&context[..], [Command::AddMember(added), last] if added.id == 2 && *last == used));
    let cluster = Arc::clone(&leader.applier.machine().cluster());
    assert!(cluster.members[&2].promote_when_ready, "it is to vote");

    // It did not receive the answer; it may have crashed, too, and have a new directory.
    for incarnation in [6, 7] {
        let again = leader.join(record("n2", "h:2", incarnation), token, &hash(1));
        assert_eq!(again, Ok(AdminReply::Known(2)));
    }
    refused(leader.join(record("n3", "h:3", 8), token, &hash(1)), "was used");
    refused(leader.join(record("n2", "h:3", 8), token, &hash(1)), "was used");
    // Once it has started, another directory is not its own.
    leader.publish(MemberRecord {
        id: 2,
        ..record("n2", "h:2", 7)
    });
    assert_eq!(
        leader.join(record("n2", "h:2", 7), token, &hash(1)),
        Ok(AdminReply::Known(2))
    );
    refused(leader.join(record("n2", "h:2", 8), token, &hash(1)), "was used");
}

#[test]
fn an_expired_token_adds_no_member() {
    let mut leader = Leader::new();
    let token = leader.create(&hash(1), 1000);
    for _ in 0..10 {
        leader.step(Input::Tick);
    }
    refused(leader.join(record("n2", "h:2", 6), token, &hash(1)), "expired");
    assert!(!leader.replica.raft().latest_configuration().contains(2));
}

/// To replace a member removes one, which is for administrators.
#[test]
fn a_token_replaces_no_member() {
    let mut leader = Leader::new();
    let added = leader.ask(AdminRequest::Register(record("n2", "h:2", 6)));
    assert_eq!(added, Ok(AdminReply::Changed(Some(2))));
    leader.publish(MemberRecord {
        id: 2,
        ..record("n2", "h:2", 6)
    });
    let token = leader.create(&hash(1), 60_000);
    let answer = leader.join(record("n2", "h:9", 7), token, &hash(1));
    assert_eq!(answer, Err(AdminError::NameInUse(2)));
    // And is still good for a new member.
    let answer = leader.join(record("n3", "h:3", 8), token, &hash(1));
    assert_eq!(answer, Ok(AdminReply::Changed(Some(3))));
}
