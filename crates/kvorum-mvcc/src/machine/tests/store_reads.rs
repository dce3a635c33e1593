//! How often requests read the store. The answers themselves are checked in `differential`.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kvorum_model::{
    Compare, CompareResult, CompareTarget, KeyRange, RangeRequest, Reply, SortOrder, SortTarget, TxnRequest,
};
use kvorum_store::Store;

use super::counted::Counted;
use super::*;
use crate::watch::{CatchUpBudget, Hub, HubOptions, Previous, WatchOutput, WatchRequest};

type Machine = StateMachine<Counted<MemStore>>;

/// A machine with the keys `0` to `99`, without a cache.
fn filled(has_index: bool) -> Machine {
    filled_with_cache(has_index, 0)
}

fn filled_with_cache(has_index: bool, cache_bytes: usize) -> Machine {
    let options = Options {
        cache_bytes,
        ..Options::default()
    };
    let mut machine = StateMachine::open(Counted::new(), options).unwrap();
    machine.set_reads_previous(false);
    if has_index {
        machine.maintenance(0).unwrap();
    }
    put_all(&mut machine, 0..100);
    machine.store().1.store(0, Relaxed);
    machine
}

fn put_all(machine: &mut Machine, keys: impl Iterator<Item = u64>) {
    let numbered = (machine.applied().1 + 1..).zip(keys);
    let entries = numbered.map(|(index, key)| entry(index, put(&key.to_string(), "value")));
    machine.apply(&entries.collect::<Vec<_>>()).unwrap();
}

fn reads(machine: &Machine) -> usize {
    machine.store().1.load(Relaxed)
}

fn all_keys() -> RangeRequest {
    RangeRequest {
        range: KeyRange::prefix(b""),
        keys_only: true,
        ..RangeRequest::default()
    }
}

#[test]
fn the_caller_of_a_put_reads_the_previous_record_and_the_next_one_finds_it_cached() {
    let mut machine = filled_with_cache(true, 1 << 20);
    let level = kvorum_model::Setting::FeatureLevel(crate::FEATURE_LEVEL);
    machine
        .apply(&[entry(101, Command::ClusterSetting(level))])
        .unwrap();
    let swap = |index, value| {
        let Command::Put(mut swap) = put("7", value) else {
            unreachable!()
        };
        swap.prev_kv = true;
        entry(index, Command::Put(swap))
    };
    let previous = |result: &Result<Reply, _>| match result {
        Ok(Reply::Put(done)) => done.prev_kv.clone().unwrap().value,
        other => panic!("{other:?}"),
    };
    let first = swap(102, "new");
    let origin = kvorum_model::LogEntry::peek_origin(first.command().unwrap()).unwrap();
    machine.limit_memory(crate::MemoryLimit::new(origin.member, origin.boot, 1 << 20));
    machine.apply(&[first]).unwrap();
    assert_eq!(reads(&machine), 0);
    let answer = machine.take_unread()[0].read(&|_| usize::MAX).unwrap();
    assert_eq!(previous(&answer.result), "value");

    let before = reads(&machine);
    let outcome = machine.apply(&[swap(103, "newer")]).unwrap();
    assert!(machine.take_unread().is_empty());
    assert_eq!(previous(&outcome.replies[0].result), "new");
    assert_eq!(reads(&machine), before);
}

#[test]
fn without_the_index_the_keys_of_a_batch_are_searched_together() {
    let mut machine = filled(false);
    put_all(&mut machine, (50..150).chain([50, 149]));
    assert_eq!(reads(&machine), 0);
    let version = |key: &str| {
        machine
            .reader()
            .view()
            .get(key.as_bytes())
            .unwrap()
            .unwrap()
            .version
    };
    assert_eq!(["50", "51", "148", "149"].map(version), [3, 2, 1, 2]);
}

#[test]
fn large_batches_of_overwrites_advance_the_index() {
    let mut machine = filled(false);
    put_all(&mut machine, 100..3000);
    machine.store().flush().unwrap();
    let store = Counted(machine.store().0.crash(), Arc::default(), Arc::default());
    let mut restarted = StateMachine::open(store, Options::default()).unwrap();
    put_all(&mut restarted, 0..1000);
    restarted.maintenance(0).unwrap();
    assert!(!restarted.is_warming_up());
}

