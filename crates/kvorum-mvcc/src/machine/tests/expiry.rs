//! A machine whose store drops history by itself, beside one that deletes it record by record. Nobody can tell them apart.

use bytes::Bytes;
use kvorum_model::{Command, CommandLimits, KeyRange, Revision, Setting};
use kvorum_store::{LsmStore, MemStore, Store, View, lsm, work};
use kvorum_testkit::Random;

use super::{entry, open, put, random};
use crate::features::HISTORY_EXPIRES;
use crate::layout::data_key;
use crate::machine::{Options, StateMachine};
use crate::read::{ReadView, Wanted};

fn tiny_files() -> lsm::Options {
    lsm::Options {
        memtable_bytes: 8 << 10,
        ..lsm::Options::default()
    }
}

fn without_cache(store: LsmStore) -> StateMachine<LsmStore> {
    let options = Options {
        cache_bytes: 0,
        ..Options::default()
    };
    StateMachine::open(store, options).unwrap()
}

fn raise_level(level: u32) -> Command {
    Command::ClusterSetting(Setting::FeatureLevel(level))
}

fn frames<S: Store>(machine: &StateMachine<S>) -> Vec<Bytes> {
    let mut reader = machine.snapshot();
    std::iter::from_fn(|| reader.next_frame().unwrap()).collect()
}

fn compare(disk: &StateMachine<LsmStore>, memory: &StateMachine<MemStore>, random: &mut Random) {
    assert_eq!(disk.digest(), memory.digest());
    let (disk, memory) = (disk.reader().view(), memory.reader().view());
    let oldest = memory.compacted().max(1);
    let revision = oldest + random.below((memory.revision() - oldest + 1) as u64) as i64;
    for revision in [oldest, revision, 0] {
        let mut request = random::range_request(random, memory.revision());
        request.revision = revision;
        assert_eq!(disk.range(&request), memory.range(&request), "{request:?}");
        assert_eq!(disk.hash_kv(revision), memory.hash_kv(revision));
    }
    let wanted = |_: &[u8], _, _| Wanted::WithPrevious;
    assert_eq!(
        disk.history(oldest, 500, usize::MAX, wanted),
        memory.history(oldest, 500, usize::MAX, wanted)
    );
    for first in [oldest + 1, revision + 1] {
        for _ in 0..4 {
            compare_events_by_key(&disk, first, random);
            compare_events_by_key(&memory, first, random);
        }
    }
}

/// The versions of a range tell the same events as the history.
fn compare_events_by_key<S: Store>(view: &ReadView<S>, first: Revision, random: &mut Random) {
    let revisions = first..=view.revision().min(first + random.below(200) as Revision);
    let range = random::range(random);
    if revisions.is_empty() || range.key.is_empty() {
        return;
    }
    let wanted = |key: &[u8], _| match range.contains(key) {
        true => Wanted::WithPrevious,
        false => Wanted::No,
    };
    let by_key = view.events_by_key(&range, revisions.clone(), (u64::MAX, usize::MAX), wanted);
    let in_history = |key: &[u8], kind, _| wanted(key, kind);
    let (history, _) = view
        .history_until_large(revisions, (usize::MAX, usize::MAX), usize::MAX, in_history)
        .unwrap();
    assert_eq!(by_key, Ok(Some(history.events)), "{range:?} from {first}");
}

#[test]
fn answers_hashes_and_digests_are_equal_through_an_upgrade_and_crashes() {
    for seed in 0..kvorum_testkit::scaled(3) {
        let mut random = Random::new(seed);
        let dir = tempfile::tempdir().unwrap();
        let mut disk = without_cache(LsmStore::create(dir.path(), tiny_files()).unwrap());
        let mut memory = open(MemStore::lazy());
        let mut log = Vec::new();
        for step in 0..2500 {
            let command = match (step, random::command(&mut random, memory.revision())) {
                (0, _) => raise_level(HISTORY_EXPIRES - 1),
                (600, _) => raise_level(HISTORY_EXPIRES),
                (_, Command::Compact(_)) => {
                    let span = (memory.revision() - memory.compacted()) as u64;
                    Command::Compact(memory.compacted() + random.below(1 + (span >> (2 * (seed % 3)))) as i64)
                }
                (_, command) if command.validate(&CommandLimits::default()).is_ok() => command,
                _ => Command::Register,
            };
            log.push(entry(step + 1, command));
            let last = &log[step as usize..];
            assert_eq!(disk.apply(last).unwrap(), memory.apply(last).unwrap());
            disk.maintenance(step).unwrap();
            memory.maintenance(step).unwrap();
            match random.below(300) {
                0 => {
                    drop(disk);
                    disk = without_cache(LsmStore::open(dir.path(), tiny_files()).unwrap());
                    disk.apply(&log[disk.applied().1 as usize..]).unwrap();
                }
                1..6 => _ = disk.store().request_survey(),
                6..20 => compare(&disk, &memory, &mut random),
                _ => {}
            }
        }
        assert!(disk.reader().view().removed() > 0);
    }
}

#[test]
fn a_list_does_not_walk_over_tables_that_are_older_than_all_its_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = without_cache(LsmStore::create(dir.path(), lsm::Options::default()).unwrap());
    machine.maintenance(0).unwrap();
    let mut indexes = 1..;
    let walked = ["a", "b", "c"].map(|value| {
        let puts = (0..100).map(|key| put(&format!("{key:03}"), value));
        let log: Vec<_> = puts
            .zip(&mut indexes)
            .map(|(put, index)| entry(index, put))
            .collect();
        machine.apply(&log).unwrap();
        machine.store().flush().unwrap();
        machine.maintenance(0).unwrap();

        let view = machine.reader().view();
        let before = work::walked();
        let page = view.page(&KeyRange::prefix(b""), 0, 100, usize::MAX).unwrap();
        assert!(page.kvs.iter().map(|kv| &kv.value).eq([value; 100]));
        work::walked() - before
    });
    assert_eq!(walked, [walked[0]; 3]);
}

/// The values are so large that chunks end between the versions of a key.
#[test]
fn a_snapshot_is_the_same_before_and_after_the_store_drops_compacted_history() {
    let dir = tempfile::tempdir().unwrap();
    let options = lsm::Options {
        memtable_bytes: 1 << 30,
        ..tiny_files()
    };
    let mut machine = without_cache(LsmStore::create(dir.path(), options).unwrap());
    let puts = (0..9).map(|n| put(&(n % 3).to_string(), &"v".repeat(700_000)));
    let commands = [raise_level(HISTORY_EXPIRES)]
        .into_iter()
        .chain(puts)
        .chain([Command::Compact(8)]);
    let log: Vec<_> = (1..)
        .zip(commands)
        .map(|(index, command)| entry(index, command))
        .collect();
    machine.apply(&log).unwrap();
    assert!(!machine.remove_now().unwrap());
    let has_oldest = |store: &LsmStore| store.view().get(&data_key(b"0", 2)).unwrap().is_some();
    assert!(has_oldest(machine.store()) && machine.reader().view().removed() == 0);
    let before = frames(&machine);

    machine.store().flush().unwrap();
    machine.store().rewrite()().unwrap();
    machine.maintenance(0).unwrap();
    assert!(!has_oldest(machine.store()) && machine.reader().view().removed() == 8);
    assert_eq!(machine.take_tally().versions_removed, 4);
    assert!(frames(&machine) == before);
}
