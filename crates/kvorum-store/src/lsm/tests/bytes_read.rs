//! How much the store reads from its files. The workers run on the test's thread, so the kernel's count for that thread has it all.

use std::sync::Arc;

use super::history::{Keyspace, version};
use super::stepped::{Running, Stepped};
use super::*;

fn bytes_read_by(work: impl FnOnce()) -> u64 {
    let so_far = || -> u64 {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse().unwrap()
    };
    let before = so_far();
    work();
    so_far() - before
}

fn empty_store() -> (Arc<Stepped>, Running, Keyspace) {
    let host = Stepped::new(1, Options::default());
    let (store, running) = host.open();
    (host, running, Keyspace::new(store, 1))
}

#[test]
fn a_read_at_an_old_revision_searches_no_run_that_is_older_than_its_version() {
    let [alone, above_older_runs] = [0, 8].map(|older_runs| {
        let (host, _running, mut keys) = empty_store();
        for run in 0..older_runs {
            keys.put(run, 1800);
            keys.put(1000 + run, 1800);
            keys.store.flush().unwrap();
        }
        for _ in 0..2 {
            (500..600).for_each(|name| keys.put(name, 1800));
            keys.store.flush().unwrap();
        }
        keys.store.request_survey();
        host.run_for(&keys.store, 5);
        assert_eq!(keys.segment_runs(), 1);
        let from = version(550, keys.horizon.revision - 100);
        bytes_read_by(|| {
            let found = keys.store.view().first_version(from, version(550, 0)).unwrap();
            assert_eq!(found.unwrap().0, version(550, keys.horizon.revision - 149));
        })
    });
    assert!(above_older_runs < 2 * alone, "{above_older_runs} against {alone}");
}

const NAMES: u64 = 4000;
const TABLE_BYTES: u64 = NAMES * 1800;
const LARGE_BYTES: usize = 500_000;

/// A store that knows all of its garbage. The `large` names from [`NAMES`] on are in a value file.
fn surveyed(large: u64) -> (Arc<Stepped>, Running, Keyspace) {
    let (host, running, mut keys) = empty_store();
    (0..NAMES).for_each(|name| keys.put(name, 1800));
    (NAMES..NAMES + large).for_each(|name| keys.put(name, LARGE_BYTES));
    keys.store.flush().unwrap();
    compact_and_run(&host, &mut keys, 60);
    assert!(keys.store.upkeep().knows_all_garbage);
    (host, running, keys)
}

fn compact_and_run(host: &Stepped, keys: &mut Keyspace, seconds: u64) {
    keys.compact(keys.horizon.revision);
    keys.store.flush().unwrap();
    host.run_for(&keys.store, seconds);
}

#[test]
fn few_writes_do_not_make_the_workers_read_the_store() {
    let (host, _running, mut keys) = surveyed(0);
    (NAMES..NAMES + 2000).for_each(|name| keys.put(name, 2500));
    compact_and_run(&host, &mut keys, 60);
    let bytes = bytes_read_by(|| {
        for minute in 0..5 {
            keys.put(NAMES + minute, 2500);
            compact_and_run(&host, &mut keys, 60);
        }
    });
    assert!(bytes < TABLE_BYTES / 10, "{bytes}");

    // Even so little garbage is found in the end, and at once on a full disk.
    host.run_for(&keys.store, 600);
    assert!(keys.store.upkeep().garbage_bytes >= 5 * 2500);
    keys.put(7, 0);
    compact_and_run(&host, &mut keys, 1);
    let before = keys.store.disk_bytes();
    keys.store.set_short_of_space(true);
    host.run_for(&keys.store, 3);
    assert!(keys.store.disk_bytes() <= before - 5 * 2500);
    assert_eq!(keys.store.get(&version(7, 8)), Ok(None));
}

#[test]
fn few_deletions_of_large_values_free_their_space_soon() {
    let (host, _running, mut keys) = surveyed(10);
    let before = keys.store.disk_bytes();
    (NAMES..NAMES + 5).for_each(|name| keys.put(name, 0));
    compact_and_run(&host, &mut keys, 10);
    assert!(keys.store.disk_bytes() < before - 4 * LARGE_BYTES as u64);
}

#[test]
fn an_awaited_compaction_reads_the_store_only_if_it_may_free_much() {
    for (large, deletions, is_surveyed) in [(0, 1, false), (0, 100, true), (1, 1, true)] {
        let (host, _running, mut keys) = surveyed(large);
        (0..deletions).for_each(|n| keys.put(NAMES - n, 0));
        keys.compact(keys.horizon.revision);
        let bytes = bytes_read_by(|| {
            keys.store.expire(keys.horizon, true).unwrap();
            keys.store.flush().unwrap();
            host.run_for(&keys.store, 1);
        });
        let done = keys.store.expire(keys.horizon, false).unwrap();
        assert_eq!(done.compacted, keys.horizon.compacted);
        assert_eq!(
            bytes > TABLE_BYTES / 10,
            is_surveyed,
            "{bytes} bytes for {deletions} deletions"
        );
    }
}
