//! Tests without etcd. `kvorum/tests/etcd/moving` has those with it.

#![allow(clippy::unwrap_used)]

use std::fs::File;
use std::io::Write;

use bytes::Bytes;
use kvorum_model::{
    Access, Alarm, AuthCommand, Command, DeleteRangeRequest, Event, EventKind, KeyRange, KeyValue, LogEntry,
    Origin, Permission, PutRequest, RequestOp, Secret, Setting, TxnRequest,
};
use kvorum_mvcc::exchange::Contents;
use kvorum_mvcc::{ApplyEntry, FEATURE_LEVEL, MemStore, Options, Payload, StateMachine, Wanted};
use kvorum_testkit::Random;
use prost::Message;

use crate::bolt::{Tree, Writer};
use crate::schema::{self, Place};
use crate::{Converted, Database, Error, Export};

type Machine = StateMachine<MemStore>;

fn apply(machine: &mut Machine, command: Command) {
    let envelope = LogEntry {
        time_ms: 0,
        origin: Origin::default(),
        once: None,
        caller: None,
        command,
    };
    let (index, payload) = (machine.applied().1 + 1, Payload::Command(envelope.encode()));
    machine
        .apply(&[ApplyEntry {
            index,
            term: 1,
            payload,
        }])
        .unwrap();
}

fn random_command(random: &mut Random, revision: i64) -> Command {
    let key = |random: &mut Random| Bytes::from(format!("k\0{:02}", random.below(60)));
    let put = |random: &mut Random, key| {
        let length = *random.pick(&[0, 5, 5, 100, 600, 4090, 20_000]);
        PutRequest {
            key,
            value: vec![random.next() as u8; length].into(),
            lease: random.below(6).saturating_sub(2) as i64,
            ..PutRequest::default()
        }
    };
    match random.below(40) {
        0 => Command::Compact(revision - random.below(3) as i64 * random.below(20) as i64),
        1 | 2 => Command::LeaseGrant {
            id: random.between(1, 3) as i64,
            ttl_s: 100,
        },
        3 => Command::LeaseRevoke {
            id: random.between(1, 3) as i64,
            expiry: None,
        },
        4..=8 => Command::DeleteRange(DeleteRangeRequest {
            range: KeyRange::prefix(&key(random)[..3 + random.below(2) as usize]),
            prev_kv: false,
        }),
        9..=12 => Command::Txn(TxnRequest {
            success: ["z", "a", "m"]
                .map(|key| RequestOp::Put(put(random, key.into())))
                .into(),
            ..TxnRequest::default()
        }),
        _ => {
            let key = key(random);
            Command::Put(put(random, key))
        }
    }
}

fn random_state(random: &mut Random, steps: u64) -> Machine {
    let mut machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
    apply(
        &mut machine,
        Command::ClusterSetting(Setting::FeatureLevel(FEATURE_LEVEL)),
    );
    for _ in 0..steps {
        let command = random_command(random, machine.revision());
        apply(&mut machine, command);
        if random.one_in(50) {
            machine.remove_now().unwrap();
        }
    }
    machine
}

fn exported(machine: &Machine) -> Vec<u8> {
    let export = Export::plan(Box::new(machine.reader().view()), &mut |_, _| true).unwrap();
    let (size, mut bytes) = (export.bytes(), Vec::new());
    export.write(&mut bytes).unwrap();
    assert_eq!(bytes.len() as u64, size);
    bytes
}

fn file(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file
}

fn converted(bytes: &[u8]) -> Result<Converted<MemStore>, Error> {
    Database::open(file(bytes))?.convert(MemStore::new(), &mut |_, _| true)
}

fn events(machine: &Machine) -> Vec<Event> {
    let view = machine.reader().view();
    let all = view.history(view.compacted(), usize::MAX, usize::MAX, |_, _, _| {
        Wanted::WithPrevious
    });
    all.unwrap().events
}

#[track_caller]
fn assert_same(one: &Machine, other: &Machine) {
    assert_eq!(events(one), events(other));
    let (one, other) = (one.reader().view(), other.reader().view());
    assert_eq!(
        (one.revision(), one.live_keys()),
        (other.revision(), other.live_keys())
    );
    for revision in [one.compacted(), (one.compacted() + one.revision()) / 2, 0] {
        assert_eq!(one.hash_kv(revision), other.hash_kv(revision));
    }
    for id in 1..=3 {
        assert_eq!(one.lease_keys(id), other.lease_keys(id));
        assert_eq!(
            one.lease(id).unwrap().is_some(),
            other.lease(id).unwrap().is_some()
        );
    }
}

