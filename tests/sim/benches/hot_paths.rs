//! Repeats one hot path, so that `bench/instructions` can count what it costs:
//!
//! ```text
//! cargo bench -p kvorum-sim --bench hot_paths -- PATH TIMES
//! ```
//!
//! Nothing here depends on time, threads or random numbers of the system, so the same program executes nearly the same
//! instructions each time.

use std::path::Path;

use bytes::Bytes;
use kvorum_model::{
    AuthCommand, Caller, Command, KeyRange, LogEntry, Origin, PutRequest, ROOT_ROLE, ROOT_USER, RangeRequest,
    Secret, Setting,
};
use kvorum_mvcc::{ApplyEntry, FEATURE_LEVEL, LsmStore, Options, Payload, StateMachine};
use kvorum_raft::{Effect, Input, Raft, Restored, founders_entry};
use kvorum_wal::{SimDisk, Wal, Write};

type Failed = Box<dyn std::error::Error>;

/// Keys in the store before a path begins.
const KEYS: u64 = 2_000;
/// Writes in one batch.
const BATCH: u64 = 100;
const USER: &str = "deploy-pipeline";
/// The auth revision after [`enable_authentication`].
const AUTH_REVISION: u64 = 5;

fn main() -> Result<(), Failed> {
    let mut arguments = std::env::args().filter(|argument| argument != "--bench").skip(1);
    let (path, times) = (arguments.next(), arguments.next());
    let times: u64 = times.ok_or("usage: hot_paths PATH TIMES")?.parse()?;
    match path.as_deref() {
        Some("apply-put") => apply(times, None),
        // Both pass the same permission check, but a member's own write records no author.
        Some("put-with-author") => apply(times, Some(&caller(AUTH_REVISION))),
        Some("put-without-author") => apply(times, Some(&caller(Caller::INTERNAL_REVISION))),
        Some("get") => read(times, |machine, n| {
            let found = machine.reader().view().get(&key(n))?;
            Ok(found.is_some())
        }),
        Some("range-100") => read(times, |machine, n| {
            let request = RangeRequest {
                range: KeyRange {
                    key: key(n % (KEYS - 100)),
                    end: Bytes::from_static(b"l"),
                },
                limit: 100,
                ..RangeRequest::default()
            };
            Ok(machine.reader().view().range(&request)?.kvs.len() == 100)
        }),
        Some("count") => read(times, |machine, _| {
            let request = RangeRequest {
                range: KeyRange::prefix(b"key/"),
                count_only: true,
                ..RangeRequest::default()
            };
            Ok(machine.reader().view().range(&request)?.count == KEYS as i64)
        }),
        Some("commit") => commit(times),
        Some("log") => log(times),
        _ => {
            Err("the paths are apply-put, put-with[out]-author, get, range-100, count, commit and log".into())
        }
    }
}

fn key(n: u64) -> Bytes {
    format!("key/{:028}", n % KEYS).into()
}

fn caller(auth_revision: u64) -> Caller {
    Caller {
        user: USER.to_owned(),
        auth_revision,
    }
}

fn put(index: u64, caller: Option<&Caller>) -> Bytes {
    let command = Command::Put(PutRequest {
        key: key(index.wrapping_mul(7919)),
        value: Bytes::from(vec![index as u8; 200]),
        ..PutRequest::default()
    });
    let origin = Origin {
        member: 1,
        boot: 1,
        seq: index,
    };
    LogEntry {
        time_ms: index / 30,
        origin,
        once: None,
        caller: caller.cloned(),
        command,
    }
    .encode()
}

/// A state machine that has applied `puts` writes, in batches, and gathered its keys.
fn machine(directory: &Path, puts: u64, caller: Option<&Caller>) -> Result<StateMachine<LsmStore>, Failed> {
    let store = LsmStore::create(&directory.join("store"), kvorum_mvcc::lsm::Options::default())?;
    let mut machine = StateMachine::open(store, Options::default())?;
    // Like a member without watchers.
    machine.set_reads_previous(false);
    if caller.is_some() {
        enable_authentication(&mut machine)?;
    }

    let mut index = machine.applied().1;
    for _ in 0..puts.div_ceil(BATCH) {
        let entries: Vec<ApplyEntry> = (index + 1..=index + BATCH)
            .map(|index| ApplyEntry {
                index,
                term: 1,
                payload: Payload::Command(put(index, caller)),
            })
            .collect();
        index += BATCH;
        let outcome = machine.apply(&entries)?;
        assert!(outcome.replies.iter().all(|reply| reply.result.is_ok()));
        machine.maintenance(index / 30)?;
    }
    Ok(machine)
}

