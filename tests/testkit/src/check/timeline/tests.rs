use super::*;

fn kv(key: &'static str, value: &'static str, [create_revision, mod_revision, version]: [u64; 3]) -> Kv {
    Kv {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
    }
}

fn deletion(key: &'static str, revision: u64) -> Event {
    let key = key.into();
    Event::Delete { key, revision }
}

/// `a` is put at 2 and 4, `b` at 3. Revision 5 deletes both.
fn events() -> Vec<Event> {
    vec![
        Event::Put(kv("a", "1", [2, 2, 1])),
        Event::Put(kv("b", "2", [3, 3, 1])),
        Event::Put(kv("a", "3", [2, 4, 2])),
        deletion("a", 5),
        deletion("b", 5),
    ]
}

fn timeline() -> Timeline {
    Timeline::new(&events()).unwrap()
}

#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T, Failure>, words: &str) {
    let message = result.unwrap_err().message;
    assert!(message.contains(words), "{message}");
}

fn put(key: &'static str, value: &'static str) -> Step {
    Step::Put {
        key: key.into(),
        value: value.into(),
        prev_kv: true,
    }
}

fn list() -> Step {
    Step::Read(Read::new(KeyRange::all()))
}

fn answered(steps: Vec<Step>, time: u64, revision: u64, results: Vec<Found>) -> Call {
    let mut call = Call::default();
    (call.success, call.invoked) = (steps, time);
    call.answer(time + 1, revision, true, results);
    call
}

fn listed(revision: u64) -> Found {
    let kvs = timeline().state(&KeyRange::all(), revision);
    let count = kvs.len() as u64;
    Found::new(kvs, count, false)
}

/// Checks answers, without a search for writers.
fn check(calls: &[Call]) -> Result<(), Failure> {
    timeline().check_calls(calls, &KeyRange::single("none"))
}

#[test]
fn missing_revision_and_wrong_version_are_found() {
    fails(Timeline::new(&events()[1..]), "revision 3 follows revision 1");
    fails(
        Timeline::new(&[Event::Put(kv("a", "1", [2, 2, 2]))]),
        "cannot follow",
    );
    fails(Timeline::new(&[deletion("a", 2)]), "cannot follow");
}

#[test]
fn list_must_be_the_state_at_its_header() {
    assert_eq!(listed(3).kvs, [kv("a", "1", [2, 2, 1]), kv("b", "2", [3, 3, 1])]);
    check(&[answered(vec![list()], 0, 3, vec![listed(3)])]).unwrap();
    fails(
        check(&[answered(vec![list()], 0, 4, vec![listed(3)])]),
        "instead of",
    );
    fails(
        check(&[answered(vec![list()], 0, 6, vec![listed(5)])]),
        "ends at revision 5",
    );
}

#[test]
fn only_a_local_read_may_be_older_than_an_earlier_answer() {
    let mut calls = [(0, 4), (2, 3)].map(|(time, at)| answered(vec![list()], time, at, vec![listed(at)]));
    fails(check(&calls), "an earlier answer had revision 4");
    calls[1].is_local = true;
    check(&calls).unwrap();
}

#[test]
fn read_in_a_transaction_sees_exactly_the_earlier_steps() {
    let previous = Found::new(vec![kv("a", "1", [2, 2, 1])], 0, false);
    let call = |first, last| {
        let results = vec![listed(first), previous.clone(), listed(last)];
        answered(vec![list(), put("a", "3"), list()], 0, 4, results)
    };
    check(&[call(3, 4)]).unwrap();
    fails(check(&[call(4, 4)]), "instead of");
    fails(check(&[call(3, 3)]), "instead of");
    fails(check(&[call(3, 4), call(3, 4)]), "another call wrote");
    fails(
        check(&[answered(vec![put("a", "lost")], 0, 4, vec![previous])]),
        "that revision is",
    );
}

#[test]
fn every_change_needs_a_writer() {
    let delete = Step::Delete {
        range: KeyRange::all(),
        prev_kv: true,
    };
    let mut calls = Vec::from([put("a", "1"), put("b", "2"), put("a", "3")].map(Call::of));
    calls.push(answered(vec![delete], 0, 5, vec![listed(4)]));
    timeline().check_calls(&calls, &KeyRange::all()).unwrap();
    fails(
        timeline().check_calls(&calls[1..], &KeyRange::all()),
        "no call explains revision 2",
    );
    let twice = [kv("a", "1", [2, 2, 1]), kv("a", "1", [2, 3, 2])].map(Event::Put);
    let twice = Timeline::new(&twice).unwrap();
    fails(
        twice.check_calls(&calls[..1], &KeyRange::all()),
        "no call explains revision 3",
    );
}

#[test]
fn watcher_must_receive_whole_revisions_in_order() {
    let check = |received: &[Received]| {
        let mut watcher = Watcher::new(1, 3, KeyRange::all());
        watcher.received = received.to_vec();
        timeline().check_watcher(&watcher)
    };
    let part = |range: std::ops::Range<usize>| Received::Events(events()[range].to_vec());
    check(&[part(1..3), Received::Progress(4), part(3..5)]).unwrap();
    fails(check(&[part(2..3)]), "is due");
    fails(check(&[part(1..4), part(4..5)]), "is due");
    fails(check(&[part(1..2), part(1..2)]), "is due");
    fails(check(&[part(1..2), Received::Progress(4)]), "is due");
}

#[test]
fn holder_must_be_alone_and_keep_the_oldest_key() {
    let hold = |key: &'static str, time, revisions| Hold::new(KeyRange::all(), key.into(), time, revisions);
    let check = |holds: &[Hold]| timeline().check_holds(holds);
    check(&[hold("a", 1..=2, 2..=3), hold("a", 3..=4, 4..=4)]).unwrap();
    fails(
        check(&[hold("a", 1..=3, 2..=3), hold("b", 2..=4, 3..=3)]),
        "two holders",
    );
    fails(check(&[hold("b", 1..=2, 3..=3)]), "the oldest key at revision 3");
    fails(check(&[hold("a", 1..=2, 4..=5)]), "the oldest key at revision 5");
}
