//! A seed drives the real store on a small disk, through writes, held snapshots and kills, and out of a full disk again.
//!
//! The test plays the member: it keeps the log, replays it after a kill, and refuses puts when only the reserve is left.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use super::history::retained;
use super::stepped::{Running, Stepped};
use super::*;
use crate::history::Horizon;
use crate::lsm::LsmView;
use crate::lsm::holds::{LONG_READ, STALL_WHILE_SHORT};
use crate::lsm::host::{Bug, Host};

/// The longest keys and values of a run. Consecutive seeds go through all combinations.
const KEY_BYTES: [u64; 5] = [8, 4096, 45, 700, 150];
const VALUE_BYTES: [u64; 6] = [1800, 0, 20_000, 32, 1 << 20, 256];
const ACTIONS: usize = 16;
/// The size of the disk, as a multiple of the reserve.
const DISK_RESERVES: u64 = 4;
/// What a version and its change take in a memtable beside the key and the value, at most.
const RECORDS_BYTES: u64 = 160;

/// Keys and values are parts of this. It has no zero, with which a deletion begins.
static NOISE: LazyLock<Bytes> = LazyLock::new(|| noise(0, 2 << 20).iter().map(|byte| byte | 1).collect());

/// An entry of the log. Its index is its revision.
#[derive(Default)]
struct Entry {
    records: Vec<(Bytes, Bytes)>,
    compacted: u64,
}

struct Snapshot {
    view: LsmView,
    revision: usize,
}

