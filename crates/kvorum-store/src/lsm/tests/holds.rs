//! Files that a long reader holds are not copied into the reserve, and are freed when the reader ends or stalls.

use std::sync::Arc;

use super::history::Keyspace;
use super::stepped::{Running, Stepped};
use super::*;
use crate::lsm::holds::STALL_WHILE_SHORT;
use crate::lsm::host::Host;

const RESERVE_BYTES: u64 = 400 << 10;
const NAMES: u64 = 600;
/// Sizes of values that stay in tables, and that go to value files.
const VALUE_BYTES: [usize; 2] = [1800, 2200];

/// A store on a full disk, in which a third of the keys are deleted but not compacted.
fn full_store(value_bytes: usize) -> (Arc<Stepped>, Running, Keyspace) {
    let options = Options {
        memtable_bytes: 64 << 10,
        ..small()
    };
    let host = Stepped::new(1, options);
    let (store, running) = host.open();
    let mut keys = Keyspace::new(store, 1);
    (0..NAMES).for_each(|name| keys.put(name, value_bytes));
    (0..NAMES).step_by(3).for_each(|name| keys.put(name, 0));
    keys.store.flush().unwrap();
    host.run_for(&keys.store, 5);
    host.leave_free(RESERVE_BYTES);
    keys.store.note_reserve(RESERVE_BYTES);
    keys.store.set_short_of_space(true);
    (host, running, keys)
}

fn holders(store: &LsmStore) -> Vec<String> {
    store.holders().into_iter().map(|holder| holder.name).collect()
}

#[test]
fn a_download_keeps_its_files_until_it_stalls() {
    for value_bytes in VALUE_BYTES {
        let (host, _running, mut keys) = full_store(value_bytes);
        let download = keys.store.view().held_by("a download");
        let mut records = download.scan(Bound::Unbounded);
        assert!(records.next().unwrap().is_ok());
        keys.compact(keys.horizon.revision);
        for _ in 0..20 {
            host.run_for(&keys.store, 1);
            host.sleep(STALL_WHILE_SHORT);
            download.renew();
            keys.store.maintain().unwrap();
        }
        assert!(download.get(b"d").is_ok());
        assert!(host.free() > RESERVE_BYTES * 9 / 10);
        assert_eq!(holders(&keys.store), ["a download"]);
        assert_eq!(keys.store.upkeep().failed_merges, 0);

        host.sleep(2 * STALL_WHILE_SHORT);
        keys.store.maintain().unwrap();
        host.run_for(&keys.store, 3);
        assert_eq!(download.get(b"d"), Err(StoreError::ViewExpired));
        assert!(host.free() > RESERVE_BYTES * 3 / 2);
        assert_eq!(records.next().unwrap().err(), Some(StoreError::ViewExpired));
        assert!(holders(&keys.store).is_empty());
        keys.check();
    }
}

#[test]
fn a_read_that_turns_out_to_be_long_costs_one_step() {
    for value_bytes in VALUE_BYTES {
        let (host, _running, mut keys) = full_store(value_bytes);
        let read = keys.store.view();
        keys.compact(keys.horizon.revision);
        host.run_for(&keys.store, 20);
        assert!(host.free() > RESERVE_BYTES * 2 / 5, "{}", host.free());
        assert_eq!(holders(&keys.store), ["a long read"]);

        drop(read);
        host.run_for(&keys.store, 3);
        assert!(host.free() > RESERVE_BYTES * 3 / 2);
    }
}

#[test]
fn a_download_delays_nothing_on_a_disk_with_room() {
    let (host, _running, mut keys) = full_store(1800);
    host.leave_free(100 * RESERVE_BYTES);
    keys.store.set_short_of_space(false);
    let before = keys.store.disk_bytes();
    let _download = keys.store.view().held_by("a download");
    keys.compact(keys.horizon.revision);
    keys.store.flush().unwrap();
    host.run_for(&keys.store, 5);
    assert!(keys.store.disk_bytes() < before * 3 / 4);
    assert!(holders(&keys.store).is_empty());
}

#[test]
fn newer_runs_are_merged_while_held_ones_wait() {
    let (host, _running, mut keys) = full_store(1800);
    let _download = keys.store.view().held_by("a download");
    for round in 0..6 * FAN_IN as u64 {
        keys.put(round, 100);
        keys.put(NAMES - round, 100);
        keys.store.flush().unwrap();
        host.run_for(&keys.store, 1);
    }
    assert!(keys.store.upkeep().runs < 3 * FAN_IN);
    keys.check();
}
