//! The store against its contract, concurrent readers, kills, copies, damage, full disks and old views.
#![allow(clippy::unwrap_used)]

#[cfg(target_os = "linux")]
mod bytes_read;
mod crash;
mod damage;
pub(super) mod history;
mod holds;
mod install;
mod long_keys;
mod merges;
mod presence;
mod released;
mod seeded;
mod space;
mod stepped;
mod values;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;

use super::merge::tiers::FAN_IN;
use super::{LsmStore, MARK_KEY, Options, lock};
use crate::contract::{self, Harness};
use crate::work::walk_at_most;
use crate::{Batch, Store, StoreError, View};
use kvorum_testkit::Random;

pub(super) type Model = BTreeMap<Bytes, Bytes>;

/// Memtables so small that a short test flushes and compacts all the time.
pub(super) fn small() -> Options {
    Options {
        memtable_bytes: 16 << 10,
        cache_bytes: 1 << 20,
        ..Options::default()
    }
}

/// Makes the store keep about a third of the values of [`batch`] apart.
pub(super) fn apart(store: LsmStore) -> LsmStore {
    store.shared.apart_bytes_min.store(200, Ordering::Relaxed);
    store
}

pub(super) fn all(store: &LsmStore) -> Result<Model, StoreError> {
    store.view().range(Bound::Unbounded, Bound::Unbounded).collect()
}

fn key(n: u64) -> Bytes {
    Bytes::from(format!("d/{n:05}"))
}

/// The batch that belongs to a mark: some puts and deletes among 3,000 keys.
pub(super) fn batch(mark: u64) -> Batch {
    let mut rng = Random::new(mark);
    let mut writes = Vec::new();
    for _ in 0..1 + rng.below(8) {
        let value = (rng.below(4) > 0).then(|| Bytes::from(vec![rng.next() as u8; rng.below(300) as usize]));
        writes.push((key(rng.below(3_000)), value));
    }
    Batch { writes, mark }
}