/// Gives an empty state the newest feature level, and makes [`USER`] an administrator.
fn enable_authentication(machine: &mut StateMachine<LsmStore>) -> Result<(), Failed> {
    let mut commands = vec![Command::ClusterSetting(Setting::FeatureLevel(FEATURE_LEVEL))];
    for name in [ROOT_USER, USER] {
        commands.push(Command::Auth(AuthCommand::UserAdd {
            name: name.to_owned(),
            password: Secret::default(),
            no_password: true,
        }));
        commands.push(Command::Auth(AuthCommand::UserGrantRole {
            name: name.to_owned(),
            role: ROOT_ROLE.to_owned(),
        }));
    }
    commands.push(Command::Auth(AuthCommand::Enable));

    for (index, command) in (1..).zip(commands) {
        let entry = LogEntry::new(Origin::default(), command);
        let payload = Payload::Command(entry.encode());
        let outcome = machine.apply(&[ApplyEntry {
            index,
            term: 1,
            payload,
        }])?;
        assert!(outcome.replies[0].result.is_ok());
    }
    Ok(())
}

/// Applies puts to existing keys, in batches.
fn apply(times: u64, caller: Option<&Caller>) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    machine(directory.path(), KEYS + times, caller)?;
    Ok(())
}

fn read(
    times: u64,
    answers: impl Fn(&StateMachine<LsmStore>, u64) -> Result<bool, Failed>,
) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    let machine = machine(directory.path(), KEYS, None)?;
    // Fills the cache.
    for n in 0..KEYS {
        machine.reader().view().get(&key(n))?;
    }
    for n in 0..times {
        assert!(answers(&machine, n)?, "a wrong answer");
    }
    Ok(())
}

/// One member proposes, persists and applies batches of writes.
fn commit(times: u64) -> Result<(), Failed> {
    let options = kvorum_raft::Options {
        id: 1,
        cluster: 7,
        boot: 1,
        seed: 1,
        election_timeout: 1_000_000,
        heartbeat_interval: 100_000,
        pre_vote: true,
        lease_reads: false,
        append_bytes_max: 1 << 20,
        append_entries_max: 10_000,
        check_quorum: 0,
        window_messages: 64,
        window_bytes: 8 << 20,
        uncommitted_bytes_max: 64 << 20,
        cache_bytes_max: 1 << 20,
        apply_bytes_max: 4 << 20,
        entry_bytes_max: 2 << 20,
        promote_lag_bytes: 1 << 20,
        retain_bytes_max: 0,
    };
    let mut restored = Restored {
        entries: vec![founders_entry([1])],
        ..Restored::default()
    };
    restored.hard_state.term = 1;
    let mut raft = Raft::new(options, restored, 0).map_err(|error| format!("{error:?}"))?;
    let mut effects = Vec::new();
    raft.campaign_now(0, &mut effects);
    for token in 0..=times / BATCH {
        // Each effect on the disk or the state machine is done at once.
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                let done = match effect {
                    Effect::Persist(write) => Input::Persisted(write.seq),
                    Effect::Apply(entries) => Input::Applied(entries.last().map_or(0, |entry| entry.index)),
                    _ => continue,
                };
                raft.step(0, done, &mut effects);
            }
        }
        let commands = (0..BATCH).map(|_| Bytes::from_static(&[7; 300])).collect();
        raft.step(0, Input::Propose { token, commands }, &mut effects);
    }
    assert!(raft.applied() >= times, "not all writes were applied");
    Ok(())
}

/// Writes batches of entries to the log on a simulated disk.
fn log(times: u64) -> Result<(), Failed> {
    let options = kvorum_wal::Options::default();
    let mut wal = Wal::create(
        SimDisk::new(1),
        Path::new("/log"),
        options,
        b"id",
        &Write::default(),
    )?;
    for batch in 0..times / BATCH {
        let entries = (batch * BATCH + 1..=(batch + 1) * BATCH).map(|index| kvorum_wal::Entry {
            index,
            term: 1,
            kind: 0,
            data: Bytes::from_static(&[7; 300]),
        });
        let write = Write {
            entries: entries.collect(),
            ..Write::default()
        };
        wal.append(&[write])?;
    }
    Ok(())
}