#[test]
fn random_states_survive_the_round_trip_and_go_on_alike() {
    for seed in 0..kvorum_testkit::scaled(40) {
        let mut random = Random::new(seed);
        let mut machine = random_state(&mut random, u64::pow(seed % 40, 2) / 2);
        let bytes = exported(&machine);
        let mut copy = converted(&bytes).unwrap().machine;
        assert_same(&machine, &copy);
        assert!(exported(&copy) == bytes, "seed {seed}");
        let status = Database::open(file(&bytes))
            .unwrap()
            .status(&mut |_, _| true)
            .unwrap();
        assert_eq!(
            (status.revision, status.keys),
            (copy.revision(), copy.reader().view().live_keys())
        );

        for _ in 0..60 {
            let command = random_command(&mut random, machine.revision());
            [&mut machine, &mut copy]
                .into_iter()
                .for_each(|either| apply(either, command.clone()));
        }
        assert_same(&machine, &copy);
        // Removal follows the links between versions, so it must leave only the live ones.
        let revision = copy.revision();
        apply(&mut copy, Command::Compact(revision));
        while copy.remove_now().unwrap() {}
        let (from, to) = (Bytes::from_static(b"d"), Bytes::from_static(b"e"));
        let view = kvorum_mvcc::Store::view(copy.store());
        let stored = kvorum_mvcc::View::range(
            &view,
            std::ops::Bound::Included(from),
            std::ops::Bound::Excluded(to),
        );
        assert_eq!(
            stored.count() as u64,
            copy.reader().view().live_keys(),
            "seed {seed}"
        );
    }
}

#[test]
fn users_roles_and_alarms_survive_the_round_trip() {
    let mut machine = random_state(&mut Random::new(1), 10);
    let user = |name: &str, no_password| AuthCommand::UserAdd {
        name: name.into(),
        password: Secret("hash".into()),
        no_password,
    };
    let grant = |name: &str, role: &str| AuthCommand::UserGrantRole {
        name: name.into(),
        role: role.into(),
    };
    let permission = Permission {
        access: Access::Write,
        range: KeyRange::prefix(b"a"),
    };
    let name = || "role".to_owned();
    for command in [
        user("root", false),
        user("certified", true),
        AuthCommand::RoleAdd { name: name() },
        AuthCommand::RoleGrantPermission {
            name: name(),
            permission,
        },
        grant("root", "root"),
        grant("certified", "role"),
        AuthCommand::Enable,
    ] {
        apply(&mut machine, Command::Auth(command));
    }
    let (alarm, member, raised) = (Alarm::NoSpace, 7, true);
    apply(
        &mut machine,
        Command::SetAlarm {
            alarm,
            member,
            raised,
        },
    );
    let (view, copy) = (
        machine.reader().view(),
        converted(&exported(&machine)).unwrap().machine,
    );
    assert!(view.auth().is_enabled());
    assert_eq!(view.auth(), copy.reader().view().auth());
    assert_eq!(copy.reader().view().extras().unwrap().alarms, [(alarm, member)]);
}

/// A change: revision, number, key, and the key's version, which is 0 for a deletion.
type Change<'a> = (i64, u32, &'a [u8], i64);

/// A database with these changes, each put with lease 9, and with these marks of compactions.
fn database(changes: &[Change<'_>], finished: i64, scheduled: i64) -> Vec<u8> {
    let write = |tree: Tree| {
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(&mut bytes, tree).unwrap();
        for &(revision, sub, key, version) in changes {
            let kv = KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision: 2,
                mod_revision: revision,
                version,
                lease: 9,
                ..KeyValue::default()
            };
            let is_deletion = version == 0 && !key.is_empty();
            let kind = if version == 0 {
                EventKind::Delete
            } else {
                EventKind::Put
            };
            let place = Place {
                revision,
                sub,
                is_deletion,
            };
            writer
                .put(&place.encode(), &schema::record(kind, kv).encode_to_vec())
                .unwrap();
        }
        writer.end_bucket(schema::KEY).unwrap();
        for (name, revision) in [
            (schema::FINISHED_COMPACTION, finished),
            (schema::SCHEDULED_COMPACTION, scheduled),
        ] {
            writer.put(name, &Place::first_of(revision).encode()).unwrap();
        }
        writer.end_bucket(schema::META).unwrap();
        let tree = writer.finish().unwrap();
        (tree, bytes)
    };
    write(write(Tree::default()).0).1
}

#[test]
fn an_interrupted_compaction_and_a_bump_are_completed() {
    let changes: [Change; 6] = [
        (2, 0, b"a", 1),
        (4, 0, b"a", 3),
        (4, 1, b"b", 1),
        (5, 2, b"b", 0),
        (6, 0, b"a", 4),
        (99, 0, b"", 0),
    ];
    for (count, scheduled, revision, history) in [(5, 5, 6, 2), (6, 99, 99, 0)] {
        let bytes = database(&changes[..count], 0, scheduled);
        let Converted { machine, notes, .. } = converted(&bytes).unwrap();
        let view = machine.reader().view();
        assert_eq!(
            (view.revision(), view.compacted(), view.live_keys()),
            (revision, scheduled, 1)
        );
        assert_eq!(view.get(b"a").unwrap().unwrap().version, 4);
        assert_eq!(events(&machine).len(), history);
        assert!(notes[0].starts_with("1 keys name a lease that does not exist"));
        let status = Database::open(file(&bytes))
            .unwrap()
            .status(&mut |_, _| true)
            .unwrap();
        assert_eq!((status.revision, status.keys), (revision, 1));
    }
}

