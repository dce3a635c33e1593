//! History that the store drops by itself: no read within the horizon changes, and the files are written once.

use std::collections::BTreeSet;

use super::*;
use crate::history::{self, Horizon};
use crate::lsm::HISTORY_EXPIRES;
use crate::lsm::tables::Stack;

pub(in crate::lsm) fn version(name: u64, revision: u64) -> Bytes {
    [format!("d{name:05}.").as_bytes(), &(!revision).to_be_bytes()]
        .concat()
        .into()
}

pub(in crate::lsm) fn change(revision: u64) -> Bytes {
    [&b"r"[..], &revision.to_be_bytes()].concat().into()
}

fn after(name: u64) -> Bytes {
    format!("d{name:05}/").into()
}

/// The records that have not expired.
pub(in crate::lsm) fn retained(mut records: Model, compacted: u64) -> Model {
    let mut seen = BTreeSet::new();
    records.retain(|key, value| match history::split_version(key) {
        Some((name, revision)) => revision > compacted || seen.insert(name.to_vec()) && value[0] != 0,
        None => history::revision_of(key).is_none_or(|revision| revision >= compacted),
    });
    records
}

/// The versions that a read at a revision sees.
fn visible(mut records: Model, at: u64) -> Model {
    records.retain(|key, _| history::split_version(key).is_some_and(|(_, revision)| revision <= at));
    retained(records, at)
}

/// Writes one revision with each batch, as the state machine does.
pub(super) struct Keyspace {
    pub store: LsmStore,
    pub horizon: Horizon,
    model: Model,
    /// The compaction after each revision.
    compactions: Vec<u64>,
    random: Random,
}

impl Keyspace {
    pub fn new(store: LsmStore, seed: u64) -> Keyspace {
        store.allow_level(HISTORY_EXPIRES);
        Keyspace {
            store,
            horizon: Horizon::default(),
            model: Model::new(),
            compactions: vec![0],
            random: Random::new(seed),
        }
    }

    /// A value of no bytes deletes the name.
    pub fn put(&mut self, name: u64, bytes: usize) {
        let content = noise(self.random.next(), bytes);
        self.put_content(name, &content);
    }

    fn put_content(&mut self, name: u64, content: &[u8]) {
        self.horizon.revision += 1;
        let mark = self.horizon.revision;
        let value = [&[u8::from(!content.is_empty())], content].concat();
        let records = [(version(name, mark), value.into()), (change(mark), after(name))];
        self.model.extend(records.clone());
        self.compactions.push(self.horizon.compacted);
        let writes = records.map(|(key, value)| (key, Some(value))).into();
        self.store.write(Batch { writes, mark }).unwrap();
        self.store.expire(self.horizon, false).unwrap();
        self.store.maintain().unwrap();
    }

    pub fn compact(&mut self, revision: u64) {
        self.horizon.compacted = revision;
        self.put(0, 1);
    }

    pub fn survey(&self) {
        self.store.request_survey();
        settle(&self.store);
    }

    /// Flushes versions of the next revision, and then takes them back, as a start does after a crash within a large revision.
    fn abandon_revision(&mut self, names: u64) {
        let mark = self.horizon.revision;
        for value in [Some(Bytes::from(vec![7; 250])), None] {
            self.store.flush().unwrap();
            let writes = (0..names)
                .map(|name| (version(name, mark + 1), value.clone()))
                .collect();
            self.store.write(Batch { writes, mark }).unwrap();
        }
        self.put(0, 100);
        self.store.flush().unwrap();
    }

    fn crash(mut self) -> Keyspace {
        let dir = self.store.shared.home.dir().to_owned();
        drop(self.store);
        self.store = apart(LsmStore::open(&dir, small()).unwrap());
        self.store.allow_level(HISTORY_EXPIRES);
        let revision = mark(&self.store);
        self.model
            .retain(|key, _| history::revision_of(key) <= Some(revision));
        self.compactions.truncate(revision as usize + 1);
        self.horizon = Horizon {
            compacted: self.compactions[revision as usize],
            revision,
        };
        self
    }

