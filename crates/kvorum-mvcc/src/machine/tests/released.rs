//! A log that a released version wrote, and the digests that it came to.
//!
//! Members are upgraded one at a time: this version must come to the same digest after each entry, or the members of a
//! mixed cluster take each other for damaged. `level-N.log` holds entries at feature level N, as the release that brought that
//! level applied them. A release with a new level writes its own log:
//! `KVORUM_WRITE_LOG=FILE cargo test -p kvorum-mvcc writes_a_log -- --ignored`.
//!
//! A record of the file: `u32` length and bytes of a command (an envelope; none: the entry is empty), `u32` length and bytes
//! of a configuration (none: the entry is no membership change), `u128` digest after the entry. All little-endian.

#![allow(clippy::disallowed_methods, reason = "one test writes a file")]

use kvorum_model::{
    Access, Alarm, AuthCommand, Caller, KeyRange, LeaseRemainder, MemberRecord, Once, Permission, Secret,
    Setting, limits,
};
use kvorum_store::Store;

use super::*;
use kvorum_testkit::Random;

const LOGS: [&[u8]; 7] = [
    include_bytes!("level-1.log"),
    include_bytes!("level-4.log"),
    include_bytes!("level-6.log"),
    include_bytes!("level-7.log"),
    include_bytes!("level-8.log"),
    include_bytes!("level-9.log"),
    include_bytes!("level-10.log"),
];
const ENTRIES: u64 = 700;

fn payload(command: Bytes, configuration: Bytes) -> Payload {
    match (command, configuration) {
        (command, configuration) if configuration.is_empty() && command.is_empty() => Payload::Noop,
        (command, configuration) if configuration.is_empty() => Payload::Command(command),
        (context, configuration) => Payload::Config {
            configuration,
            context,
        },
    }
}

fn term(index: u64) -> u64 {
    1 + index / 100
}

#[test]
fn a_log_of_the_released_version_gives_its_digests() {
    for log in LOGS {
        [None, Some(0), Some(500)]
            .into_iter()
            .for_each(|limit| check_digests(log, limit));
    }
}

fn check_digests(log: &[u8], limit: Option<usize>) {
    let mut rest = log;
    let mut take = |length: usize| {
        let (head, tail) = rest.split_at(length);
        rest = tail;
        Bytes::copy_from_slice(head)
    };
    let mut machine = open(MemStore::lazy());
    for index in 1..=ENTRIES {
        let mut field = || {
            let length = take(4);
            take(u32::from_le_bytes(length[..].try_into().unwrap()) as usize)
        };
        let payload = payload(field(), field());
        let entry = ApplyEntry {
            index,
            term: term(index),
            payload,
        };
        if let Some(bytes) = limit {
            machine.limit_memory(crate::MemoryLimit::new(0, 0, bytes));
        }
        machine.apply(std::slice::from_ref(&entry)).unwrap();
        let digest = u128::from_le_bytes(take(16)[..].try_into().unwrap());
        assert_eq!(machine.digest(), digest, "after entry {index}: {entry:?}");
        if index % 97 == 0 {
            machine.store().flush().unwrap();
            machine = open(machine.store().crash());
        }
    }
    assert!(rest.is_empty());
}

/// Writes such a file with the behaviour of this version.
#[test]
#[ignore = "writes a file"]
fn writes_a_log() {
    let mut rng = Random::new(1);
    let mut machine = open(MemStore::lazy());
    let (mut out, mut time_ms) = (Vec::new(), 1000);
    let mut sessions = Vec::new();
    for index in 1..=ENTRIES {
        time_ms += match rng.below(40) {
            0 => limits::SESSION_IDLE_MS / 3,
            _ => rng.below(500),
        };
        let command = command(&mut rng, &machine, &sessions, index);
        let session = match sessions.len() as u64 {
            0 => None,
            known if rng.below(2) == 0 => Some(SessionRef {
                id: sessions[(known - 1 - rng.below(known.min(2))) as usize],
                seq: rng.below(90),
            }),
            _ => None,
        };
        let user = ["root", "me", ""][rng.below(3) as usize].to_owned();
        let caller = (rng.below(2) == 0 && (session.is_none() || index > 500)).then_some(Caller {
            user,
            auth_revision: machine.reader().view().auth().revision(),
        });
        let envelope = LogEntry {
            time_ms,
            origin: Origin::default(),
            once: session.map(Once::Session),
            caller,
            command,
        };
        let (command, configuration) = match rng.below(30) {
            0 => (Bytes::new(), Bytes::new()),
            1 => (envelope.encode(), Bytes::from(vec![7; rng.below(9) as usize + 1])),
            _ => (envelope.encode(), Bytes::new()),
        };
        let entry = ApplyEntry {
            index,
            term: term(index),
            payload: payload(command.clone(), configuration.clone()),
        };
        let outcome = machine.apply(&[entry]).unwrap();
        if let Some(Ok(kvorum_model::Reply::Registered(id))) =
            outcome.replies.first().map(|reply| &reply.result)
        {
            sessions.push(*id);
        }
        for field in [command, configuration] {
            out.extend_from_slice(&(field.len() as u32).to_le_bytes());
            out.extend_from_slice(&field);
        }
        out.extend_from_slice(&machine.digest().to_le_bytes());
    }
    let path = std::env::var_os("KVORUM_WRITE_LOG").expect("KVORUM_WRITE_LOG names the file");
    std::fs::write(path, out).unwrap();
}

