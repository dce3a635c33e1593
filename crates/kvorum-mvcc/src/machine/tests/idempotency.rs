//! Idempotency keys: once, for ten minutes, within the table's size, and across a switchover.

use kvorum_model::limits::IDEMPOTENCY_KEY_MS;
use kvorum_model::{
    Alarm, Caller, Error, IdempotencyKey, KeyRange, RangeRequest, RequestOp, Setting, TxnRequest,
};
use kvorum_store::Store;

use super::site::{cluster, commit, copy_of, copy_page, entry_of, install, order, part, snapshot_for, state};
use super::*;
use crate::features::IDEMPOTENCY_KEYS;
use crate::follow::{Completion, Phase, SiteStep, Step};
use crate::site::{Feed, Handover, Order, Page, Place, Progress, Wish};

type Machine = StateMachine<MemStore>;

const KEYS_MAX: u32 = 80;

fn key(number: u128) -> IdempotencyKey {
    IdempotencyKey {
        name: number.to_le_bytes(),
        request: 1,
        keys_max: KEYS_MAX,
        keeps_refusal: true,
    }
}

fn keyed_entry(
    machine: &Machine,
    ahead: u64,
    user: &str,
    key: IdempotencyKey,
    command: Command,
) -> ApplyEntry {
    let envelope = LogEntry {
        once: Some(Once::Key(key)),
        caller: Some(Caller {
            user: user.to_owned(),
            auth_revision: 1,
        }),
        ..LogEntry::new(Origin::default(), command)
    };
    ApplyEntry {
        payload: Payload::Command(envelope.encode()),
        ..entry_of(machine, ahead, Command::Register)
    }
}

fn send(machine: &mut Machine, user: &str, key: IdempotencyKey, command: Command) -> Applied {
    let entry = keyed_entry(machine, 0, user, key, command);
    machine.apply(&[entry]).unwrap().replies.remove(0)
}

/// Sends a put, and returns its revision.
fn write(machine: &mut Machine, user: &str, number: u128) -> Result<i64, Error> {
    let applied = send(machine, user, key(number), put("a", "1"));
    applied.result.map(|_| applied.revision)
}

/// Sets the time of the cluster, and removes what has expired by then.
fn pass_to(machine: &mut Machine, time_ms: u64) {
    let envelope = LogEntry {
        time_ms,
        ..LogEntry::new(Origin::default(), Command::ExpireIdempotencyKeys)
    };
    let entry = ApplyEntry {
        payload: Payload::Command(envelope.encode()),
        ..entry_of(machine, 0, Command::Register)
    };
    machine.apply(&[entry]).unwrap();
}

fn restarted(machine: &Machine) -> Machine {
    let copy = copy_of(machine);
    assert_eq!(copy.core.idempotency_keys, machine.core.idempotency_keys);
    copy
}

#[test]
fn a_retry_gets_the_first_answer_in_the_same_batch_and_after_a_restart() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS);
    let twice = [0, 1].map(|ahead| keyed_entry(&machine, ahead, "ann", key(1), put("a", "1")));
    let replies = machine.apply(&twice).unwrap().replies;
    assert_eq!((replies[1].revision, &replies[1].result), (2, &replies[0].result));

    commit(&mut machine, put("a", "2"));
    let mut machine = restarted(&machine);
    assert_eq!(write(&mut machine, "ann", 1), Ok(2));
    let other_request = IdempotencyKey { request: 2, ..key(1) };
    let refused = send(&mut machine, "ann", other_request, put("a", "1"));
    assert_eq!(refused.result, Err(Error::IdempotencyKeyReused));
    assert_eq!(write(&mut machine, "bob", 1), Ok(4));
}

#[test]
fn no_key_counts_below_its_level() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS - 1);
    assert_eq!(write(&mut machine, "ann", 1), Err(Error::FeatureLevelTooLow));
}

#[test]
fn a_key_stays_for_ten_minutes_and_no_record_outlasts_it() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS);
    assert_eq!(write(&mut machine, "ann", 1), Ok(2));
    assert!(!machine.has_expired_idempotency_keys(IDEMPOTENCY_KEY_MS - 1));
    assert!(machine.has_expired_idempotency_keys(IDEMPOTENCY_KEY_MS));
    pass_to(&mut machine, IDEMPOTENCY_KEY_MS - 1);
    assert_eq!(write(&mut machine, "ann", 1), Ok(2));

    pass_to(&mut machine, IDEMPOTENCY_KEY_MS);
    assert_eq!(restarted(&machine).core.idempotency_keys, Default::default());
    assert_eq!(write(&mut machine, "ann", 1), Ok(3));
}

