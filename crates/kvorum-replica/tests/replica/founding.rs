//! What the first leader of a cluster writes, and what it gives members that are added.

use std::sync::Arc;

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, Setting};
use kvorum_mvcc::{ClusterState, FEATURE_LEVEL, HISTORY_MS};
use kvorum_raft::{ConfigEntry, Entry, EntryKind, LogId, Micros, Raft, Restored, founders_entry};
use kvorum_replica::{
    AdminError, AdminReply, AdminRequest, ApplyReport, Effect, Input, Options, Proposal, Readiness, Replica,
    WriteFailure,
};

use crate::common::options;

/// A member alone, and the time.
struct Alone {
    replica: Replica,
    now: Micros,
    /// The commands that it wrote to its log.
    written: Vec<Command>,
    /// What administrators were answered.
    answered: Vec<Result<AdminReply, AdminError>>,
    cluster: ClusterState,
    /// Its state when it first was ready for requests.
    first_served: Option<ClusterState>,
}

impl Alone {
    /// It leads a new cluster.
    fn new(history_ms: u64) -> Alone {
        Alone::starts(history_ms, true, ClusterState::default())
    }

    /// It leads a cluster of which so much is known.
    fn starts(history_ms: u64, keeps_addresses: bool, cluster: ClusterState) -> Alone {
        Alone::replays(history_ms, keeps_addresses, cluster, vec![founders_entry([1])])
    }

    /// Like [`Alone::starts`], with a log that is not applied yet.
    fn replays(history_ms: u64, keeps_addresses: bool, cluster: ClusterState, entries: Vec<Entry>) -> Alone {
        let mut restored = Restored {
            entries,
            ..Restored::default()
        };
        restored.hard_state.term = 1;
        let record = MemberRecord {
            id: 1,
            name: "n1".into(),
            peer_addresses: vec!["told:1".into()],
            incarnation: 5,
            ..MemberRecord::default()
        };
        let options = Options {
            keeps_addresses,
            history_ms,
            ..options(record)
        };
        let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
        let replica = Replica::new(
            options,
            raft,
            ApplyReport::default(),
            Arc::new(cluster.clone()),
            0,
            0,
        );
        let mut alone = Alone {
            replica,
            now: 0,
            written: Vec::new(),
            answered: Vec::new(),
            cluster,
            first_served: None,
        };
        for _ in 0..100 {
            alone.step(Input::Tick);
        }
        assert!(alone.replica.is_leader());
        alone
    }

    /// A tenth of a second later: persists at once, and applies the members' records.
    fn step(&mut self, input: Input) {
        self.now += 100_000;
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            self.replica.step(self.now, input, &mut effects);
            if self.replica.readiness() == Readiness::Ready {
                self.first_served.get_or_insert_with(|| self.cluster.clone());
            }
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => {
                        let commands = persist
                            .entries
                            .iter()
                            .filter(|entry| entry.kind == EntryKind::Command);
                        let commands =
                            commands.map(|entry| LogEntry::decode(entry.data.clone()).unwrap().command);
                        self.written.extend(commands);
                        inputs.push(Input::Persisted(persist.seq));
                    }
                    Effect::AdminDone { result, .. } => self.answered.push(result),
                    Effect::Apply(entries) => inputs.push(Input::Applied(self.apply(entries))),
                    _ => {}
                }
            }
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) -> ApplyReport {
        let mut changed = false;
        for entry in &entries {
            let data = match entry.kind {
                EntryKind::Config => ConfigEntry::decode(&entry.data).unwrap().context,
                _ => entry.data.clone(),
            };
            let Ok(command) = LogEntry::decode(data).map(|entry| entry.command) else {
                continue;
            };
            match command {
                Command::ClusterInit { uuid, .. } => self.cluster.uuid = uuid,
                Command::ClusterSetting(Setting::FeatureLevel(level)) => self.cluster.feature_level = level,
                Command::ClusterSetting(Setting::HistoryMs(history)) => {
                    self.cluster.settings.history_ms = history
                }
                Command::AddMember(record) => drop(self.cluster.members.insert(record.id, record)),
                Command::PublishMember(mut record) => {
                    if let Some(known) = self.cluster.members.get(&record.id)
                        && record.peer_addresses.is_empty()
                    {
                        record.peer_addresses.clone_from(&known.peer_addresses);
                    }
                    self.cluster.members.insert(record.id, record);
                }
                _ => continue,
            }
            changed = true;
        }
        let last = entries.last().unwrap();
        ApplyReport {
            applied: LogId {
                index: last.index,
                term: last.term,
            },
            cluster: changed.then(|| Arc::new(self.cluster.clone())),
            ..ApplyReport::default()
        }
    }

    /// What an administrator is answered.
    fn ask(&mut self, request: AdminRequest) -> Result<AdminReply, AdminError> {
        self.step(Input::Admin {
            id: 1,
            request,
            deadline: self.now + 10_000_000,
        });
        for _ in 0..5 {
            self.step(Input::Tick);
        }
        self.answered.pop().unwrap()
    }

    fn settings(&self) -> Vec<&Setting> {
        self.written
            .iter()
            .filter_map(|command| match command {
                Command::ClusterSetting(setting) => Some(setting),
                _ => None,
            })
            .collect()
    }
}

