//! What stops a core: contradictions from its peers, its disk or its shell; and that nothing follows.

use kvorum_raft::*;

use super::one::*;

fn fatal(effects: &[Effect]) -> &str {
    match effects {
        [Effect::Fatal(why)] => why,
        other => panic!("expected nothing but Fatal: {other:?}"),
    }
}

fn conflict(effects: &[Effect]) -> &str {
    let conflicts = effects.iter().filter_map(|effect| match effect {
        Effect::Conflict { peer: 3, why } => Some(why.as_str()),
        _ => None,
    });
    match conflicts.collect::<Vec<&str>>()[..] {
        [why] => why,
        _ => panic!("expected one conflict with 3: {effects:?}"),
    }
}

/// Once, each of these ended the member that heard it: one that returned with a longer log ended every leader in turn.
#[test]
fn rs8_who_has_committed_another_entry_is_ignored() {
    let mut found = restored(&[1, 1]);
    found.commit_mark = 2;
    let start = || One::start(options(), found.clone());
    let append = |prev, entries| MessageBody::Append {
        epoch: 1,
        round: 0,
        prev,
        commit: 0,
        entries,
    };
    let id = |index, term| LogId { term, index };
    for (prev, entries) in [(id(1, 1), vec![entry(2, 3)]), (id(2, 2), vec![entry(3, 3)])] {
        let mut one = start();
        let out = one.from(3, 3, append(prev, entries));
        assert!(conflict(&out).contains("entry 2 is of term"), "{out:?}");
        assert_eq!((one.raft.leader(), one.raft.failure()), (0, None));
        assert_eq!(one.from(3, 3, append(id(3, 1), Vec::new())), []);
    }
    let out = start().from(3, 3, append(id(1, 1), vec![entry(2, 1)]));
    assert!(!out.iter().any(|effect| matches!(effect, Effect::Conflict { .. })));
}

/// Once, a member took a leader for its own that sent it other entries than those which it had committed and purged.
#[test]
fn rs8_what_is_purged_is_compared_by_its_latest_term() {
    let base = meta(7, 1);
    let found = Restored {
        hard_state: HardState { term: 1, vote: 0 },
        applied: base.last,
        commit_mark: 7,
        base,
        ..Restored::default()
    };
    let mut one = One::start(options(), found);
    let out = one.from(
        3,
        3,
        MessageBody::Append {
            epoch: 1,
            round: 0,
            prev: LogId { term: 1, index: 3 },
            commit: 0,
            entries: vec![entry(4, 3)],
        },
    );
    assert!(conflict(&out).contains("entry 4 is of term 3 there"), "{out:?}");
}

#[test]
fn rs8_who_leads_the_same_term_is_ignored() {
    let mut one = One::start(options(), restored(&[]));
    one.append(3, LogId { term: 1, index: 1 }, Vec::new());
    let heartbeat = MessageBody::Heartbeat {
        epoch: 1,
        round: 1,
        commit: 0,
        keep: 0,
    };
    let out = one.from(3, 3, heartbeat.clone());
    assert!(conflict(&out).contains("leads in term 3"));
    assert_eq!(one.raft.leader(), 2);
    let mut one = One::leader(options());
    assert!(conflict(&one.from(3, 2, heartbeat)).contains("leads in term 2"));
    assert!(one.raft.is_leader());
}

#[test]
fn rs8_who_acknowledges_more_than_the_leader_has_is_not_counted() {
    let mut one = One::leader(options());
    let reply = |matched| MessageBody::AppendReply {
        epoch: 2,
        round: 0,
        prev: 1,
        result: AppendResult::Matched(matched),
    };
    let out = one.from(3, 2, reply(9));
    assert!(conflict(&out).contains("committed entry 9, the leader's log ends at 2"));
    one.propose(1, 1);
    one.persist();
    assert_eq!(one.from(3, 2, reply(3)), []);
    assert_eq!(one.raft.commit(), 2);
}

#[test]
fn a_write_never_issued_and_an_entry_never_handed_out_are_fatal() {
    let mut one = One::leader(options());
    let issued = one.raft.status().writes.0;
    assert!(fatal(&one.step(Input::Persisted(issued + 1))).contains("never") || one.raft.failure().is_some());
    let mut one = One::leader(options());
    fatal(&one.step(Input::Applied(3)));
}

#[test]
fn nothing_follows_a_failure() {
    let mut one = One::leader(options());
    one.propose(1, 1);
    assert_eq!(fatal(&one.step(Input::PersistFailed)), "the disk failed");
    assert_eq!(one.step(Input::PersistFailed), []);
    assert_eq!(one.persist(), []);
    one.now += 10_000 * MS;
    assert_eq!(one.step(Input::Tick), []);
    assert_eq!(
        one.propose(2, 1),
        [Effect::Refused {
            token: 2,
            why: RefuseReason::Stopped
        }]
    );
    assert_eq!(
        one.step(Input::Read { token: 3 }),
        [Effect::ReadDropped { token: 3 }]
    );
}

#[test]
fn rp9_a_failed_read_for_a_peer_starts_a_snapshot_a_wrong_one_is_fatal_and_a_stale_one_is_ignored() {
    let small = Options {
        cache_bytes_max: 0,
        window_messages: 1,
        append_bytes_max: 1,
        ..options()
    };
    let lagging = |one: &mut One| {
        for token in 1..4 {
            one.propose(token, 1);
            one.persist();
            one.matched(2 + token);
        }
        // Member 3 acknowledges only the first entries; what follows is not in memory any more.
        let result = AppendResult::Refused {
            hint: LogId { term: 1, index: 1 },
            last: 1,
        };
        let status = one.raft.status();
        let body = MessageBody::AppendReply {
            epoch: 2,
            round: 0,
            prev: 1,
            result,
        };
        one.from(3, status.hard_state.term, body);
        let result = AppendResult::Matched(2);
        let body = MessageBody::AppendReply {
            epoch: 2,
            round: 0,
            prev: 1,
            result,
        };
        let out = one.from(3, status.hard_state.term, body);
        out.iter().find_map(|effect| match *effect {
            Effect::Fetch { id, from, .. } => Some((id, from)),
            _ => None,
        })
    };
    let mut one = One::leader(small.clone());
    let (id, from) = lagging(&mut one).unwrap();
    assert_eq!(from, 3);
    assert_eq!(
        one.step(Input::Fetched {
            id,
            entries: Vec::new()
        }),
        [Effect::NeedSnapshot { peer: 3, at_least: 3 }]
    );
    // A late acknowledgement of the readable entries does not cancel the snapshot.
    let late = MessageBody::AppendReply {
        epoch: 2,
        round: 0,
        prev: 1,
        result: AppendResult::Matched(2),
    };
    let term = one.raft.term();
    assert_eq!(one.from(3, term, late), []);

    let mut one = One::leader(small.clone());
    let (id, _) = lagging(&mut one).unwrap();
    assert!(
        fatal(&one.step(Input::Fetched {
            id,
            entries: vec![entry(3, 1)]
        }))
        .contains("3@1 was read where")
    );
    let mut one = One::leader(small);
    let (id, _) = lagging(&mut one).unwrap();
    assert_eq!(
        one.step(Input::Fetched {
            id: id + 1,
            entries: Vec::new()
        }),
        []
    );
    let out = one.step(Input::Fetched {
        id,
        entries: vec![entry(3, 2)],
    });
    assert!(
        matches!(
            &out[..],
            [Effect::Send(Message {
                to: 3,
                body: MessageBody::Append { .. },
                ..
            })]
        ),
        "{out:?}"
    );
}