#[test]
fn keys_without_values_come_from_the_index() {
    let machine = filled(true);
    assert_eq!(machine.reader().view().range(&all_keys()).unwrap().kvs.len(), 100);
    let page = machine
        .reader()
        .view()
        .page_of_keys(&all_keys().range, 0, 50, usize::MAX);
    assert_eq!(page.unwrap().kvs.len(), 50);
    assert_eq!(reads(&machine), 0);
}

#[test]
fn keys_are_listed_from_the_index_at_the_newest_revision() {
    let machine = filled(true);
    let view = machine.reader().view();
    let list = |revision| {
        view.list(
            &RangeRequest {
                revision,
                ..all_keys()
            },
            |_, metadata| 1 + metadata.value_bytes,
        )
        .unwrap()
    };
    let listing = list(0).expect("the index covers the newest revision");
    assert_eq!(listing.bytes, 100);
    listing.read(|_| ControlFlow::Continue(())).unwrap();
    assert_eq!(reads(&machine), 0);
    assert!(list(view.revision() - 1).is_none());
}

#[test]
fn a_list_is_measured_without_the_index_and_reads_each_value_once() {
    let mut machine = filled(false);
    let value = "v".repeat(1000);
    let large = (101..201).map(|index| entry(index, put(&format!("large/{index}"), &value)));
    machine.apply(&large.collect::<Vec<_>>()).unwrap();
    let (view, disk) = (machine.reader().view(), machine.store().2.clone());
    assert_eq!(machine.reader().key_index_bytes(), None);

    for (limit, records) in [(0, 100), (30, 30), (100, 100), (101, 100)] {
        let request = RangeRequest {
            range: KeyRange::prefix(b"large/"),
            limit,
            ..RangeRequest::default()
        };
        disk.values.store(0, Relaxed);
        let listing = view.list(&request, |_, metadata| metadata.value_bytes);
        let listing = listing.unwrap().expect("the heads of the records have the sizes");
        assert_eq!(
            (listing.bytes, listing.count, listing.more),
            (1000 * records, 100, records < 100)
        );
        listing.read(|_| ControlFlow::Continue(())).unwrap();
        assert_eq!(disk.values.load(Relaxed), records);
    }
}

#[test]
fn keys_without_values_keep_no_memory_of_the_store() {
    let machine = filled(false);
    let answer = machine.reader().view().range(&all_keys()).unwrap();
    assert_eq!(answer.kvs.len(), 100);
    assert!(answer.kvs.iter().all(|kv| kv.key.is_unique()));
}

#[test]
fn a_page_in_explicit_key_order_reads_only_the_page() {
    let machine = filled(true);
    let view = machine.reader().view();
    let request = RangeRequest {
        limit: 3,
        sort_order: SortOrder::Ascend,
        ..all_keys()
    };
    let page = crate::walk_at_most(10, || view.range(&request)).unwrap();
    assert_eq!((page.kvs.len(), page.more, page.count), (3, true, 100));
}

#[test]
fn a_sorted_or_filtered_page_reads_only_the_values_that_it_returns() {
    let mut machine = filled(true);
    let value = |n: u64| format!("{n:01000}");
    let large = (101..201).map(|index| entry(index, put(&format!("large/{}", 300 - index), &value(index))));
    machine.apply(&large.collect::<Vec<_>>()).unwrap();
    let page = RangeRequest {
        range: KeyRange::prefix(b"large/"),
        limit: 2,
        ..RangeRequest::default()
    };
    let sorted = |sort_target, sort_order| RangeRequest {
        sort_target,
        sort_order,
        ..page.clone()
    };
    let filtered = RangeRequest {
        max_mod_revision: machine.revision() - 10,
        ..page.clone()
    };
    let (view, disk) = (machine.reader().view(), machine.store().2.clone());
    for (request, expected) in [
        (sorted(SortTarget::Key, SortOrder::Descend), [101, 102]),
        (sorted(SortTarget::Mod, SortOrder::Descend), [200, 199]),
        (filtered, [190, 189]),
    ] {
        disk.values.store(0, Relaxed);
        let answer = view.range_within(&request, 10_000).unwrap();
        assert!(answer.kvs.iter().map(|kv| &kv.value).eq(&expected.map(value)));
        assert_eq!((answer.count, answer.more), (100, true));
        assert_eq!(disk.values.load(Relaxed), 2);
    }

    let oldest = RangeRequest {
        limit: 20,
        ..sorted(SortTarget::Create, SortOrder::Ascend)
    };
    let refusal = crate::ReadError::TooLarge { bytes_max: 10_000 };
    assert_eq!(view.range_within(&oldest, 10_000), Err(refusal));
}