/// A value that does not compress.
fn noise(n: u64, bytes: usize) -> Bytes {
    let mut random = Random::new(n);
    (0..bytes.div_ceil(8))
        .flat_map(|_| random.next().to_le_bytes())
        .take(bytes)
        .collect()
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Flushes, and waits until no merge is due.
pub(super) fn try_settle(store: &LsmStore) -> Result<(), StoreError> {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        // This also reports a failure of the merges.
        store.flush()?;
        if lock(&store.shared.control).is_merge_idle {
            return Ok(());
        }
        assert!(Instant::now() < deadline, "the merges do not end");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn settle(store: &LsmStore) {
    try_settle(store).unwrap();
}

pub(super) fn apply(model: &mut Model, batch: &Batch) {
    for (key, value) in &batch.writes {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
}

pub(super) fn replay(model: &mut Model, marks: std::ops::RangeInclusive<u64>) {
    marks.for_each(|mark| apply(model, &batch(mark)));
}

/// Writes the batches of these marks, with maintenance after each.
pub(super) fn fill(store: &LsmStore, marks: std::ops::RangeInclusive<u64>) {
    for mark in marks {
        store.write(batch(mark)).unwrap();
        store.maintain().unwrap();
    }
}

/// The mark up to which the store holds batches.
pub(super) fn mark(store: &LsmStore) -> u64 {
    store
        .get(MARK_KEY)
        .unwrap()
        .map_or(0, |bytes| u64::from_le_bytes(bytes[..].try_into().unwrap()))
}

struct OnDisk(Vec<TempDir>);

impl Harness for OnDisk {
    type Store = LsmStore;

    fn fresh(&mut self) -> LsmStore {
        self.0.push(tempfile::tempdir().unwrap());
        LsmStore::create(self.0.last().unwrap().path(), small()).unwrap()
    }

    fn crash(&mut self, store: LsmStore) -> LsmStore {
        let dir = store.shared.home.dir().to_owned();
        drop(store);
        LsmStore::open(&dir, small()).unwrap()
    }
}

#[test]
fn contract() {
    for seed in 0..kvorum_testkit::scaled(2) {
        contract::run(OnDisk(Vec::new()), seed, 1_000);
    }
}

#[test]
fn flushes_and_compactions_change_no_answer() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = LsmStore::create(dir.path(), small()).unwrap();
    let mut model = Model::new();
    let mut rng = Random::new(7);
    for round in 0..12u64 {
        let marks = round * 400 + 1..=round * 400 + 400;
        fill(&store, marks.clone());
        replay(&mut model, marks.clone());
        if rng.below(3) == 0 {
            store.flush().unwrap();
            assert_eq!(store.flushed_mark(), *marks.end());
        }
        if rng.below(4) == 0 {
            store.flush().unwrap();
            drop(store);
            store = LsmStore::open(dir.path(), small()).unwrap();
            assert_eq!(store.flushed_mark(), *marks.end());
        }
        assert_eq!(all(&store).unwrap(), model);
        let backward: Result<Model, _> = store
            .view()
            .range(Bound::Unbounded, Bound::Unbounded)
            .rev()
            .collect();
        assert_eq!(backward.unwrap(), model);
        let view = store.view();
        for n in (0..3_000).step_by(7) {
            let expected = model.get(&key(n));
            assert_eq!(store.get(&key(n)).unwrap().as_ref(), expected);
            assert_eq!(view.get(&key(n)).unwrap().as_ref(), expected);
        }
    }
    settle(&store);
    assert!(store.upkeep().runs < 3 * FAN_IN, "nothing was merged");
    assert!(store.disk_bytes() > 0);
}

/// Three members apply the same writes. When they sealed at the same size they flushed, all three, in the same moment,
/// and no majority was quick: writes stood for up to a tenth of a second.
#[test]
fn members_do_not_flush_in_the_same_moment() {
    let sizes = |member: u64| {
        let dir = tempfile::tempdir().unwrap();
        let options = Options {
            stagger: Some(member),
            ..small()
        };
        let store = LsmStore::create(dir.path(), options).unwrap();
        let sizes = (1..=8).map(|mark| {
            fill(&store, mark..=mark);
            store.flush().unwrap();
            super::lock(&store.shared.writer).seal_bytes
        });
        sizes.collect::<Vec<u64>>()
    };
    let members: Vec<_> = (1..=3).map(sizes).collect();
    let most = small().memtable_bytes;
    for sizes in &members {
        assert!(
            sizes.iter().all(|&size| 3 * most / 4 <= size && size <= most),
            "{sizes:?}"
        );
    }
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        let mut pairs = members[one].iter().zip(&members[other]);
        assert!(pairs.any(|(a, b)| a.abs_diff(*b) > most / 16), "{members:?}");
    }
}

/// Money moves between accounts; every reader sees the same total, by ranges and by point gets.
#[test]
fn readers_see_whole_batches_while_tables_change() {
    const ACCOUNTS: u64 = 64;
    const TOTAL: u64 = ACCOUNTS * 1_000;
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let put = |account: u64, balance: u64| {
        // The padding makes memtables fill up.
        let mut value = balance.to_le_bytes().to_vec();
        value.resize(200, 0);
        (key(account), Some(Bytes::from(value)))
    };
    let balance = |value: &[u8]| u64::from_le_bytes(value[..8].try_into().unwrap());
    let mut balances = vec![1_000u64; ACCOUNTS as usize];
    store
        .write(Batch {
            writes: (0..ACCOUNTS).map(|a| put(a, 1_000)).collect(),
            mark: 1,
        })
        .unwrap();

    let done = AtomicBool::new(false);
    let checks = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..2)
            .map(|reader| {
                let (store, done) = (&store, &done);
                scope.spawn(move || {
                    let mut checks = 0u64;
                    while !done.load(Ordering::Relaxed) {
                        let view = store.view();
                        let mut sum = 0;
                        if reader == 0 {
                            for pair in view.range(Bound::Unbounded, Bound::Unbounded) {
                                sum += balance(&pair.unwrap().1);
                            }
                        } else {
                            for account in 0..ACCOUNTS {
                                sum += balance(&view.get(&key(account)).unwrap().expect("never deleted"));
                            }
                        }
                        assert_eq!(sum, TOTAL);
                        checks += 1;
                    }
                    checks
                })
            })
            .collect();
        let mut rng = Random::new(3);
        for mark in 2..6_000 {
            let (from, to) = (rng.below(ACCOUNTS) as usize, rng.below(ACCOUNTS) as usize);
            let amount = rng.below(balances[from] + 1);
            balances[from] -= amount;
            balances[to] += amount;
            let writes = vec![put(from as u64, balances[from]), put(to as u64, balances[to])];
            store.write(Batch { writes, mark }).unwrap();
            store.maintain().unwrap();
        }
        done.store(true, Ordering::Relaxed);
        readers
            .into_iter()
            .map(|reader| reader.join().unwrap())
            .collect::<Vec<u64>>()
    });
    assert!(checks.iter().all(|&checks| checks > 10), "{checks:?}");
    assert_eq!(store.shared.published.superseded(), 0, "no view is left");
}

