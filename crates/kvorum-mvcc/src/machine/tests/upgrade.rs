//! Machines of two versions in one cluster: what both do before the feature level rises, and after it.

use kvorum_model::{Error, Reply, Setting, limits};
use kvorum_store::Store;

use super::*;
use crate::features::FEATURE_LEVEL;
use crate::machine::{Fatal, OpenError};
use crate::snapshot::{SnapshotError, SnapshotSink};
use kvorum_testkit::Random;

fn options(feature_level_max: u32) -> Options {
    Options {
        feature_level_max,
        ..Options::default()
    }
}

fn raise(level: u32) -> Command {
    Command::ClusterSetting(Setting::FeatureLevel(level))
}

pub(super) fn frames(machine: &StateMachine<MemStore>) -> Vec<Bytes> {
    let mut reader = machine.snapshot();
    std::iter::from_fn(|| reader.next_frame().unwrap()).collect()
}

pub(super) fn install(frames: &[Bytes], options: Options) -> Result<StateMachine<MemStore>, SnapshotError> {
    let mut sink = SnapshotSink::new(MemStore::lazy()).unwrap();
    for frame in frames {
        sink.push(frame.clone())?;
    }
    sink.finish(options)
}

/// The format at the head of a store's state record, and of a snapshot.
fn formats(machine: &StateMachine<MemStore>) -> (u8, u8) {
    let state = machine.store().get(&crate::state::STATE_KEY).unwrap().unwrap();
    (state[0], frames(machine)[0][16])
}

/// An old and a new member apply the same log: random requests of sessions, then a table of sessions that is full. They
/// agree on every reply and digest until the leader raises the level, where the old one stops. Upgraded, it goes on from
/// its store, and comes to the same.
#[test]
fn members_of_two_versions_agree_through_an_upgrade() {
    let mut old = StateMachine::open(MemStore::lazy(), options(1)).unwrap();
    let mut new = StateMachine::open(MemStore::lazy(), options(FEATURE_LEVEL)).unwrap();
    let mut both = |entries: &[ApplyEntry]| {
        let mut outcome = new.apply(entries).unwrap();
        assert_eq!(old.apply(entries).unwrap(), outcome);
        assert_eq!(old.digest(), new.digest());
        outcome.replies.pop().unwrap()
    };
    let (mut rng, mut index, mut revision) = (Random::new(3), 0, 1);
    let mut next = |command: Command, session| {
        index += 1;
        timed(index, index, session, command)
    };
    both(&[next(Command::Register, None), next(Command::Register, None)]);
    for _ in 0..500 {
        let session = (rng.below(2) == 0).then(|| SessionRef {
            id: 1 + rng.below(3),
            seq: 1 + rng.below(20),
        });
        revision = both(&[next(random::command(&mut rng, revision), session)]).revision;
    }
    let filling: Vec<_> = (2..limits::SESSIONS_MAX)
        .map(|_| next(Command::Register, None))
        .collect();
    both(&filling);
    let refused = both(&[next(Command::Register, None)]);
    assert_eq!(refused.result, Err(Error::TooManySessions));
    assert_eq!(formats(&new), (1, 1), "the released version reads them");

    let entries = [next(raise(FEATURE_LEVEL), None), next(Command::Register, None)];
    old.store().flush().unwrap();
    let stopped = old.apply(&entries).unwrap_err();
    assert!(matches!(stopped, Fatal::FeatureLevel { known: 1, .. }));
    assert!(stopped.to_string().ends_with("upgrade this member"), "{stopped}");
    let outcome = new.apply(&entries).unwrap();
    let registered = entries[1].index;
    assert_eq!(outcome.replies[1].result, Ok(Reply::Registered(registered)));

    let mut upgraded = StateMachine::open(old.store().crash(), options(FEATURE_LEVEL)).unwrap();
    assert_eq!(upgraded.apply(&entries).unwrap(), outcome);
    assert_eq!(upgraded.digest(), new.digest());
}

/// A member that comes back with an old version, or gets a snapshot, must not go on with the old behaviour.
#[test]
fn an_old_version_takes_no_state_of_a_higher_level() {
    let mut machine = open(MemStore::lazy());
    machine.apply(&[entry(1, put("a", "1"))]).unwrap();
    let before = frames(&machine);
    assert!(install(&before, options(1)).is_ok());
    machine.apply(&[entry(2, raise(FEATURE_LEVEL))]).unwrap();
    assert_eq!(formats(&machine), (2, 2), "the released version refuses them");

    let too_new = OpenError::FeatureLevel {
        found: FEATURE_LEVEL,
        known: 1,
    };
    let refused = install(&frames(&machine), options(1)).unwrap_err();
    assert_eq!(refused, SnapshotError::Open(too_new.clone()));
    let installed = install(&frames(&machine), options(FEATURE_LEVEL)).unwrap();
    assert_eq!(installed.cluster().feature_level, FEATURE_LEVEL);
    assert_eq!(installed.digest(), machine.digest());
    machine.store().flush().unwrap();
    let reopened = StateMachine::open(machine.store().crash(), options(1));
    assert_eq!(reopened.unwrap_err(), too_new);
}

#[test]
fn the_level_never_falls_and_is_part_of_the_digest() {
    let mut machine = open(MemStore::lazy());
    let mut other = open(MemStore::lazy());
    machine.apply(&[entry(1, raise(FEATURE_LEVEL))]).unwrap();
    other.apply(&[entry(1, raise(1))]).unwrap();
    assert_ne!(machine.digest(), other.digest());
    machine.apply(&[entry(2, raise(1))]).unwrap();
    assert_eq!(machine.cluster().feature_level, FEATURE_LEVEL);
    let unknown = machine.apply(&[entry(3, raise(FEATURE_LEVEL + 1))]).unwrap_err();
    assert!(matches!(unknown, Fatal::FeatureLevel { index: 3, .. }));
    // A backup begins another cluster at the same level.
    let mut restored = install(&frames(&other), Options::default()).unwrap();
    restored.apply(&[entry(2, raise(FEATURE_LEVEL))]).unwrap();
    let founding = crate::Founding {
        configuration: Bytes::from_static(b"c"),
        ..Default::default()
    };
    restored.found(&founding).unwrap();
    assert_eq!(restored.cluster().feature_level, FEATURE_LEVEL);
    assert_eq!(
        restored.apply(&[entry(3, put("a", "1"))]).unwrap().replies[0].result,
        Ok(Reply::Put(Default::default()))
    );
}

#[test]
fn from_level_7_the_limit_on_keys_falls_only_in_an_empty_new_cluster() {
    let limit = |bytes| Command::ClusterSetting(Setting::KeyBytesMax(bytes));
    let after = |commands: &[Command]| {
        let mut machine = open(MemStore::lazy());
        for command in commands {
            apply(&mut machine, command.clone()).result.unwrap();
        }
        machine.cluster().settings.key_bytes_max
    };
    let name = || Command::ClusterInit {
        uuid: 1,
        election_timeout_ms: 1000,
    };
    assert_eq!(after(&[raise(7), limit(100), name()]), 100);
    assert_eq!(after(&[raise(7), name(), limit(9000), limit(5000)]), 9000);
    // A restored state has keys, and no name yet.
    assert_eq!(after(&[raise(7), limit(9000), put("k", "v"), limit(5000)]), 9000);
    assert_eq!(after(&[raise(6), name(), limit(9000), limit(5000)]), 5000);
}
