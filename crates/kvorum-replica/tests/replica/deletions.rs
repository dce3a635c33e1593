//! The leader appends only the deletions that a quorum has room for.

use bytes::Bytes;
use kvorum_model::{
    Command, DeleteRangeRequest, IdempotencyKey, KeyRange, LogEntry, Once, Origin, PutRequest, RequestOp,
    TxnRequest,
};
use kvorum_mvcc::{ApplyEntry, MemStore, Payload, StateMachine};
use kvorum_raft::{Message, MessageBody};
use kvorum_replica::{
    DiskRoom, Effect, Input, PeerBody, PeerMessage, Proposal, Refusal, TermBody, WriteFailure,
};

use crate::forwards::{Follower, failures, forwards};

/// The store has the folders `a`, `b` and `c`. This much space takes the deletion of one, but not of two.
const ONE_FOLDER: u64 = 6000;
const AMPLE: u64 = 1 << 40;

fn proposal(seq: u64, command: Command) -> Proposal {
    let origin = Origin {
        member: 1,
        boot: 3,
        seq,
    };
    Proposal {
        seq,
        command: LogEntry::new(origin, command).encode(),
        deadline: u64::MAX,
    }
}

fn put(key: impl Into<Bytes>) -> Command {
    Command::Put(PutRequest {
        key: key.into(),
        ..PutRequest::default()
    })
}

fn folder(name: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        range: KeyRange::prefix(name.as_bytes()),
        prev_kv: false,
    }
}

fn delete(name: &str) -> Command {
    Command::DeleteRange(folder(name))
}

fn room(member: &Follower, free_bytes: u64) -> DiskRoom {
    DiskRoom {
        applied: member.replica.raft().last().index,
        free_bytes,
        kept_bytes: 0,
        key_file_bytes: 1 << 20,
    }
}

struct Leader {
    member: Follower,
    machine: StateMachine<MemStore>,
    seq: u64,
}

impl Leader {
    /// Member 1 leads. The members have these free bytes, and those beyond the list do not report.
    fn with_disks(free_bytes: &[u64]) -> Leader {
        let mut machine = StateMachine::open(MemStore::default(), kvorum_mvcc::Options::default()).unwrap();
        let keys = b"abc".iter().flat_map(|name| (0..100).map(|n| vec![*name, n]));
        for (index, key) in (1..).zip(keys) {
            let payload = Payload::Command(proposal(index, put(key)).command);
            machine
                .apply(&[ApplyEntry {
                    index,
                    term: 1,
                    payload,
                }])
                .unwrap();
        }
        let mut leader = Leader {
            member: Follower::new(),
            machine,
            seq: 0,
        };
        leader.member.lead();
        for (id, bytes) in (1..).zip(free_bytes) {
            leader.report(id, room(&leader.member, *bytes));
        }
        leader
    }

    fn report(&mut self, from: u64, room: DiskRoom) {
        let member = &mut self.member;
        if from == 1 {
            member.replica.note_room(room);
        } else {
            let body = PeerBody::InTerm {
                term: 3,
                body: TermBody::Room(room),
            };
            member.step(Input::Peer(PeerMessage { from, to: 1, body }));
        }
        member.pass(50_000);
        member.persist();
    }

    fn hear_heartbeat_reply(&mut self, from: u64, is_hindered: bool) {
        let body = PeerBody::Raft(Message {
            cluster: 7,
            from,
            to: 1,
            term: 3,
            body: MessageBody::HeartbeatReply {
                epoch: 0,
                round: 0,
                boot: 1,
                installing: is_hindered,
            },
        });
        self.member.step(Input::Peer(PeerMessage { from, to: 1, body }));
    }

    fn propose(&mut self, command: Command) -> Vec<Effect> {
        self.seq += 1;
        self.member
            .step(Input::Propose(vec![proposal(self.seq, command)]))
    }

    fn measure(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        if let Some(deletions) = self.member.replica.take_unmeasured() {
            let measured = deletions.measure(&self.machine.reader().view());
            effects = self.member.step(Input::Measured(measured));
        }
        effects.extend(self.member.persist());
        effects
    }