#[test]
fn a_full_table_forgets_no_key_and_one_user_leaves_room_for_others() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS);
    let mut fill = |user| {
        (0..100)
            .filter(|number| write(&mut machine, user, *number).is_ok())
            .count()
    };
    assert_eq!(["ann", "bob", "eve", "tom"].map(&mut fill), [70, 9, 1, 0]);
    assert_eq!(write(&mut machine, "ann", 70), Err(Error::TooManyIdempotencyKeys));
    assert_eq!(write(&mut machine, "ann", 0), Ok(2));

    pass_to(&mut machine, IDEMPOTENCY_KEY_MS);
    assert_eq!(write(&mut machine, "ann", 70), Ok(82));
}

#[test]
fn only_a_final_refusal_is_recorded() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS);
    let leased = Command::Put(PutRequest {
        key: "a".into(),
        lease: 5,
        ..PutRequest::default()
    });
    let provisional = IdempotencyKey {
        keeps_refusal: false,
        ..key(2)
    };
    for key in [key(1), provisional] {
        assert_eq!(
            send(&mut machine, "ann", key, leased.clone()).result,
            Err(Error::LeaseNotFound)
        );
    }
    commit(&mut machine, Command::LeaseGrant { id: 5, ttl_s: 60 });
    assert_eq!(
        send(&mut machine, "ann", key(1), leased.clone()).result,
        Err(Error::LeaseNotFound)
    );
    assert!(send(&mut machine, "ann", provisional, leased).result.is_ok());

    let alarm = |raised| Command::SetAlarm {
        alarm: Alarm::NoSpace,
        member: 1,
        raised,
    };
    commit(&mut machine, alarm(true));
    assert_eq!(write(&mut machine, "ann", 2), Ok(2));
    assert_eq!(write(&mut machine, "ann", 3), Err(Error::NoSpace));
    commit(&mut machine, alarm(false));
    assert_eq!(write(&mut machine, "ann", 3), Ok(3));
}

#[test]
fn a_retry_reads_what_its_transaction_has_read_until_that_is_compacted() {
    let mut machine = cluster(1, IDEMPOTENCY_KEYS);
    commit(&mut machine, put("a", "old"));
    let get = RequestOp::Range(RangeRequest {
        range: KeyRange::point("a"),
        ..RangeRequest::default()
    });
    let write = RequestOp::Put(PutRequest {
        key: "a".into(),
        ..PutRequest::default()
    });
    // A session would keep so many responses without their shape.
    let txn = Command::Txn(TxnRequest {
        success: [vec![get; 127], vec![write]].concat(),
        ..TxnRequest::default()
    });
    let first = send(&mut machine, "ann", key(1), txn.clone());
    assert!(format!("{:?}", first.result).contains("old"));
    commit(&mut machine, put("a", "later"));
    assert_eq!(
        send(&mut machine, "ann", key(1), txn.clone()).result,
        first.result
    );

    commit(&mut machine, Command::Compact(4));
    let compacted = Err(Error::ReadsCompacted { revision: 3 });
    assert_eq!(send(&mut machine, "ann", key(1), txn).result, compacted);
    assert_eq!(machine.revision(), 4);
}

fn pair(standby_level: u32) -> (Machine, Machine) {
    let (mut source, mut standby) = (cluster(1, IDEMPOTENCY_KEYS), cluster(2, standby_level));
    write(&mut source, "ann", 0).unwrap();
    order(&mut standby, Order::Attach);
    order(&mut source, Order::Enrol(standby.reader().view().card()));
    install(&mut standby, snapshot_for(&source, standby_level));
    assert_eq!((standby.revision(), standby.idempotency_keys()), (2, 0));
    (source, standby)
}

fn step(standby: &mut Machine, step: Step) {
    let sequence = state(standby).sequence;
    commit(standby, part(step, sequence)).replies[0]
        .result
        .as_ref()
        .unwrap();
}

fn begin(standby: &mut Machine) {
    step(standby, Step::Begin(state(standby).attempts + 1));
}

fn fail_over(standby: &mut Machine) {
    let force = Order::Force {
        attempt: state(standby).attempts + 1,
        unix_ms: 2000,
        is_detached: false,
    };
    order(standby, force);
}

/// Returns the number of pages.
fn hand_over(source: &Machine, standby: &mut Machine, next: &mut Place) -> usize {
    let wish = Wish {
        handover_from: Some(*next),
        ..Wish::default()
    };
    let wish = Wish::decode(&wish.encode()).unwrap();
    let page = source.reader().view().answer(&wish, IDEMPOTENCY_KEYS).unwrap();
    let Progress::Handover(handover) = Page::decode(&page.encode()).unwrap().progress else {
        panic!("{page:?}");
    };
    let is_last = handover.is_last;
    *next = handover.next;
    step(standby, Step::Site(SiteStep::Handover(handover)));
    if is_last {
        1
    } else {
        1 + hand_over(source, standby, next)
    }
}