#[test]
fn a_list_reads_large_values_by_revision_and_walks_over_small_ones() {
    let mut machine = filled(true);
    let large = (101..111).map(|index| entry(index, put(&format!("large/{index}"), "a large value")));
    machine.apply(&large.collect::<Vec<_>>()).unwrap();
    // Each portion of keys from the index has its own walk. A request for a single version does not count.
    for (prefix, expected) in [("large/", (10, 0)), ("1", (11, 3))] {
        machine.store().1.store(0, Relaxed);
        let request = RangeRequest {
            range: KeyRange::prefix(prefix.as_bytes()),
            ..RangeRequest::default()
        };
        let answer = machine.reader().view().range(&request).unwrap();
        assert_eq!((answer.kvs.len(), reads(&machine)), expected);
    }
}

#[test]
fn only_a_compare_of_the_value_reads_the_store() {
    for (target, expected) in [
        (CompareTarget::Mod(9), 0),
        (CompareTarget::Value("value".into()), 1),
    ] {
        let mut machine = filled(true);
        let compare = vec![Compare {
            range: KeyRange::point("7"),
            result: CompareResult::Equal,
            target,
        }];
        let txn = Command::Txn(TxnRequest {
            compare,
            ..TxnRequest::default()
        });
        let outcome = machine.apply(&[entry(101, txn)]).unwrap();
        assert!(matches!(&outcome.replies[0].result, Ok(Reply::Txn(txn)) if txn.succeeded));
        assert_eq!(reads(&machine), expected);
    }
}

#[test]
fn watchers_wait_once_for_the_values_of_many_events() {
    let mut machine = filled(true);
    let value = |round: usize, key: usize| format!("{round}{key:01000}");
    let swap_all = |machine: &mut Machine, round| {
        let numbered = (machine.applied().1 + 1..).zip(0..100);
        let entries = numbered.map(|(index, key)| entry(index, put(&key.to_string(), &value(round, key))));
        machine.apply(&entries.collect::<Vec<_>>()).unwrap().events
    };
    swap_all(&mut machine, 0);
    let mut hub = Hub::new(machine.revision(), HubOptions::default());
    let request = WatchRequest {
        range: KeyRange::prefix(b""),
        prev_kv: true,
        start_revision: machine.revision() + 1,
        ..WatchRequest::default()
    };
    let (stream, reader, disk) = (hub.open(), machine.reader(), machine.store().2.clone());
    hub.create(stream, request);
    for (round, is_from_history) in [(1, false), (2, true)] {
        let events = swap_all(&mut machine, round);
        disk.waits.store(0, Relaxed);
        match is_from_history {
            false => hub.publish_with_previous(&events, &[Previous::of(reader.view())]),
            true => hub.reset(machine.revision()),
        }
        hub.catch_up(&reader, CatchUpBudget::default()).unwrap();
        let events = hub.take(stream).into_iter().flat_map(|output| match output {
            WatchOutput::Events { events, .. } => events.to_vec(),
            _ => Vec::new(),
        });
        let values = events.map(|event| (event.prev_kv.unwrap().value, event.kv.value));
        assert!(values.eq((0..100).map(|key| (value(round - 1, key).into(), value(round, key).into()))));
        assert_eq!(disk.waits.load(Relaxed), 1);
    }
}