    fn last_index(&self) -> u64 {
        self.member.replica.raft().last().index
    }

    /// Whether the command is appended. Otherwise it must be refused for lack of space.
    #[track_caller]
    fn accepts(&mut self, command: Command) -> bool {
        let before = self.last_index();
        let mut effects = self.propose(command);
        effects.extend(self.measure());
        let is_appended = self.last_index() > before;
        assert_eq!(
            failures(&effects) == [(self.seq, WriteFailure::NoSpace)],
            !is_appended
        );
        is_appended
    }
}

#[test]
fn a_deletion_must_fit_on_a_quorum_of_the_members_that_report() {
    let cases: [(&[u64], bool); 6] = [
        (&[], true),
        (&[AMPLE], true),
        (&[100, ONE_FOLDER, AMPLE], true),
        (&[AMPLE, AMPLE, 100], true),
        (&[AMPLE, 100, 100], false),
        (&[AMPLE, 100], false),
    ];
    for (disks, fits) in cases {
        assert_eq!(Leader::with_disks(disks).accepts(delete("a")), fits, "{disks:?}");
    }
}

#[test]
fn a_deletion_counts_until_the_reports_include_it() {
    let mut leader = Leader::with_disks(&[ONE_FOLDER]);
    let earlier = room(&leader.member, ONE_FOLDER);
    assert!(leader.accepts(delete("a")));
    leader.report(1, earlier);
    assert!(!leader.accepts(delete("b")));
    leader.report(1, room(&leader.member, ONE_FOLDER));
    assert!(leader.accepts(delete("b")));
}

#[test]
fn the_question_for_the_outcome_of_a_keyed_deletion_needs_no_room() {
    for (keys_max, fits) in [(1, false), (0, true)] {
        let key = IdempotencyKey {
            name: [1; 16],
            request: 1,
            keys_max,
            keeps_refusal: true,
        };
        let mut keyed = proposal(1, delete("a"));
        let entry = LogEntry {
            once: Some(Once::Key(key)),
            ..LogEntry::decode(keyed.command).unwrap()
        };
        keyed.command = entry.encode();

        let mut leader = Leader::with_disks(&[100]);
        let before = leader.last_index();
        leader.member.step(Input::Propose(vec![keyed]));
        leader.measure();
        assert_eq!(leader.last_index() > before, fits);
    }
}

#[test]
fn a_transaction_counts_with_its_larger_branch_at_any_depth() {
    let op = |name| RequestOp::DeleteRange(folder(name));
    let txn = |success, failure| TxnRequest {
        compare: Vec::new(),
        success,
        failure,
    };
    let mut leader = Leader::with_disks(&[ONE_FOLDER]);
    let nested = RequestOp::Txn(txn(vec![op("b")], vec![]));
    assert!(!leader.accepts(Command::Txn(txn(vec![], vec![op("a"), nested]))));
    assert!(leader.accepts(Command::Txn(txn(vec![op("a")], vec![op("b")]))));
}

#[test]
fn single_keys_take_half_of_the_last_space_and_a_compaction_allows_more() {
    let mut leader = Leader::with_disks(&[]);
    leader.report(
        1,
        DiskRoom {
            kept_bytes: AMPLE,
            ..room(&leader.member, 440)
        },
    );
    // Each of these takes 50 bytes.
    let single = || {
        Command::DeleteRange(DeleteRangeRequest {
            range: KeyRange::point("k"),
            prev_kv: false,
        })
    };
    assert_eq!((0..8).filter(|_| leader.accepts(single())).count(), 4);
    assert!(leader.accepts(Command::LeaseRevoke { id: 1, expiry: None }));
    assert!(leader.accepts(Command::Compact(1)));
    assert!(leader.accepts(single()));
}