#[test]
fn an_old_view_is_ended_with_an_error_and_a_young_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        view_age_max: Duration::ZERO,
        ..Options::default()
    };
    let store = LsmStore::create(dir.path(), options).unwrap();
    fill(&store, 1..=50);
    let view = store.view();
    std::thread::sleep(Duration::from_millis(5));
    store.maintain().unwrap();
    let mut range = view.range(Bound::Unbounded, Bound::Unbounded);
    assert!(
        range.next().unwrap().is_ok(),
        "a view that is still the newest has no age"
    );

    fill(&store, 51..=51);
    std::thread::sleep(Duration::from_millis(5));
    store.maintain().unwrap();
    assert_eq!(view.get(b"d/00001"), Err(StoreError::ViewExpired));
    assert_eq!(range.next(), Some(Err(StoreError::ViewExpired)));
    assert_eq!(range.next(), None);
    let opened = view.range(Bound::Unbounded, Bound::Unbounded).next();
    assert_eq!(opened, Some(Err(StoreError::ViewExpired)));
    let mut model = Model::new();
    replay(&mut model, 1..=51);
    assert_eq!(all(&store).unwrap(), model);
}

#[test]
fn a_view_that_is_renewed_outlives_its_age() {
    let dir = tempfile::tempdir().unwrap();
    let view_age_max = Duration::from_millis(200);
    let options = Options {
        view_age_max,
        ..Options::default()
    };
    let store = LsmStore::create(dir.path(), options).unwrap();
    fill(&store, 1..=50);
    let view = store.view();
    view.renew();
    store.write(batch(51)).unwrap();
    for is_readable in [true, false] {
        std::thread::sleep(view_age_max + Duration::from_millis(5));
        store.maintain().unwrap();
        assert_eq!(view.get(b"d/00001").is_ok(), is_readable);
    }
}

#[test]
fn a_long_view_holds_what_it_reads_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    fill(&store, 1..=500);
    let view = store.view();
    let mut model = Model::new();
    replay(&mut model, 1..=500);
    fill(&store, 501..=2_500);
    store.flush().unwrap();
    let found: Result<Model, _> = view.range(Bound::Unbounded, Bound::Unbounded).collect();
    assert_eq!(found.unwrap(), model);
    assert!(store.shared.published.superseded() >= 1);
    assert_eq!(super::lock(&store.shared.structure).sealed_bytes(), 0);
}

#[test]
fn the_applier_waits_for_flush_and_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        memtable_bytes: 4 << 10,
        ..small()
    };
    let store = LsmStore::create(dir.path(), options.clone()).unwrap();
    let mut runs = 0;
    for mark in 1..=600 {
        fill(&store, mark..=mark);
        runs = runs.max(store.upkeep().runs);
        let writer = super::lock(&store.shared.writer);
        let unflushed = store.shared.unflushed_bytes(&writer);
        // A batch is never split, so each sealed memtable can exceed its size by one batch.
        let allowed = options.unflushed_bytes_max() + (8 << 10);
        assert!(unflushed <= allowed, "{unflushed} bytes are not flushed");
    }
    assert!(runs <= 8 * FAN_IN, "{runs} runs");
    assert!(runs > 1, "the test never had two runs");
}

#[test]
fn a_start_catches_up_with_many_short_lives() {
    let dir = tempfile::tempdir().unwrap();
    drop(LsmStore::create(dir.path(), small()).unwrap());
    let lives = 5 * FAN_IN as u64;
    for mark in 1..=lives {
        let store = LsmStore::open(dir.path(), small()).unwrap();
        fill(&store, mark..=mark);
        store.flush().unwrap();
    }
    let store = LsmStore::open(dir.path(), small()).unwrap();
    settle(&store);
    assert!(store.upkeep().runs < 2 * FAN_IN);
    let mut model = Model::new();
    replay(&mut model, 1..=lives);
    assert_eq!(all(&store).unwrap(), model);
}

#[test]
fn more_tables_than_descriptors_are_written_and_read() {
    const LIMIT: u64 = 128;
    // The limit holds for a whole process, so the test runs again in one of its own.
    if rustix::process::getrlimit(rustix::process::Resource::Nofile).current != Some(LIMIT) {
        let name = "lsm::tests::more_tables_than_descriptors_are_written_and_read";
        let child = std::process::Command::new("sh")
            .args(["-c", &format!("ulimit -n {LIMIT} && exec \"$0\" --exact {name}")])
            .arg(std::env::current_exe().unwrap())
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&child.stdout);
        return assert!(printed.contains("ok. 1 passed"), "{printed}");
    }
    let dir = TempDir::new().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    // Each value fills a table.
    let model: Model = (0..LIMIT + 20).map(|n| (key(n), noise(n, 10_000))).collect();
    for _ in 0..3 {
        store.ingest(model.clone().into_iter().collect()).unwrap();
    }
    store.flush().unwrap();
    assert!(store.shared.tables().all().len() as u64 > LIMIT && all(&store).unwrap() == model);
    store.rewrite()().unwrap();
    assert!(all(&store).unwrap() == model);
}