#[test]
fn the_hash_for_comparing_members_ignores_compaction_and_later_changes() {
    let hash = |changes: &[Change<'_>]| {
        let reader = crate::bolt::Reader::open(file(&database(changes, 0, 0))).unwrap();
        crate::directory::keys::scan(&reader, 5, 6, &mut |_, _| true)
            .unwrap()
            .hash
    };
    let all: [Change; 6] = [
        (2, 0, b"a", 1),
        (3, 0, b"b", 1),
        (4, 0, b"a", 2),
        (5, 0, b"b", 0),
        (6, 0, b"c", 1),
        (7, 0, b"a", 3),
    ];
    assert_eq!(hash(&all), hash(&all[2..]));
    assert_eq!(hash(&all), hash(&[all[2], all[4]]));
    for lost in 2..5 {
        let mut rest = all.to_vec();
        rest.remove(lost);
        assert_ne!(hash(&all), hash(&rest));
    }
}

#[test]
fn what_kvorum_cannot_store_is_refused_with_a_remedy() {
    let refusal = |changes: &[Change<'_>]| converted(&database(changes, 0, 0)).err().unwrap().to_string();
    assert!(refusal(&[(2, 0, b"a", 1), (2, 1, b"a", 0)]).contains("changed one key twice"));
    assert!(refusal(&[(2, 0, &[b'k'; 32_001], 1)]).contains("a key of 32001 bytes that begins with `kkk"));
    assert!(refusal(&[(2, 0, b"a", 1), (2, 2, b"b", 1)]).contains("revision 2 are incomplete"));
    assert_eq!(
        converted(&database(&[(2, 0, &[0; 32_000], 1)], 0, 0))
            .unwrap()
            .key_bytes,
        32_000
    );
}

fn number(bytes: &[u8], at: usize, length: usize) -> usize {
    bytes[at..at + length]
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// Offset, kind, number of elements and size of each node.
fn nodes(bytes: &[u8]) -> Vec<(usize, usize, usize, usize)> {
    let node = |at: usize| {
        let size = || 4096 * (1 + number(bytes, at + 12, 4));
        (at < bytes.len()).then(|| (at, number(bytes, at + 8, 2), number(bytes, at + 10, 2), size()))
    };
    std::iter::successors(node(0), |(at, _, _, size)| node(at + size)).collect()
}

#[test]
fn every_branch_has_two_children_at_any_size() {
    for count in (0..700).chain([30_000]) {
        let changes: Vec<Change> = (0..count).map(|n| (n + 2, 0, &[b'k'; 1900][..], n + 1)).collect();
        let bytes = database(&changes, 0, 0);
        assert!(
            nodes(&bytes)
                .iter()
                .all(|(_, kind, children, _)| *kind != 1 || *children >= 2)
        );
        if count % 100 == 0 {
            let status = Database::open(file(&bytes))
                .unwrap()
                .status(&mut |_, _| true)
                .unwrap();
            assert_eq!(status.revision, count + 1);
        }
    }
}

#[test]
fn any_page_size_is_read_even_without_the_first_meta_page() {
    let machine = random_state(&mut Random::new(3), 300);
    let bytes = exported(&machine);
    let mut wide = vec![0; 16 * bytes.len()];
    for (at, kind, _, size) in nodes(&bytes) {
        let node = &mut wide[16 * at..][..size];
        node.copy_from_slice(&bytes[at..][..size]);
        if kind == 4 {
            node[24..28].copy_from_slice(&65_536u32.to_le_bytes());
            let sum = crate::bolt::checksum(&node[16..72]);
            node[72..80].copy_from_slice(&sum.to_le_bytes());
        }
    }
    assert_same(&machine, &converted(&wide).unwrap().machine);
    wide[30] ^= 1;
    assert_same(&machine, &converted(&wide).unwrap().machine);
}

#[test]
fn a_file_that_is_cut_or_has_a_cycle_is_refused() {
    let bytes = exported(&random_state(&mut Random::new(4), 300));
    let refusal = |bytes: &[u8]| converted(bytes).err().unwrap().to_string();
    assert!(refusal(&bytes[..bytes.len() - 1]).starts_with("it is truncated after"));
    assert_eq!(refusal(&bytes[..50]), "it has no valid meta page");
    let (branch, ..) = nodes(&bytes)
        .into_iter()
        .find(|(_, kind, ..)| *kind == 1)
        .unwrap();
    for (child, expected) in [
        (branch as u64 / 4096, "part of a cycle"),
        (1 << 40, "does not exist"),
    ] {
        let mut altered = bytes.clone();
        altered[branch + 24..][..8].copy_from_slice(&child.to_le_bytes());
        assert!(refusal(&altered).contains(expected), "{}", refusal(&altered));
    }
}