    pub fn check(&mut self) {
        let Horizon { compacted, revision } = self.horizon;
        let expected = retained(self.model.clone(), compacted);
        assert!(
            retained(all(&self.store).unwrap(), compacted) == expected,
            "{:?}",
            self.horizon
        );
        let view = self.store.view();
        for (key, value) in expected.iter().step_by(7) {
            assert_eq!(view.get(key).unwrap().as_ref(), Some(value));
        }
        for at in [
            compacted,
            compacted + self.random.below(revision - compacted + 1),
            revision,
        ] {
            let expected = visible(expected.clone(), at);
            assert!(visible(self.read_at(at, 0), at) == expected, "at {at}");
            let since = self.random.below(at + 1);
            let recent = |mut records: Model| {
                records.retain(|key, _| history::revision_of(key) >= Some(since));
                visible(records, at)
            };
            assert!(
                recent(self.read_at(at, since)) == recent(expected.clone()),
                "at {at}, since {since}"
            );
            for name in 0..40 {
                let found = view.first_version(version(name, at), after(name)).unwrap();
                let live = found
                    .as_ref()
                    .map(|(key, value)| (key, value))
                    .filter(|(_, value)| value[0] != 0);
                assert_eq!(live, expected.range(version(name, at)..after(name)).next());
            }
        }
    }

    fn read_at(&self, at: u64, since: u64) -> Model {
        let view = self.store.view();
        let versions = view.versions_since(
            Bound::Included("d".into()),
            Bound::Excluded("e".into()),
            at..=at,
            since,
        );
        let wanted = versions
            .map(Result::unwrap)
            .filter(|(key, _)| history::revision_of(key) <= Some(at));
        wanted.map(|(key, value)| (key, value.read().unwrap())).collect()
    }

    pub fn segment_runs(&self) -> usize {
        self.store.shared.tables().runs(Stack::Segments).len()
    }
}

#[test]
fn expiry_and_crashes_change_no_read_within_the_horizon() {
    let seeds = kvorum_testkit::count_from("KVORUM_LSM_HISTORY_SEEDS", 3);
    let mut rounds_with_segments = 0;
    for seed in 0..seeds {
        eprintln!("seed {seed}");
        let dir = tempfile::tempdir().unwrap();
        let mut keys = Keyspace::new(apart(LsmStore::create(dir.path(), small()).unwrap()), seed);
        let mut random = Random::new(!seed);
        let names = [8, 40, 400][seed as usize % 3];
        for _ in 0..40 {
            for _ in 0..random.below(250) {
                let among = if random.below(30) == 0 { 1000 } else { names };
                keys.put(random.below(among), random.below(260).saturating_sub(50) as usize);
            }
            let Horizon { compacted, revision } = keys.horizon;
            match random.below(8) {
                0 | 1 => keys.compact(compacted + random.below(revision - compacted + 1)),
                2 => keys.abandon_revision(8),
                _ => {}
            }
            let room = [0, u64::MAX][random.below(2) as usize];
            keys.store.note_room(room, room);
            match random.below(6) {
                0 => keys = keys.crash(),
                1 => keys.survey(),
                2 => _ = keys.store.request_survey(),
                _ => {}
            }
            keys.check();
            rounds_with_segments += usize::from(keys.segment_runs() > 0);
        }
        keys.put(0, 1);
        keys.store.flush().unwrap();
        keys.store.rewrite()().unwrap();
        keys.check();
        assert!(
            all(&keys.store).unwrap() == retained(keys.model, keys.horizon.compacted),
            "nothing is lost, but the rewrite has left expired records"
        );
    }
    assert!(rounds_with_segments > 20, "{rounds_with_segments}");
}

