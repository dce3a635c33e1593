//! Merges keep the runs few, in small steps.

use super::*;
use crate::lsm::merge::tiers::FAN_IN;
use crate::lsm::tables::{Stack, Zone};

fn put_all(store: &LsmStore, keys: impl Iterator<Item = u64>) {
    let writes = keys.map(|n| (key(n), Some(noise(n, 1000)))).collect();
    store.write(Batch { writes, mark: 1 }).unwrap();
    store.maintain().unwrap();
}

#[test]
fn keys_that_arrive_in_order_are_not_merged() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let mut known = Vec::new();
    for flush in 0..2 * FAN_IN as u64 {
        put_all(&store, 20 * flush..20 * flush + 20);
        settle(&store);
        let tables = store.shared.tables();
        let [run] = tables.runs(Stack::Of(Zone::Versions)) else {
            panic!("a flush has begun another run");
        };
        let ids: Vec<u64> = run.tables.iter().map(|table| table.file.id()).collect();
        assert!(ids.starts_with(&known));
        known = ids;
    }
}

#[test]
fn a_merge_of_large_runs_takes_many_steps_and_changes_no_answer() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    for run in 0..FAN_IN as u64 - 1 {
        put_all(&store, (run..9000).step_by(10));
        let writes = (run..9000).step_by(37).map(|n| (key(n), None)).collect();
        store.write(Batch { writes, mark: 1 }).unwrap();
    }
    let model = all(&store).unwrap();
    let version = || lock(&store.shared.catalog).durable.version;
    let before = version();
    store.flush().unwrap();
    wait_until("the runs are merged", || {
        assert!(all(&store).unwrap() == model);
        store.upkeep().runs <= 2 || lock(&store.shared.control).is_merge_idle
    });
    store.rewrite()().unwrap();
    assert!(all(&store).unwrap() == model && store.upkeep().runs == 1);
    assert!(version() - before >= store.footprint().tables / store.shared.step_bytes());
}

#[test]
fn a_loaded_store_is_as_small_as_a_merged_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), Options::default()).unwrap();
    let text = Bytes::from("state: Running, ready: true, ".repeat(50));
    store
        .ingest((0..5000).map(|n| (key(n), text.clone())).collect())
        .unwrap();
    store.flush().unwrap();
    let loaded = store.disk_bytes();
    store.rewrite()().unwrap();
    assert!(
        loaded < store.disk_bytes() * 11 / 10 && loaded < 1 << 20,
        "{loaded}"
    );
}

#[test]
fn overdue_merges_delay_writes_and_the_time_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), Options::default()).unwrap();
    put_all(&store, 0..100);
    assert_eq!(store.upkeep().backpressure, Duration::ZERO);
    lock(&store.shared.control).debt.overdue_runs = 1000;
    put_all(&store, 0..100);
    assert!(store.upkeep().backpressure >= Duration::from_millis(20));
}
