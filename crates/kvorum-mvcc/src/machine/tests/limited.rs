//! A machine with a memory limit: it holds little of what entries touch, and reaches the same digests and answers.

use kvorum_model::{
    DeleteRangeRequest, Error, KeyRange, RangeRequest, Reply, RequestOp, ResponseOp, Setting, SortOrder,
    SortTarget, TxnRequest, TxnResponse,
};
use kvorum_store::{Store, work};
use kvorum_testkit::Random;

use super::model::Model;
use super::*;
use crate::features::READS_NOT_REPLICATED;
use crate::machine::{ApplyOutcome, MemoryLimit};
use crate::read::ReadError;
use crate::watch::{CatchUpBudget, Hub, HubOptions, WatchOutput, WatchRequest};

type Machine = StateMachine<MemStore>;

const LEVELS: [u32; 2] = [READS_NOT_REPLICATED - 1, READS_NOT_REPLICATED];

/// The member of [`entry`] answers; any other does not.
pub(super) fn limit(machine: &mut Machine, answers: bool, bytes: usize) {
    machine.limit_memory(MemoryLimit::new(if answers { 7 } else { 1 }, 8, bytes));
}

fn raise(level: u32) -> Command {
    Command::ClusterSetting(Setting::FeatureLevel(level))
}

/// All answers of a call, with those that were left to readers, by index.
fn answers(machine: &mut Machine, outcome: ApplyOutcome) -> Vec<Applied> {
    let unread = machine.take_unread().into_iter();
    let mut answers = outcome.replies;
    answers.extend(unread.map(|unread| unread.read(&|_| usize::MAX).unwrap()));
    answers.sort_by_key(|applied| applied.origin.seq);
    answers
}

/// A machine with `keys` values of 1,000 bytes, all under one lease, and a limit of 4,000 bytes.
pub(super) fn filled(level: u32, keys: usize, has_index: bool) -> Machine {
    let mut machine = open(MemStore::lazy());
    if has_index {
        machine.maintenance(0).unwrap();
    }
    apply(&mut machine, raise(level));
    apply(&mut machine, Command::LeaseGrant { id: 1, ttl_s: 60 });
    for n in 0..keys {
        let request = PutRequest {
            key: format!("k{n:04}").into(),
            value: vec![n as u8; 1000].into(),
            lease: 1,
            ..PutRequest::default()
        };
        apply(&mut machine, Command::Put(request)).result.unwrap();
    }
    limit(&mut machine, true, 4000);
    machine
}

fn next(machine: &mut Machine, command: Command) -> ApplyOutcome {
    machine.apply(&[entry(machine.applied().1 + 1, command)]).unwrap()
}

pub(super) fn delete_all(prev_kv: bool) -> Command {
    let range = KeyRange::prefix(b"k");
    Command::DeleteRange(DeleteRangeRequest { range, prev_kv })
}

fn put_and_list(range: RangeRequest) -> Command {
    let Command::Put(put) = put("x", "1") else {
        unreachable!()
    };
    Command::Txn(TxnRequest {
        success: vec![RequestOp::Put(put), RequestOp::Range(range)],
        ..TxnRequest::default()
    })
}

pub(super) fn all_keys() -> RangeRequest {
    RangeRequest {
        range: KeyRange::prefix(b"k"),
        ..RangeRequest::default()
    }
}