/// Each of the three is in a table of its own, and is dead only when the one below it is gone.
#[test]
fn rewrite_removes_a_deletion_above_a_tombstone_above_a_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = Keyspace::new(LsmStore::create(dir.path(), Options::default()).unwrap(), 1);
    keys.abandon_revision(2);
    keys.put(1, 0);
    keys.compact(keys.horizon.revision);
    keys.store.flush().unwrap();
    keys.store.rewrite()().unwrap();
    let expected = retained(keys.model, keys.horizon.compacted);
    assert_eq!(all(&keys.store).unwrap(), expected);
}

#[test]
fn replaced_versions_stay_in_the_files_of_their_flush_until_those_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = Keyspace::new(LsmStore::create(dir.path(), Options::default()).unwrap(), 1);
    let mut first_files = Vec::new();
    for flush in 0..12 {
        (0..100).for_each(|name| keys.put(name, 100));
        settle(&keys.store);
        if flush == 5 {
            let tables = keys.store.shared.tables();
            let history = tables
                .all()
                .iter()
                .filter(|table| !table.file.revisions().is_empty());
            first_files.extend(history.map(|table| table.file.table.path.clone()));
        }
    }
    assert_eq!((keys.segment_runs(), first_files.len()), (11, 12));
    let versions_in =
        |files: &[std::sync::Arc<std::path::PathBuf>]| files.iter().filter(|file| file.exists()).count();
    assert!(
        versions_in(&first_files) >= 6,
        "only the small tables of changes are joined"
    );
    keys = keys.crash();
    // A start reads the newest revision, and walks over no history for that.
    assert_eq!(walk_at_most(100, || keys.read_at(1200, 0)).len(), 100);

    keys.compact(1000);
    keys.survey();
    assert_eq!(keys.store.expire(keys.horizon, false).unwrap().versions, 900);
    wait_until("the files are deleted", || versions_in(&first_files) == 0);
    keys.check();
}

#[test]
fn compactions_and_writes_go_on_during_a_defragmentation() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = Keyspace::new(apart(LsmStore::create(dir.path(), small()).unwrap()), 1);
    (0..3000).for_each(|n| keys.put(n * 7919 % 1000, 150));
    for round in 0..5 {
        let defragmentation = std::thread::spawn(keys.store.rewrite());
        (0..200).for_each(|n| keys.put(n * 5 + round, (n % 3 * 100) as usize));
        keys.compact(keys.horizon.revision - 100);
        keys.store.request_survey();
        keys.check();
        defragmentation.join().unwrap().unwrap();
        keys.check();
    }
}

#[test]
fn history_stays_until_its_compaction_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        memtable_bytes: 1 << 30,
        ..small()
    };
    let mut keys = Keyspace::new(LsmStore::create(dir.path(), options).unwrap(), 1);
    (0..100).for_each(|_| keys.put(1, 100));
    keys.store.flush().unwrap();
    keys.compact(100);
    keys.store.rewrite()().unwrap();
    keys = keys.crash();
    assert_eq!(keys.horizon.compacted, 0);
    keys.check();
}

#[test]
fn the_size_in_use_leaves_out_garbage_that_is_not_worth_a_sweep() {
    for bytes in [1_000, 3_000] {
        let dir = tempfile::tempdir().unwrap();
        let mut keys = Keyspace::new(LsmStore::create(dir.path(), Options::default()).unwrap(), 1);
        (0..1000).for_each(|name| keys.put(name, bytes));
        keys.survey();
        let before = keys.store.upkeep();
        assert_eq!(before.garbage_bytes / 100, 0);
        (0..1000).step_by(10).for_each(|name| keys.put(name, 0));
        keys.compact(keys.horizon.revision);
        assert!(!keys.store.upkeep().knows_all_garbage);
        keys.survey();
        let after = keys.store.upkeep();
        let percent = |bytes| 100 * bytes / before.bytes_in_use;
        assert!(
            (87..=91).contains(&percent(after.bytes_in_use)),
            "{before:?} {after:?}"
        );
        assert!((8..=11).contains(&percent(after.garbage_bytes)), "{after:?}");
    }
}