fn promote(source: &Machine, standby: &mut Machine) {
    while standby.revision() < source.revision() {
        copy_page(source, standby);
    }
    let view = source.reader().view();
    let completion = Completion {
        unix_ms: 0,
        lag_ms: 0,
        position: view.position(),
        revision: view.revision(),
        chain: view.chain().unwrap().unwrap(),
        keys: view.live_keys(),
        compacted: 0,
        settings: source.cluster().settings,
    };
    if state(standby).phase != Phase::Promoting {
        begin(standby);
    }
    step(standby, Step::Site(SiteStep::Complete(completion)));
    step(standby, Step::Promote(state(standby).attempts, source.revision()));
}

#[test]
fn a_handover_goes_on_where_it_has_stopped_and_keeps_the_time_of_each_key() {
    let (mut source, mut standby) = pair(IDEMPOTENCY_KEYS);
    let mut next = Place::default();
    begin(&mut standby);
    // Keys join one millisecond before and after a handover.
    for number in 1..30 {
        pass_to(&mut source, 1000 * (number as u64 / 10));
        write(&mut source, "ann", number).unwrap();
        match number {
            25 => assert_eq!(hand_over(&source, &mut standby, &mut next), 5),
            29 => assert_eq!(hand_over(&source, &mut standby, &mut next), 1),
            _ => {}
        }
    }
    assert_eq!(write(&mut standby, "ann", 0), Err(Error::PermissionDenied));

    promote(&source, &mut standby);
    let mut standby = restarted(&standby);
    for number in 0..30 {
        assert_eq!(write(&mut standby, "ann", number), Ok(2 + number as i64));
    }
    pass_to(&mut standby, IDEMPOTENCY_KEY_MS - 2001);
    assert_eq!(standby.idempotency_keys(), 30);
    pass_to(&mut standby, IDEMPOTENCY_KEY_MS - 2000);
    assert_eq!(standby.idempotency_keys(), 20);
}

#[test]
fn a_site_that_took_over_without_the_keys_refuses_new_ones_until_those_have_expired() {
    let (source, mut standby) = pair(IDEMPOTENCY_KEYS - 1);
    pass_to(&mut standby, 1000);
    promote(&source, &mut standby);
    pass_to(&mut standby, 5000);
    commit(
        &mut standby,
        Command::ClusterSetting(Setting::FeatureLevel(IDEMPOTENCY_KEYS)),
    );

    let mut standby = restarted(&standby);
    pass_to(&mut standby, IDEMPOTENCY_KEY_MS + 999);
    assert_eq!(write(&mut standby, "ann", 0), Err(Error::IdempotencyKeysMissing));
    pass_to(&mut standby, IDEMPOTENCY_KEY_MS + 1000);
    assert_eq!(write(&mut standby, "ann", 0), Ok(3));
}

#[test]
fn missing_keys_hold_up_a_switchover_and_no_failover() {
    let (source, mut standby) = pair(IDEMPOTENCY_KEYS);
    step(
        &mut standby,
        Step::Site(SiteStep::Handover(Handover::of_missing_keys())),
    );
    let mut forced = copy_of(&standby);
    promote(&source, &mut standby);
    assert_eq!(write(&mut standby, "ann", 1), Err(Error::IdempotencyKeysMissing));
    let passed_on = Handover::read_from(&standby.store().view(), Place::default(), 1000).unwrap();
    assert_eq!(passed_on.missing_ms, IDEMPOTENCY_KEY_MS - 1000);

    fail_over(&mut forced);
    assert!(write(&mut restarted(&forced), "ann", 1).is_ok());
}

#[test]
fn keys_of_a_cancelled_switchover_acknowledge_no_write_that_was_lost() {
    let (mut source, mut standby) = pair(IDEMPOTENCY_KEYS);
    let without_the_write = copy_of(&source);
    write(&mut source, "ann", 1).unwrap();
    begin(&mut standby);
    hand_over(&source, &mut standby, &mut Place::default());
    step(&mut standby, Step::Trouble("the primary is gone".to_owned()));

    let mut forced = copy_of(&standby);
    fail_over(&mut forced);
    begin(&mut standby);
    hand_over(&without_the_write, &mut standby, &mut Place::default());
    promote(&without_the_write, &mut standby);
    for mut primary in [restarted(&forced), standby] {
        let before = primary.revision();
        assert_eq!(write(&mut primary, "ann", 1), Ok(before + 1));
        assert_eq!(primary.revision(), before + 1);
    }
}