#[test]
fn a_new_leader_waits_for_the_deletions_of_its_predecessor_and_keeps_the_order_of_writes() {
    let mut leader = Leader::with_disks(&[]);
    leader.report(
        1,
        DiskRoom {
            applied: 0,
            ..room(&leader.member, ONE_FOLDER)
        },
    );
    let before = leader.last_index();
    leader.propose(delete("a"));
    leader.propose(put("k"));
    assert_eq!(failures(&leader.measure()), []);
    assert_eq!(leader.last_index(), before);

    leader.report(1, room(&leader.member, 100));
    assert_eq!(failures(&leader.measure()), [(1, WriteFailure::NoSpace)]);
    assert_eq!(leader.last_index(), before + 1);
}

#[test]
fn a_measurement_that_never_ends_does_not_hold_up_other_writes() {
    let mut leader = Leader::with_disks(&[ONE_FOLDER]);
    let before = leader.last_index();
    leader.propose(delete("a"));
    leader.member.now += 3_000_000;
    assert_eq!(failures(&leader.propose(put("k"))), [(1, WriteFailure::NoSpace)]);
    assert!(leader.last_index() > before);
}

#[test]
fn a_forward_that_does_not_fit_is_refused_and_its_writes_are_forwarded_one_by_one() {
    let from_peer = |body| Input::Peer(PeerMessage { from: 2, to: 1, body });
    let writes = vec![proposal(1, put("k")), proposal(2, delete("a"))];
    let commands: Vec<Bytes> = writes.iter().map(|write| write.command.clone()).collect();
    let mut follower = Follower::new();
    let (_, id, _) = forwards(&follower.step(Input::Propose(writes)))[0];
    let refusal = |id| PeerBody::ForwardRefused {
        id,
        why: Refusal::NoSpace,
    };

    let mut leader = Leader::with_disks(&[100]);
    leader.member.step(from_peer(PeerBody::Forward {
        id,
        commands: commands.clone(),
    }));
    let is_refusal = |effect: &Effect| matches!(effect, Effect::Send(message) if message.body == refusal(id));
    assert!(leader.measure().iter().any(is_refusal));

    let again = forwards(&follower.step(from_peer(refusal(id))));
    assert!(again.iter().map(|(_, _, command)| command).eq(&commands));
    assert_eq!(
        failures(&follower.step(from_peer(refusal(again[1].1)))),
        [(2, WriteFailure::NoSpace)]
    );
}

#[test]
fn puts_stop_as_soon_as_the_reports_of_a_hindered_majority_show_full_disks() {
    const BASE: u64 = 2000;
    // The free bytes of member 3, whether it is hindered, and whether a put is accepted. The disk of member 2 is full.
    for (free_bytes, is_hindered, is_accepted) in
        [(BASE - 1, true, false), (BASE, true, true), (0, false, true)]
    {
        let mut leader = Leader::with_disks(&[AMPLE]);
        for (id, free_bytes, is_hindered) in [(2, 0, true), (3, free_bytes, is_hindered)] {
            let room = DiskRoom {
                kept_bytes: BASE / 2,
                ..room(&leader.member, free_bytes)
            };
            leader.report(id, room);
            leader.hear_heartbeat_reply(id, is_hindered);
        }
        assert_eq!(
            leader.accepts(put("k")),
            is_accepted,
            "{free_bytes}, {is_hindered}"
        );
    }
}

#[test]
fn disks_are_reported_only_while_one_is_tight() {
    let mut member = Follower::new();
    let mut sent_with = |free_bytes| -> Vec<PeerMessage> {
        member.replica.note_room(DiskRoom {
            kept_bytes: 7,
            ..room(&member, free_bytes)
        });
        let in_term = |effect: Effect| match effect {
            Effect::Send(message) if matches!(message.body, PeerBody::InTerm { .. }) => Some(message),
            _ => None,
        };
        member.pass(200_000).into_iter().filter_map(in_term).collect()
    };
    assert_eq!(sent_with(AMPLE), []);
    let reports = sent_with(100);
    assert!(reports.iter().map(|report| report.to).eq([2, 3]));
    assert_eq!(PeerMessage::decode(reports[0].encode()).as_ref(), Ok(&reports[0]));
}