fn listed(applied: Applied) -> Vec<kvorum_model::KeyValue> {
    match applied.result {
        Ok(Reply::Txn(TxnResponse { mut responses, .. })) => match responses.pop() {
            Some(ResponseOp::Range(range)) => range.kvs,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

/// Random commands, some in sessions, some retried. One machine has no limit; the others differ in limit, index and whether
/// they answer, and crash between any two writes to their stores.
#[test]
fn limits_change_no_digest_and_no_answer() {
    for (seed, level) in (0..kvorum_testkit::scaled(8)).zip(LEVELS.into_iter().cycle()) {
        let (mut rng, mut model) = (Random::new(seed), Model::new());
        let mut log = vec![entry(1, raise(level)), entry(2, Command::Register)];
        let kinds = [(true, 0), (true, 150), (true, 3000), (false, 0), (false, 700)];
        let start = |store, (answers, bytes): (bool, usize), log: &[ApplyEntry]| {
            let mut machine = open(store);
            limit(&mut machine, answers, bytes);
            machine.apply(&log[machine.applied().1 as usize..]).unwrap();
            machine.take_unread();
            machine
        };
        let mut whole = open(MemStore::lazy());
        whole.apply(&log).unwrap();
        let mut limited = kinds.map(|kind| start(MemStore::lazy(), kind, &log));
        let (mut seq, mut last, mut retried) = (0, None, 0);
        for _ in 0..250 {
            let (first, mut expected) = (log.len(), Vec::new());
            for _ in 0..1 + rng.below(5) {
                let index = log.len() as u64 + 1;
                let mut command = random::command(&mut rng, model.revision());
                if let Command::Put(put) = &mut command {
                    put.value = put.value.repeat(1 + rng.below(200) as usize).into();
                }
                if rng.below(6) == 0
                    && let Some((session, command, result, compacted)) = last.clone()
                    && compacted == model.compacted
                {
                    log.push(timed(index, index, session, command));
                    expected.push(result);
                    retried += 1;
                } else if command.validate(&Default::default()).is_ok() {
                    seq += 1;
                    let session = (rng.below(2) == 0).then_some(SessionRef { id: 2, seq });
                    let result = model.apply(&command);
                    last = session.map(|_| (session, command.clone(), result.clone(), model.compacted));
                    log.push(timed(index, index, session, command));
                    expected.push(result);
                }
            }
            let results = |answers: Vec<Applied>| {
                answers
                    .into_iter()
                    .map(|applied| applied.result)
                    .collect::<Vec<_>>()
            };
            assert_eq!(results(whole.apply(&log[first..]).unwrap().replies), expected);
            for (machine, kind) in limited.iter_mut().zip(kinds) {
                machine.set_reads_previous(rng.below(2) == 0);
                let outcome = machine.apply(&log[first..]).unwrap();
                let answers = answers(machine, outcome);
                assert!(!kind.0 || results(answers) == expected, "seed {seed}, {kind:?}");
                match rng.below(12) {
                    0..=1 => drop(machine.maintenance(first as u64 * 1000).unwrap()),
                    2 => {
                        let waiting = machine.store().unflushed_batches();
                        machine
                            .store()
                            .flush_batches(waiting.saturating_sub(rng.below(6) as usize));
                        *machine = start(machine.store().crash(), kind, &log);
                    }
                    _ => {}
                }
                assert_eq!(machine.digest(), whole.digest(), "seed {seed}, {kind:?}");
            }
        }
        assert!(retried > 20 && model.revision() > 200);
    }
}

#[test]
fn deleting_many_keys_holds_neither_their_values_nor_their_events() {
    let revoke = Command::LeaseRevoke { id: 1, expiry: None };
    for (level, has_index) in LEVELS
        .into_iter()
        .flat_map(|level| [(level, false), (level, true)])
    {
        for command in [delete_all(false), revoke.clone()] {
            let mut machine = filled(level, 300, has_index);
            let outcome = next(&mut machine, command);
            assert_eq!((outcome.events.len(), outcome.events[0].events.len()), (1, 0));
            assert_eq!(machine.reader().view().live_keys(), 0);
        }
    }
}

#[test]
fn crash_between_the_parts_of_a_revision_shows_none_of_it() {
    let mut machine = filled(READS_NOT_REPLICATED, 100, true);
    machine.store().flush().unwrap();
    let (digest, deletion) = (
        machine.digest(),
        entry(machine.applied().1 + 1, delete_all(false)),
    );
    machine.apply(std::slice::from_ref(&deletion)).unwrap();
    let batches = machine.store().unflushed_batches();
    assert!(batches > 10, "{batches}");
    for _ in 1..batches {
        machine.store().flush_batches(1);
        let mut after = open(machine.store().crash());
        while after.maintenance(0).unwrap().pending {}
        assert_eq!(after.reader().view().range(&all_keys()).unwrap().kvs.len(), 100);
        assert_eq!(after.digest(), digest);
        after.apply(std::slice::from_ref(&deletion)).unwrap();
        assert_eq!(after.digest(), machine.digest());
    }
}

/// The last release does not remove parts after a crash.
#[test]
fn revision_is_one_batch_while_members_can_go_back() {
    let mut machine = filled(READS_NOT_REPLICATED - 1, 100, true);
    machine.store().flush().unwrap();
    let index = machine.applied().1;
    let entries = [
        entry(index + 1, raise(READS_NOT_REPLICATED)),
        entry(index + 2, delete_all(false)),
    ];
    machine.apply(&entries).unwrap();
    assert_eq!(machine.store().unflushed_batches(), 1);
}

#[test]
fn applier_reads_no_range_of_a_transaction() {
    for has_index in [false, true] {
        let mut machine = filled(READS_NOT_REPLICATED, 300, has_index);
        let before = work::walked();
        let outcome = next(&mut machine, put_and_list(all_keys()));
        assert!(work::walked() - before <= 2 && outcome.replies.is_empty());
        let unread = machine.take_unread().pop().unwrap();
        // Later writes, and a compaction, do not show.
        next(&mut machine, delete_all(false));
        let compact = Command::Compact(machine.revision());
        next(&mut machine, compact);
        while machine.remove_now().unwrap() {}
        assert_eq!(listed(unread.read(&|_| usize::MAX).unwrap()).len(), 300);
        assert!(matches!(
            unread.read(&|_| 5000),
            Err(ReadError::TooLarge { bytes_max: 5000 })
        ));
    }
}

#[test]
fn small_writes_over_large_values_hold_few_of_them() {
    for level in LEVELS {
        let mut machine = filled(level, 300, true);
        let first = machine.applied().1 + 1;
        let entries = (0..300).map(|n| {
            let request = PutRequest {
                key: format!("k{n:04}").into(),
                prev_kv: true,
                ..PutRequest::default()
            };
            entry(first + n, Command::Put(request))
        });
        let outcome = machine.apply(&entries.collect::<Vec<_>>()).unwrap();
        let previous = outcome
            .events
            .iter()
            .filter(|revision| revision.events[0].prev_kv.is_some());
        assert!(outcome.replies.len() < 10 && previous.count() < 30);
        for (n, applied) in answers(&mut machine, outcome).into_iter().enumerate() {
            let Ok(Reply::Put(put)) = applied.result else {
                panic!("{applied:?}")
            };
            assert_eq!(put.prev_kv.unwrap().value, vec![n as u8; 1000]);
        }
    }
}

#[test]
fn values_are_sorted_in_pieces_as_they_are_whole() {
    let mut machine = filled(READS_NOT_REPLICATED - 1, 0, false);
    let mut rng = Random::new(3);
    for n in 0..60 {
        let value: String = (0..rng.below(7))
            .map(|_| ['a', 'b'][rng.below(2) as usize])
            .collect();
        next(&mut machine, put(&format!("k{n}"), &value));
    }
    for sort_order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
        for limit in [0, 7] {
            let request = RangeRequest {
                sort_target: SortTarget::Value,
                sort_order,
                limit,
                ..all_keys()
            };
            let expected = machine.reader().view().range(&request).unwrap().kvs;
            let mut outcome = next(&mut machine, put_and_list(request));
            assert_eq!(listed(outcome.replies.pop().unwrap()), expected);
        }
    }
}

#[test]
fn retry_gets_its_whole_answer_until_history_is_compacted() {
    let mut machine = filled(READS_NOT_REPLICATED, 30, true);
    let id = next(&mut machine, Command::Register).replies[0].index;
    let send = |machine: &mut Machine| {
        let (index, session) = (machine.applied().1 + 1, Some(SessionRef { id, seq: 1 }));
        let outcome = machine.apply(&[timed(index, index, session, put_and_list(all_keys()))]);
        answers(machine, outcome.unwrap()).pop().unwrap()
    };
    let first = listed(send(&mut machine));
    next(&mut machine, delete_all(false));
    assert_eq!((first.len(), listed(send(&mut machine))), (30, first));
    let compact = Command::Compact(machine.revision());
    next(&mut machine, compact);
    assert_eq!(send(&mut machine).result, Err(Error::SessionExpired));
}

#[test]
fn watcher_gets_a_revision_without_events_from_history() {
    for (keys, prev_kv) in [(300, false), (300, true), (6, true)] {
        let mut machine = filled(READS_NOT_REPLICATED, keys, true);
        let mut hub = Hub::new(machine.revision(), HubOptions::default());
        let stream = hub.open();
        let request = WatchRequest {
            range: KeyRange::prefix(b"k"),
            prev_kv,
            ..WatchRequest::default()
        };
        hub.create(stream, request);
        hub.take(stream);
        hub.publish(&next(&mut machine, delete_all(false)).events);
        while hub.catch_up(&machine.reader(), CatchUpBudget::default()).unwrap() {}
        let [WatchOutput::Events { events, .. }] = &hub.take(stream)[..] else {
            panic!("the revision is not one message");
        };
        assert_eq!(events.len(), keys);
        assert!(
            events
                .iter()
                .all(|event| event.prev_kv.as_ref().map(|kv| kv.value.len()) == prev_kv.then_some(1000))
        );
    }
}