fn command(rng: &mut Random, machine: &StateMachine<MemStore>, sessions: &[u64], index: u64) -> Command {
    match index {
        1 => {
            return Command::ClusterInit {
                uuid: 5,
                election_timeout_ms: 1000,
            };
        }
        2 => return Command::ClusterSetting(Setting::FeatureLevel(crate::FEATURE_LEVEL)),
        600 => return Command::Auth(AuthCommand::Enable),
        _ => {}
    }
    match rng.below(20) {
        0..=3 => Command::Register,
        4 => Command::ExpireSessions(sessions.to_vec()),
        5 => administration(rng),
        6 => Command::Batch(vec![administration(rng), administration(rng)]),
        7 => Command::SetAlarm {
            alarm: Alarm::NoSpace,
            member: 1,
            raised: rng.below(8) == 0,
        },
        8 => Command::LeaseCheckpoint {
            term: term(index),
            leases: vec![LeaseRemainder {
                id: 7,
                granted: index.saturating_sub(rng.below(50)),
                remaining_s: 3,
            }],
        },
        9..=10 => Command::Auth(auth(rng)),
        _ => match super::random::command(rng, machine.revision()) {
            // Some answers are too large for a session to keep.
            Command::Put(put) => Command::Put(PutRequest {
                value: put.value.repeat(200).into(),
                ..put
            }),
            other => other,
        },
    }
}

fn administration(rng: &mut Random) -> Command {
    let id = 1 + rng.below(4);
    let member = MemberRecord {
        id,
        name: format!("m{id}"),
        peer_addresses: vec![format!("h{}:1", rng.below(2))],
        client_urls: Vec::new(),
        incarnation: u128::from(id) * u128::from(rng.below(3)),
        feature_level: 1,
        promote_when_ready: rng.below(2) == 0,
    };
    match rng.below(6) {
        0..=1 => Command::PublishMember(member),
        2 => Command::AddMember(member),
        3 => Command::RemoveMember(4 + rng.below(2)),
        4 => Command::ClusterSetting(Setting::KeyBytesMax(rng.below(5000))),
        _ => Command::ClusterSetting(Setting::HistoryMs(rng.below(5000))),
    }
}

fn auth(rng: &mut Random) -> AuthCommand {
    let name = ["root", "me"][rng.below(2) as usize].to_owned();
    let role = ["root", "r"][rng.below(2) as usize].to_owned();
    let range = KeyRange::prefix(b"a");
    match rng.below(8) {
        0..=1 => AuthCommand::UserAdd {
            name,
            password: Secret(Bytes::from_static(b"hash")),
            no_password: false,
        },
        2..=3 => AuthCommand::UserGrantRole { name, role },
        4 => AuthCommand::RoleAdd { name: "r".to_owned() },
        5 => AuthCommand::RoleGrantPermission {
            name: "r".to_owned(),
            permission: Permission {
                access: Access::ReadWrite,
                range,
            },
        },
        6 => AuthCommand::Authenticate {
            user: name,
            token: Secret(Bytes::from_static(b"token")),
            auth_revision: rng.below(9),
        },
        _ => AuthCommand::RoleRevokePermission {
            name: "r".to_owned(),
            range,
        },
    }
}
