//! The tokens with which new members join: each is used once, expires, and survives restarts and snapshots.

use kvorum_model::{Error, MemberRecord, Reply, Secret, Setting, limits};
use kvorum_store::Store;

use super::upgrade::{frames, install};
use super::*;
use crate::features::{FEATURE_LEVEL, FIRST_LEVEL};
use crate::join_tokens::JoinToken;

/// Its time is 1000 ms at entry 1, the one that raises the level, and grows by as much with each entry.
fn machine() -> StateMachine<MemStore> {
    let mut machine = open(MemStore::lazy());
    let level = Setting::FeatureLevel(FEATURE_LEVEL);
    apply(&mut machine, Command::ClusterSetting(level));
    machine
}

fn hash(byte: u8) -> Secret {
    Secret(vec![byte; limits::JOIN_TOKEN_HASH_BYTES].into())
}

fn create(valid_ms: u64) -> Command {
    let hash = hash(7);
    Command::CreateJoinToken { hash, valid_ms }
}

/// Adds a member with a token, as a leader does.
fn join(machine: &mut StateMachine<MemStore>, token: u64, member: u64) {
    let record = MemberRecord {
        id: member,
        ..MemberRecord::default()
    };
    let context = Command::Batch(vec![
        Command::AddMember(record),
        Command::UseJoinToken { token, member },
    ]);
    let mut entry = entry(machine.applied().1 + 1, context);
    let Payload::Command(context) = entry.payload else {
        unreachable!("it is a command")
    };
    entry.payload = Payload::Config {
        configuration: Bytes::from_static(b"c"),
        context,
    };
    machine.apply(&[entry]).unwrap();
}

fn ids(machine: &StateMachine<MemStore>) -> Vec<u64> {
    machine.cluster().join_tokens.iter().map(|(id, _)| id).collect()
}

#[test]
fn a_used_token_survives_a_restart_and_a_snapshot() {
    let mut machine = machine();
    for valid_ms in [5000, u64::MAX] {
        assert_eq!(apply(&mut machine, create(valid_ms)).result, Ok(Reply::Done));
    }
    join(&mut machine, 2, 9);
    let tokens = machine.cluster().join_tokens.clone();
    let expected = [(7000, 9), (u64::MAX, 0)].map(|(expires_ms, member)| JoinToken {
        hash: hash(7),
        expires_ms,
        member,
    });
    assert_eq!([tokens.get(2), tokens.get(3)], expected.each_ref().map(Some));
    assert!(machine.cluster().members.contains_key(&9));
    assert!(format!("{tokens:?}").contains("hash: Secret(…)"));

    let installed = install(&frames(&machine), Options::default()).unwrap();
    assert_eq!(installed.cluster(), machine.cluster());
    machine.store().flush().unwrap();
    assert_eq!(open(machine.store().crash()).cluster(), machine.cluster());
}

#[test]
fn a_cluster_of_an_older_level_has_no_tokens() {
    let mut machine = open(MemStore::lazy());
    assert_eq!(machine.cluster().feature_level, FIRST_LEVEL);
    let refused = apply(&mut machine, create(5000));
    assert_eq!(refused.result, Err(Error::FeatureLevelTooLow));
    assert!(ids(&machine).is_empty());
}

#[test]
fn a_deleted_token_is_gone() {
    let mut machine = machine();
    apply(&mut machine, create(5000));
    let delete = |id| Command::DeleteJoinToken(id);
    assert_eq!(
        apply(&mut machine, delete(1)).result,
        Err(Error::JoinTokenNotFound)
    );
    assert_eq!(apply(&mut machine, delete(2)).result, Ok(Reply::Done));
    assert_eq!(
        apply(&mut machine, delete(2)).result,
        Err(Error::JoinTokenNotFound)
    );
    // The membership change stands nevertheless.
    join(&mut machine, 2, 9);
    assert!(ids(&machine).is_empty() && machine.cluster().members.contains_key(&9));
}

/// Expired tokens make room first, then used ones. Memory and store agree also after a refusal.
#[test]
fn a_full_table_refuses_tokens_until_there_is_room() {
    let mut machine = machine();
    let long = limits::JOIN_TOKEN_MS_MAX;
    let max = limits::JOIN_TOKENS_MAX as u64;
    // The first expires while the table is filled, the second once it is full.
    apply(&mut machine, create(1000));
    apply(&mut machine, create(max * 1000));
    while ids(&machine).len() < limits::JOIN_TOKENS_MAX {
        assert_eq!(apply(&mut machine, create(long)).result, Ok(Reply::Done));
    }
    assert_eq!(ids(&machine)[0], 3, "the first one is gone");
    assert_eq!(apply(&mut machine, create(long)).result, Ok(Reply::Done));
    assert_eq!(ids(&machine)[0], 4, "so is the second one");
    let full = ids(&machine);
    assert_eq!(
        apply(&mut machine, create(long)).result,
        Err(Error::TooManyJoinTokens)
    );
    assert_eq!(ids(&machine), full);
    join(&mut machine, 5, 9);
    assert_eq!(apply(&mut machine, create(long)).result, Ok(Reply::Done));
    assert!(!ids(&machine).contains(&5) && ids(&machine).len() == full.len());
    machine.store().flush().unwrap();
    assert_eq!(open(machine.store().crash()).cluster(), machine.cluster());
}

#[test]
fn tokens_do_not_outlive_their_cluster() {
    let mut machine = machine();
    apply(&mut machine, create(5000));
    let founding = crate::Founding {
        configuration: Bytes::from_static(b"c"),
        ..Default::default()
    };
    machine.found(&founding).unwrap();
    assert!(ids(&machine).is_empty());
    machine.store().flush().unwrap();
    assert!(ids(&open(machine.store().crash())).is_empty());
}