/// Each tenth value is incompressible, and these take most of the table.
fn unevenly_compressed(dir: &Path) -> Keyspace {
    let mut keys = Keyspace::new(LsmStore::create(dir, Options::default()).unwrap(), 1);
    for name in 0..1000 {
        match name % 10 {
            0 => keys.put(name, 1900),
            _ => keys.put_content(name, &[b'a'; 1900]),
        }
    }
    keys.survey();
    keys
}

#[test]
fn garbage_that_compresses_worse_than_the_rest_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = unevenly_compressed(dir.path());
    let before = keys.store.upkeep().bytes_in_use;
    (0..1000).step_by(10).for_each(|name| keys.put(name, 0));
    keys.compact(keys.horizon.revision);
    keys.survey();
    let after = keys.store.upkeep();
    assert!(
        after.bytes_in_use + after.garbage_bytes < before / 2,
        "{before} {after:?}"
    );
}

#[test]
fn a_sweep_reserves_enough_for_data_that_compresses_worse_than_the_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = unevenly_compressed(dir.path());
    let largest_table = |keys: &Keyspace| {
        let tables = keys.store.shared.tables();
        tables
            .all()
            .iter()
            .max_by_key(|table| table.file.bytes)
            .unwrap()
            .file
            .clone()
    };
    let swept = largest_table(&keys);
    (0..1000)
        .filter(|name| name % 10 > 0)
        .for_each(|name| keys.put(name, 0));
    keys.compact(keys.horizon.revision);
    keys.survey();
    let copy = largest_table(&keys);
    assert_ne!(copy.id(), swept.id());
    assert!(swept.live_bytes() * 9 / 8 >= copy.bytes);
}

/// The collector meets the pointer of a current version in its segment, and again in its copy.
#[test]
fn a_large_value_that_a_segment_shares_is_collected_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = Keyspace::new(LsmStore::create(dir.path(), Options::default()).unwrap(), 1);
    [3_000, 3_000].into_iter().for_each(|bytes| keys.put(1, bytes));
    keys.compact(2);
    keys.survey();
    keys.put(2, 5 << 20);
    (0..100).for_each(|_| keys.put(3, 100));
    keys.survey();
    assert_eq!(keys.segment_runs(), 1);
    let goal = crate::lsm::values::collect::Goal::Routine;
    keys.store.shared.collect(goal, &mut Duration::default()).unwrap();
    keys.check();
}

#[test]
fn deletions_are_measured_in_memory_in_tables_and_after_a_start_until_they_are_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let mut keys = Keyspace::new(LsmStore::create(dir.path(), Options::default()).unwrap(), 1);
    (1..=2000).for_each(|name| keys.put(name, 40));
    keys.store.flush().unwrap();
    let filled = keys.store.upkeep();
    assert_eq!(filled.deletion_bytes, 0);

    let deletions =
        (1..=2000).flat_map(|name| [version(name, 2001), [change(2001), after(name)].concat().into()]);
    let writes = deletions
        .map(|key| (key, Some(Bytes::from_static(&[0]))))
        .collect();
    keys.store.write(Batch { writes, mark: 2001 }).unwrap();
    keys.horizon.revision = 2001;
    let check = |store: &LsmStore| {
        let now = store.upkeep();
        let growth = now.bytes_in_use - filled.bytes_in_use;
        assert!(
            (growth * 9 / 10..=growth).contains(&now.deletion_bytes),
            "{filled:?} {now:?}"
        );
    };
    check(&keys.store);
    keys.store.flush().unwrap();
    check(&keys.store);
    drop(keys.store);
    keys.store = LsmStore::open(dir.path(), Options::default()).unwrap();
    check(&keys.store);

    keys.put(0, 1);
    keys.compact(2002);
    keys.survey();
    assert_eq!(keys.store.upkeep().deletion_bytes, 0);
}