struct World {
    snapshots: Vec<Snapshot>,
    process: Option<(LsmStore, Running)>,
    host: Arc<Stepped>,
    random: Random,
    key_bytes: u64,
    value_bytes: u64,
    reserve: u64,
    log: Vec<Entry>,
    applied: usize,
    compacted: u64,
    live: BTreeSet<u64>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let key_bytes = KEY_BYTES[seed as usize % KEY_BYTES.len()];
        let value_bytes = VALUE_BYTES[seed as usize % VALUE_BYTES.len()];
        // As in a member, the reserve has room for the largest table, and for several writes in flight.
        let reserve = (96 << 10) + 192 * key_bytes + (64 * value_bytes).min(value_bytes * 2 + (256 << 10));
        let options = Options {
            memtable_bytes: reserve / 4,
            stagger: Some(seed),
            ..small()
        };
        let host = Stepped::new(!seed, options);
        *lock(&host.bug) = bug;
        host.leave_free(DISK_RESERVES * reserve);
        World {
            snapshots: Vec::new(),
            process: Some(host.open()),
            host,
            random: Random::new(seed),
            key_bytes,
            value_bytes,
            reserve,
            log: vec![Entry::default()],
            applied: 0,
            compacted: 0,
            live: BTreeSet::new(),
        }
    }

    fn store(&self) -> &LsmStore {
        &self.process.as_ref().unwrap().0
    }

    /// Measures the disk as the applier does. Returns the space that is free once the memtables are flushed.
    fn measure(&self) -> u64 {
        let store = self.store();
        let (footprint, files) = (store.footprint(), store.bytes_in_directory());
        assert_eq!(files, footprint.files, "replaced files count as free space");
        let free = (self.host.free() + files).saturating_sub(footprint.total);
        store.note_reserve(self.reserve);
        store.note_room(free, u64::MAX);
        store.set_short_of_space(free <= self.reserve);
        free
    }

    /// Applies the log as far as the store takes it. The workers get a few turns meanwhile.
    fn apply(&mut self) {
        self.snapshots.iter().for_each(|snapshot| snapshot.view.renew());
        while let Some(entry) = self.log.get(self.applied + 1) {
            let mark = self.applied as u64 + 1;
            let writes = entry
                .records
                .iter()
                .cloned()
                .map(|(key, value)| (key, Some(value)))
                .collect();
            if !had_space(self.store().write(Batch { writes, mark })) {
                return;
            }
            self.applied += 1;
            self.maintain();
            for _ in 0..self.random.below(3) {
                self.host.step(&self.store().shared, Duration::from_millis(100));
            }
        }
    }

    fn maintain(&self) {
        let horizon = Horizon {
            compacted: self.log[self.applied].compacted,
            revision: self.applied as u64,
        };
        self.store().expire(horizon, false).unwrap();
        had_space(self.store().maintain());
    }

    /// Commits a revision with a version and a change for each name. A quarter of the names are short in any run.
    fn commit(&mut self, versions: BTreeMap<u64, Bytes>) {
        let revision = self.log.len() as u64;
        let mut records = Vec::new();
        for (name, value) in versions {
            let key_bytes = if name.is_multiple_of(4) {
                8
            } else {
                self.key_bytes as usize
            };
            let key = [&name.to_be_bytes(), &NOISE[name as usize..][..key_bytes - 8]].concat();
            let version = [b"d", &key[..], &(!revision).to_be_bytes()].concat();
            let change = [&b"r"[..], &revision.to_be_bytes(), &name.to_be_bytes()].concat();
            records.extend([(version.into(), value), (change.into(), key.into())]);
        }
        self.log.push(Entry {
            records,
            compacted: self.compacted,
        });
        self.apply();
    }

    /// Writes about half a memtable, unless the disk is full. Some batches overwrite the same few names.
    fn put(&mut self) -> bool {
        if self.measure() <= self.reserve {
            return false;
        }
        let names = *self.random.pick(&[64, 1 << 20, 1 << 20]);
        let mut versions = BTreeMap::new();
        let mut bytes = 0;
        while bytes < self.reserve / 8 {
            let any_bytes = self.random.below(self.value_bytes + 1);
            let value_bytes = *self
                .random
                .pick(&[0, any_bytes / 16, any_bytes, self.value_bytes]);
            let start = self.random.below(1 << 20) as usize;
            versions.insert(
                self.random.below(names),
                NOISE.slice(start..=start + value_bytes as usize),
            );
            bytes += 2 * self.key_bytes + value_bytes + RECORDS_BYTES;
        }
        self.live.extend(versions.keys());
        self.commit(versions);
        true
    }

    /// Deletes each `stride`th name, as far as that fits into `bytes`.
    fn delete(&mut self, stride: usize, bytes: u64) {
        let count = (bytes / (2 * self.key_bytes + RECORDS_BYTES)) as usize;
        let names = self.live.iter().step_by(stride).take(count);
        let versions: BTreeMap<_, _> = names.map(|name| (*name, Bytes::from_static(&[0]))).collect();
        self.live.retain(|name| !versions.contains_key(name));
        self.commit(versions);
    }

    fn compact(&mut self) {
        self.compacted = self.log.len() as u64;
        self.commit(BTreeMap::new());
    }

    /// Leaves the store alone for a few seconds.
    fn rest(&mut self) {
        self.apply();
        self.store().request_survey();
        let is_flushed = had_space(self.store().flush());
        let before = self.measure();
        self.host.run_for(self.store(), 3);
        let after = self.measure();
        // A retirement, or a table that is split, adds a little.
        assert!(
            !is_flushed || after + self.reserve / 8 >= before.min(self.reserve),
            "merges have used the reserve of {}: from {before} to {after} free bytes",
            self.reserve
        );
    }

    fn hold_snapshot(&mut self) {
        let mut view = self.store().view();
        if self.random.one_in(3) {
            // A read without a name is long once it has been superseded for a while.
            let published = &self.store().shared.published;
            published.advance(published.number());
            self.host.sleep(LONG_READ);
        } else {
            view = view.held_by("a snapshot");
        }
        self.snapshots.push(Snapshot {
            view,
            revision: self.applied,
        });
    }

    fn finish_snapshots(&mut self) {
        for Snapshot { view, revision } in std::mem::take(&mut self.snapshots) {
            self.check_view(&view, revision);
        }
    }

    fn kill(&mut self) {
        self.finish_snapshots();
        let durable = self.store().flushed_mark();
        self.process = None;
        let used = self.host.used();
        self.process = Some(self.host.open());
        assert!(self.host.used() <= used, "a start has taken space");
        self.applied = mark(self.store()) as usize;
        assert!(self.applied as u64 >= durable, "a durable batch is lost");
        self.check_view(&self.store().view(), self.applied);
        self.measure();
        self.maintain();
        self.apply();
    }

    /// Another program takes all or nearly all of the free space for a while.
    fn lose_free_space(&mut self) {
        self.put();
        let disk_bytes = self.host.disk_bytes.load(Ordering::Relaxed);
        let little = self.random.below(self.host.free() / 8 + 1);
        self.host.leave_free(*self.random.pick(&[0, little]));
        if self.random.one_in(2) {
            self.kill();
        }
        self.rest();
        self.check_files();
        self.host.disk_bytes.store(disk_bytes, Ordering::Relaxed);
    }

    fn check_view(&self, view: &LsmView, revision: usize) {
        let compacted = self.log[revision].compacted;
        let expected = self.log[..=revision]
            .iter()
            .flat_map(|entry| entry.records.clone())
            .collect();
        let found = view
            .range(Bound::Unbounded, Bound::Unbounded)
            .map(Result::unwrap)
            .collect();
        assert!(
            retained(found, compacted) == retained(expected, compacted),
            "wrong records at revision {revision}"
        );
    }

    fn check_files(&self) {
        assert!(
            self.host.used() <= self.host.disk_bytes.load(Ordering::Relaxed),
            "work that did not fit has kept its files"
        );
        for table in self.store().shared.tables().all() {
            let raw_bytes = table.file.summary.get().unwrap().volume.raw_bytes;
            assert!(
                table.file.top_index_bytes() <= raw_bytes / 200 + self.key_bytes + 200,
                "a table keeps too many keys in memory"
            );
        }
    }

    fn act(&mut self) {
        match self.random.below(12) {
            0 => self.kill(),
            1 => self.lose_free_space(),
            2 => self.finish_snapshots(),
            3 => self.hold_snapshot(),
            4 => self.rest(),
            5 | 6 => {
                self.delete(3, self.measure().saturating_sub(self.reserve * 3 / 4));
                self.compact();
            }
            _ => (0..4).for_each(|_| _ = self.put()),
        }
        self.check_files();
    }

    /// Writes until the store's own work frees no more room for that.
    fn fill_disk(&mut self) {
        self.finish_snapshots();
        self.rest();
        while self.put() {
            while self.put() {}
            self.rest();
        }
    }

    /// Deletes and compacts in portions until there is ample room. A download stalls during the first portion.
    fn recover(&mut self) {
        let mut stalled = Some(self.store().view().held_by("a stalled download"));
        for _ in 0..100 {
            self.delete(2, self.measure() / 2);
            self.compact();
            if self.random.one_in(8) {
                drop(stalled.take());
                self.kill();
            }
            self.rest();
            self.check_files();
            // Once writes are accepted, the store tolerates a few MiB of dead values, which is much on this disk.
            let margin = if self.live.is_empty() { 0 } else { self.reserve / 4 };
            if self.measure() > self.reserve + margin {
                return;
            }
            self.host.sleep(STALL_WHILE_SHORT);
        }
        panic!(
            "the disk stays full with {} keys: {} bytes are free, {:?}, {:?}",
            self.live.len(),
            self.host.free(),
            self.store().footprint(),
            self.store().upkeep()
        );
    }
}