#[test]
fn keys_at_the_limits() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let keys = [
        vec![0],
        vec![0, 0],
        vec![0xff],
        vec![0xff, 0xfe, 0xff],
        vec![b'k'; 65_535],
    ];
    let writes = keys
        .iter()
        .map(|key| (Bytes::from(key.clone()), Some(Bytes::from_static(b"v"))))
        .collect();
    store.write(Batch { writes, mark: 9 }).unwrap();
    for _ in 0..2 {
        let mut sorted: Vec<Vec<u8>> = keys.to_vec();
        sorted.sort();
        let found = all(&store).unwrap();
        assert_eq!(found.keys().map(|key| key.to_vec()).collect::<Vec<_>>(), sorted);
        assert_eq!(
            store.view().get(MARK_KEY),
            Ok(None),
            "the mark is the store's own"
        );
        store.flush().unwrap();
    }
    for bad in [Vec::new(), vec![b'k'; 65_536], MARK_KEY.to_vec()] {
        let batch = Batch {
            writes: vec![(bad.into(), None)],
            mark: 10,
        };
        let refused = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| store.write(batch)));
        assert!(refused.is_err(), "a key beyond the limits breaks the contract");
    }
    assert_eq!(mark(&store), 9, "a refused batch left nothing");
}

#[test]
fn one_store_of_a_directory_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let missing = LsmStore::open(dir.path(), small()).err().unwrap();
    assert!(
        matches!(&missing, StoreError::Io(text) if text.contains("there is no store in")),
        "{missing}"
    );
    let store = LsmStore::create(dir.path(), small()).unwrap();
    assert!(LsmStore::exists(dir.path()).unwrap());
    for second in [
        LsmStore::open(dir.path(), small()),
        LsmStore::create(dir.path(), small()),
    ] {
        assert!(matches!(second.err().unwrap(), StoreError::Io(_)));
    }
    fill(&store, 1..=1);
    store.flush().unwrap();
    drop(store);
    assert_eq!(mark(&LsmStore::open(dir.path(), small()).unwrap()), 1);
}

/// Copies a store's directory, file by file.
pub(super) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Twelve thousand keys, of which all but one are deleted.
fn emptied(dir: &Path) -> LsmStore {
    let store = LsmStore::create(dir, Options::default()).unwrap();
    let keys = || (0..12_000).map(key);
    let writes = |value: Option<Bytes>| keys().map(|key| (key, value.clone())).collect();
    let writes: [Vec<_>; 2] = [writes(Some(Bytes::from_static(b"1"))), writes(None)];
    for (mark, writes) in (1..).zip(writes) {
        store.write(Batch { writes, mark }).unwrap();
    }
    let live = vec![(key(6_000), Some(Bytes::new()))];
    store
        .write(Batch {
            writes: live,
            mark: 3,
        })
        .unwrap();
    store
}

/// 200,000 keys were written, deleted and compacted; each read of their prefix cost a quarter of a second from then on.
#[test]
fn deletions_are_merged_away_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let store = emptied(dir.path());
    let found = || walk_at_most(100, || all(&store));
    assert_eq!(found(), Err(StoreError::TooFar));
    store.reclaim().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while found().is_err() {
        assert!(Instant::now() < deadline, "deletions stay");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(found().unwrap().into_keys().collect::<Vec<_>>(), [key(6_000)]);
}

#[test]
fn concurrent_reads_keep_their_order_and_report_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    fill(&store, 1..=200);
    let view = store.view();
    for count in [0, 1, 33, 1000] {
        let keys: Vec<Bytes> = (0..count).map(key).collect();
        let read = |key: &Bytes| Ok((key.clone(), view.get(key)?));
        let expected: Result<Vec<_>, StoreError> = keys.iter().map(read).collect();
        assert_eq!(view.read_each(&keys, read), expected);
        let failed = view.read_each(&keys, |key| match Some(key) == keys.last() {
            true => Err(StoreError::Closed),
            false => Ok(()),
        });
        assert_eq!(failed.is_err(), count > 0);
    }
}

// Programs that were written against a release may use these types inside `catch_unwind`.
const _: () = {
    const fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is_unwind_safe::<super::LsmView>();
    is_unwind_safe::<super::Scrub>();
};