/// The first requests were served at level 1 and with the default settings: a snapshot had the wrong format.
#[test]
fn a_new_cluster_serves_only_with_its_level_and_settings() {
    let state = Alone::new(7).first_served.unwrap();
    assert_eq!(
        (state.feature_level, state.settings.history_ms),
        (FEATURE_LEVEL, 7)
    );
}

/// `--history` was of no effect: no member ever told the cluster.
#[test]
fn a_cluster_begins_with_the_history_that_its_first_leader_is_told() {
    let alone = Alone::new(0);
    assert!(matches!(alone.written[2], Command::ClusterInit { uuid: 9, .. }));
    let level = Setting::FeatureLevel(FEATURE_LEVEL);
    assert_eq!(alone.settings(), [&level, &Setting::HistoryMs(0)]);
    assert_eq!(Alone::new(HISTORY_MS).settings(), [&level], "it is the default");
    // A later start with another one does not change what the cluster agreed on.
    let known = ClusterState {
        uuid: 8,
        ..alone.cluster.clone()
    };
    assert!(Alone::starts(5, true, known).settings().is_empty());
}

/// Where a surface has a rule for IDs, the leader takes them as they are, unless they are somebody's already.
#[test]
fn an_id_that_was_chosen_is_kept_if_it_is_free() {
    let mut alone = Alone::new(HISTORY_MS);
    for (chosen, expected) in [(0xabc, 0xabc), (0xabc, 2), (0, 3), (1, 4)] {
        let record = MemberRecord {
            id: chosen,
            peer_addresses: vec![format!("h:{expected}")],
            ..MemberRecord::default()
        };
        let answer = alone.ask(AdminRequest::AddLearner(record));
        assert_eq!(answer, Ok(AdminReply::Changed(Some(expected))), "{chosen:x}");
    }
}

/// Once, two operators who announced one member at the same time made two of it, and to remove one by its name removed the
/// one that ran.
#[test]
fn a_name_and_an_address_are_given_once() {
    let mut alone = Alone::new(HISTORY_MS);
    let record = |name: &str, address: &str| MemberRecord {
        name: name.into(),
        peer_addresses: vec![address.into()],
        ..MemberRecord::default()
    };
    let add = |name, address| AdminRequest::AddLearner(record(name, address));
    let replace = |old, name, address| AdminRequest::Replace {
        old,
        new: record(name, address),
        force: true,
    };
    assert_eq!(alone.ask(add("x", "h:2")), Ok(AdminReply::Changed(Some(2))));
    assert_eq!(
        alone.ask(add("x", "h:2")),
        Ok(AdminReply::Known(2)),
        "it is awaited"
    );
    assert_eq!(alone.ask(replace(2, "x", "h:2")), Ok(AdminReply::Known(2)));
    assert_eq!(alone.ask(add("x", "h:3")), Err(AdminError::NameInUse(2)));
    assert_eq!(alone.ask(add("y", "h:2")), Err(AdminError::AddressInUse));
    assert_eq!(alone.ask(add("", "h:2")), Err(AdminError::AddressInUse));
    assert_eq!(alone.ask(add("y", "h:3")), Ok(AdminReply::Changed(Some(3))));
    assert_eq!(alone.ask(replace(3, "x", "h:2")), Err(AdminError::NameInUse(2)));
    assert_eq!(alone.ask(replace(3, "x", "h:3")), Err(AdminError::NameInUse(2)));
    assert_eq!(
        alone.ask(replace(3, "y", "h:4")),
        Ok(AdminReply::Changed(Some(4)))
    );
}