fn had_space(result: Result<(), StoreError>) -> bool {
    assert!(matches!(result, Ok(()) | Err(StoreError::NoSpace)), "{result:?}");
    result.is_ok()
}

/// Returns the turns that the workers had.
fn run(seed: u64, bug: Option<Bug>) -> Vec<(&'static str, u64)> {
    eprintln!("KVORUM_LSM_FIRST_SEED={seed}");
    let mut world = World::new(seed, bug);
    (0..ACTIONS).for_each(|_| world.act());
    world.fill_disk();
    world.recover();
    assert!(world.put());
    world.store().flush().unwrap();
    world.kill();
    world.check_view(&world.store().view(), world.log.len() - 1);
    lock(&world.host.turns).clone()
}

#[test]
fn a_store_on_a_small_disk_loses_nothing_and_recovers() {
    let first = kvorum_testkit::count_from("KVORUM_LSM_FIRST_SEED", 0);
    for seed in first..first + kvorum_testkit::count_from("KVORUM_LSM_SEEDS", 12) {
        run(seed, None);
    }
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(run(2, None), run(2, None));
}

#[test]
fn planted_bugs_are_found() {
    for (bug, complaint) in [
        (Bug::CopiesHeldFiles, "merges have used the reserve"),
        (Bug::CountsHeldFilesAsFree, "replaced files count as free space"),
        (
            Bug::CommitsWithoutRoom,
            "work that did not fit has kept its files",
        ),
        (
            Bug::SmallBlocksForLongKeys,
            "a table keeps too many keys in memory",
        ),
    ] {
        let attempt = |seed| crate::lsm::fault::caught("the run", || Ok(run(seed, Some(bug)))).err();
        let failure = (0..30).find_map(attempt).map(|fault| fault.to_string());
        assert!(
            failure.as_ref().is_some_and(|text| text.contains(complaint)),
            "{bug:?}: {failure:?}"
        );
    }
}