#[test]
fn watcher_of_one_key_waits_once_for_its_values() {
    let mut machine = filled(true);
    let start_revision = machine.revision() + 1;
    let puts = (machine.applied().1 + 1..).zip(0..500);
    let puts = puts.map(|(index, n)| entry(index, put(&(n % 10).to_string(), &format!("{n:01000}"))));
    machine.apply(&puts.collect::<Vec<_>>()).unwrap();
    let mut hub = Hub::new(machine.revision(), HubOptions::default());
    let request = WatchRequest {
        range: KeyRange::point("3"),
        start_revision,
        ..WatchRequest::default()
    };
    let (stream, disk) = (hub.open(), machine.store().2.clone());
    hub.create(stream, request);
    disk.waits.store(0, Relaxed);
    let budget = CatchUpBudget {
        changes: 100,
        ..CatchUpBudget::default()
    };
    assert_eq!(hub.catch_up(&machine.reader(), budget), Ok(false));
    assert_eq!((hub.pending_events(), disk.waits.load(Relaxed)), (50, 1));
}

/// A machine in which the keys `0` to `99` have values of 2,000 bytes. Returns a request for all of them at an older revision.
fn with_long_values(has_index: bool) -> (Machine, RangeRequest) {
    let mut machine = filled(has_index);
    let long = (0..100).map(|key| entry(101 + key, put(&key.to_string(), &"v".repeat(2000))));
    machine.apply(&long.collect::<Vec<_>>()).unwrap();
    let request = RangeRequest {
        revision: machine.revision(),
        keys_only: false,
        ..all_keys()
    };
    put_all(&mut machine, 100..101);
    take_values_read(&machine);
    (machine, request)
}

fn take_values_read(machine: &Machine) -> usize {
    machine.store().2.values.swap(0, Relaxed)
}

#[test]
fn an_answer_that_is_too_large_is_refused_at_its_first_value() {
    let (machine, all) = with_long_values(true);
    let view = machine.reader().view();
    let kvs = view.range(&all).unwrap().kvs;
    assert_eq!(take_values_read(&machine), 100);
    // A page reads one more record, which shows that the range goes on.
    for (limit, records) in [(0, 100), (50, 51)] {
        let request = RangeRequest { limit, ..all.clone() };
        let bytes: usize = kvs[..records].iter().map(crate::read::kv_bytes).sum();
        assert!(view.range_within(&request, bytes - 1).is_err());
        assert_eq!(take_values_read(&machine), 1);
        assert!(view.range_within(&request, bytes).is_ok());
        assert_eq!(take_values_read(&machine), records);
    }
}

#[test]
fn only_the_values_of_an_answer_are_read_with_or_without_the_index() {
    for has_index in [true, false] {
        let (machine, all) = with_long_values(has_index);
        let view = machine.reader().view();
        for (keys_only, count_only) in [(true, false), (false, true)] {
            let request = RangeRequest {
                keys_only,
                count_only,
                ..all.clone()
            };
            assert_eq!(view.range(&request).unwrap().count, 100);
            assert_eq!(take_values_read(&machine), 0);
        }
        view.page(&all.range, all.revision, 10, usize::MAX).unwrap();
        assert_eq!(take_values_read(&machine), 10);
    }
}

#[test]
fn a_snapshot_reads_each_value_once_and_opens_no_range_for_each_chunk() {
    let mut machine = StateMachine::open(Counted::new(), Options::default()).unwrap();
    let puts = (1..=8).map(|index| entry(index, put("key", &"v".repeat(600_000))));
    machine.apply(&puts.collect::<Vec<_>>()).unwrap();
    let mut snapshot = machine.snapshot();
    take_values_read(&machine);
    assert_eq!(snapshot.measure(&|| false).unwrap(), None);
    assert!(snapshot.measure(&|| true).unwrap() > Some(8 * 600_000));
    assert_eq!(take_values_read(&machine), 0);

    // After the header and the first chunk, each chunk reads one value.
    for _ in 0..2 {
        snapshot.next_frame().unwrap();
    }
    take_values_read(&machine);
    let ranges = reads(&machine);
    for _ in 0..5 {
        snapshot.next_frame().unwrap();
    }
    assert_eq!((take_values_read(&machine), reads(&machine)), (5, ranges));
}