/// As etcd has it, a member's addresses are told at its beginning only; elsewhere each start tells where it is now.
#[test]
fn addresses_that_the_cluster_knows_may_stay() {
    let mut cluster = Alone::new(HISTORY_MS).cluster;
    let record = cluster.members.get_mut(&1).unwrap();
    assert_eq!(record.peer_addresses, ["told:1"]);
    record.peer_addresses = vec!["moved:1".into()];
    for (keeps, expected) in [(true, "moved:1"), (false, "told:1")] {
        let alone = Alone::starts(HISTORY_MS, keeps, cluster.clone());
        assert_eq!(alone.cluster.members[&1].peer_addresses, [expected]);
    }
    // Renamed, too, it says no address: where it is may stand in an entry that it has not applied yet.
    cluster.members.get_mut(&1).unwrap().name = "before".into();
    let alone = Alone::starts(HISTORY_MS, true, cluster);
    assert_eq!(alone.cluster.members[&1].name, "n1");
    let said = alone.written.iter().find_map(|command| match command {
        Command::PublishMember(record) => Some(record.peer_addresses.clone()),
        _ => None,
    });
    assert_eq!(said, Some(Vec::new()));
}

/// The store still has the first address, and only the log has the move away from it.
#[test]
fn member_that_returns_to_an_earlier_address_publishes_it_again() {
    let cluster = Alone::new(HISTORY_MS).cluster;
    let moved = MemberRecord {
        peer_addresses: vec!["moved:1".into()],
        ..cluster.members[&1].clone()
    };
    let publication = Entry {
        term: 1,
        index: 2,
        kind: EntryKind::Command,
        data: LogEntry::new(Origin::default(), Command::PublishMember(moved)).encode(),
    };
    let alone = Alone::replays(HISTORY_MS, false, cluster, vec![founders_entry([1]), publication]);
    assert_eq!(alone.cluster.members[&1].peer_addresses, ["told:1"]);
}

/// Once, on a copy-on-write file system without a free block, callers of writes that need no space waited for their
/// time-outs: the log took nothing at all.
#[test]
fn a_leader_whose_log_is_blocked_by_a_full_disk_refuses_all_writes() {
    let mut alone = Alone::new(HISTORY_MS);
    let propose = |alone: &mut Alone, seq| {
        let command = LogEntry {
            time_ms: 0,
            origin: Origin::default(),
            once: None,
            caller: None,
            command: Command::LeaseRevoke { id: 7, expiry: None },
        };
        let proposal = Proposal {
            seq,
            command: command.encode(),
            deadline: alone.now + 5_000_000,
        };
        let mut effects = Vec::new();
        alone.now += 300_000;
        let replica = &mut alone.replica;
        replica.step(alone.now, Input::Propose(vec![proposal]), &mut effects);
        effects
    };
    let persisted = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::Persist(persist) => Some(persist.seq),
            _ => None,
        })
    };
    alone.step(Input::Space { exhausted: true });
    let first = persisted(&propose(&mut alone, 1)).expect("a deletion needs no space");
    let refused = propose(&mut alone, 2);
    let why = refused.iter().find_map(|effect| match effect {
        Effect::WritesFailed { seqs, why } => Some((seqs.clone(), *why)),
        _ => None,
    });
    assert_eq!(why, Some((vec![2], WriteFailure::NoSpace)));
    alone.step(Input::Persisted(first));
    assert!(persisted(&propose(&mut alone, 3)).is_some());
}

#[test]
fn new_member_without_a_leader_serves_no_reads_from_its_empty_store() {
    for (entries, expected) in [
        (vec![], Readiness::CatchingUp),
        (vec![founders_entry([2, 3, 4])], Readiness::CatchingUp),
        (vec![founders_entry([1, 2, 3])], Readiness::LocalOnly),
    ] {
        let mut restored = Restored {
            entries,
            ..Restored::default()
        };
        restored.hard_state.term = 1;
        let options = options(MemberRecord {
            id: 1,
            ..MemberRecord::default()
        });
        let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
        let mut replica = Replica::new(options, raft, ApplyReport::default(), Arc::default(), 0, 0);
        for tick in 1..600 {
            replica.step(tick * 100_000, Input::Tick, &mut Vec::new());
        }
        assert!(replica.is_stranded());
        assert_eq!(replica.readiness(), expected);
    }
}

#[test]
fn sole_voter_that_has_removed_itself_adds_no_member() {
    let cluster = ClusterState {
        removed: [1].into(),
        ..ClusterState::default()
    };
    let mut alone = Alone::starts(HISTORY_MS, true, cluster);
    alone.step(Input::Admin {
        id: 1,
        request: AdminRequest::AddLearner(MemberRecord::default()),
        deadline: Micros::MAX,
    });
    assert!(matches!(&alone.answered[..], [Err(AdminError::Invalid(why))] if why.contains("kvorum restore")));
}
