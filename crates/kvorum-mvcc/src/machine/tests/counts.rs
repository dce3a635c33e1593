//! Counts and paged lists that the index of live keys does not cover.

use std::collections::BTreeSet;

use kvorum_model::{DeleteRangeRequest, KeyRange, RangeRequest, Revision};
use kvorum_store::work::walked;
use kvorum_testkit::{Random, scaled};

use super::*;
use crate::ReadView;

const KEYS: u64 = 2000;

fn name(number: u64) -> String {
    format!("pods/{number:04}")
}

fn delete(key: &str) -> Command {
    Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key.to_owned()),
        prev_kv: false,
    })
}

fn filled(keys: impl Iterator<Item = u64>, has_index: bool) -> StateMachine<MemStore> {
    let mut machine = open(MemStore::new());
    if has_index {
        machine.maintenance(0).unwrap();
    }
    let entries = (1..)
        .zip(keys)
        .map(|(index, key)| entry(index, put(&name(key), "v")));
    machine.apply(&entries.collect::<Vec<_>>()).unwrap();
    machine
}

/// Reads a page of 20 keys, and returns its count and the number of records that it has walked over.
fn page(view: &ReadView<MemStore>, first: u64, revision: Revision) -> (u64, u64) {
    let request = RangeRequest {
        range: KeyRange {
            key: name(first).into(),
            ..KeyRange::prefix(b"pods/")
        },
        revision,
        limit: 20,
        ..RangeRequest::default()
    };
    let before = walked();
    let count = view.range(&request).unwrap().count;
    (count as u64, walked() - before)
}

#[test]
fn a_paged_list_at_an_old_revision_makes_at_most_one_extra_pass() {
    for has_index in [true, false] {
        let mut machine = filled(0..KEYS, has_index);
        let old = machine.revision();
        for number in 0..200 {
            apply(&mut machine, put(&format!("events/{number}"), "v"));
        }
        let view = machine.reader().view();
        for first in (0..KEYS).step_by(20) {
            let extra_pass = match first {
                0 if has_index => 200,
                0 => KEYS,
                _ => 0,
            };
            let (count, records) = page(&view, first, old);
            assert_eq!(count, KEYS - first);
            assert!(records < extra_pass + 50, "{records} records from key {first} on");
        }
    }
}

#[test]
fn callers_without_the_index_share_one_walk_also_across_writes() {
    let mut machine = filled(0..KEYS, false);
    let view = machine.reader().view();
    let pages = std::thread::scope(|scope| {
        let callers = [(); 8].map(|()| scope.spawn(|| page(&view, 0, 0)));
        callers.map(|caller| caller.join().unwrap())
    });
    assert_eq!(pages.map(|(count, _)| count), [KEYS; 8]);
    assert_eq!(pages.iter().filter(|(_, records)| *records > 50).count(), 1);

    apply(&mut machine, delete(&name(1000)));
    let (count, records) = page(&machine.reader().view(), 0, 0);
    assert_eq!(count, KEYS - 1);
    assert!(records < 50, "{records}");
}

#[test]
fn a_state_from_a_snapshot_does_not_inherit_counts() {
    let mut machine = filled(0..100, false);
    let old_view = machine.reader().view();
    machine.replace(filled((0..50).chain(0..50), false));
    assert_eq!(page(&old_view, 0, 0).0, 100);
    assert_eq!(page(&machine.reader().view(), 0, 0).0, 50);
}

#[test]
fn counts_are_right_at_each_retained_revision() {
    for seed in 0..scaled(6) {
        let mut random = Random::new(seed);
        let mut machine = filled(0..1, seed % 2 == 0);
        let mut states = vec![BTreeSet::new(), BTreeSet::new(), BTreeSet::from([0])];
        let mut oldest = 1;
        for _ in 0..600 {
            let mut live = states.last().unwrap().clone();
            let key = random.below(120);
            if random.one_in(2) && live.remove(&key) {
                apply(&mut machine, delete(&name(key)));
            } else {
                live.insert(key);
                apply(&mut machine, put(&name(key), "v"));
            }
            states.push(live);

            let at = random.between(oldest, machine.revision() as u64);
            if random.one_in(150) {
                oldest = at;
                apply(&mut machine, Command::Compact(at as Revision));
                while machine.remove_now().unwrap() {}
            }
            let first = random.below(120);
            let (count, _) = page(&machine.reader().view(), first, at as Revision);
            assert_eq!(
                count,
                states[at as usize].range(first..).count() as u64,
                "seed {seed}"
            );
        }
    }
}
