//! Forwards that name their term, and whose outcome the log decides (FW1–FW5).

use kvorum_model::{Command, LogEntry, Origin};
use kvorum_raft::{Index, SnapshotMeta};
use kvorum_replica::{ForwardId, Refusal};

use super::*;

fn command(seq: u64) -> Bytes {
    let origin = Origin {
        member: ME,
        boot: 3,
        seq,
    };
    LogEntry::new(origin, Command::Register).encode()
}

fn forward_id(number: Token) -> ForwardId {
    ForwardId { boot: 3, number }
}

impl Follower {
    fn write(&mut self, seqs: &[u64]) -> Vec<Effect> {
        let deadline = self.now + 8_000_000;
        let proposal = |&seq: &u64| Proposal {
            seq,
            command: command(seq),
            deadline,
        };
        self.step(Input::Propose(seqs.iter().map(proposal).collect()))
    }

    fn cancel(&mut self, seq: u64) {
        self.replica.cancel_write(seq, self.now + 8_000_000);
    }

    fn bound_forwards(&mut self) -> Vec<(MemberId, Term, TermBody)> {
        let sent = self.sent_in_term.drain(..);
        sent.filter(|(_, _, body)| matches!(body, TermBody::Forward { .. }))
            .collect()
    }

    /// The bodies of the messages of a term since the last look.
    fn sent_bodies(&mut self) -> Vec<TermBody> {
        self.sent_in_term.drain(..).map(|(_, _, body)| body).collect()
    }

    /// The only forward since the last look must have these writes. Member n leads term n.
    #[track_caller]
    fn expect_forward(&mut self, leader: MemberId, seqs: &[u64]) -> ForwardId {
        let sent = self.bound_forwards();
        let [(to, term, TermBody::Forward { id, commands })] = &sent[..] else {
            panic!("not one forward: {sent:?}")
        };
        assert_eq!([*to, *term], [leader; 2]);
        let origins = commands
            .iter()
            .map(|command| LogEntry::peek_origin(command).unwrap().seq);
        assert_eq!(origins.collect::<Vec<_>>(), seqs);
        *id
    }

    fn receive(&mut self, term: Term, body: TermBody) -> Vec<Effect> {
        let body = PeerBody::InTerm { term, body };
        self.step(Input::Peer(PeerMessage {
            from: 2,
            to: ME,
            body,
        }))
    }

    pub fn persist(&mut self) -> Vec<Effect> {
        self.step(Input::Persisted(self.replica.raft().status().writes.0))
    }

    /// Member n commits this write in term n, behind what is committed, and this member applies it.
    fn apply(&mut self, term: Term, seq: u64) -> Vec<Effect> {
        let raft = self.replica.raft();
        let index: Index = raft.commit().max(1) + 1;
        let append = MessageBody::Append {
            epoch: 1,
            round: 0,
            prev: LogId {
                term: raft.term_at(index - 1).unwrap(),
                index: index - 1,
            },
            commit: index,
            entries: vec![Entry {
                term,
                index,
                kind: EntryKind::Command,
                data: command(seq),
            }],
        };
        let mut effects = self.hear_message(term, term, append);
        effects.extend(self.persist());
        effects.extend(self.step(Input::Applied(ApplyReport {
            applied: LogId { term, index },
            ..ApplyReport::default()
        })));
        effects
    }

    /// Makes this member the leader of term 3, with an idle log.
    pub fn lead(&mut self) {
        let last = self.replica.raft().last();
        // The number of the first campaign of boot 3.
        let campaign = (3 << 32) + 1;
        for (term, body) in [
            (2, MessageBody::TimeoutNow { last }),
            (
                3,
                MessageBody::VoteReply {
                    campaign,
                    granted: true,
                },
            ),
        ] {
            let body = PeerBody::Raft(Message {
                cluster: 7,
                from: 2,
                to: ME,
                term,
                body,
            });
            self.step(Input::Peer(PeerMessage {
                from: 2,
                to: ME,
                body,
            }));
            self.persist();
        }
        assert!(self.replica.is_leader());
    }

    /// Whether this member refuses a forward of member 2.
    fn refuses(&mut self, term: Term, id: ForwardId) -> bool {
        let commands = vec![command(id.number)];
        let effects = self.receive(term, TermBody::Forward { id, commands });
        let refusal = PeerBody::ForwardRefused {
            id: id.number,
            why: Refusal::NotLeader,
        };
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Send(message) if message.body == refusal))
    }

    fn recall_answers(&mut self, up_to: ForwardId) -> Vec<TermBody> {
        self.receive(3, TermBody::Recall(up_to));
        let mut bodies = self.sent_bodies();
        bodies.retain(|body| matches!(body, TermBody::Recalled { .. }));
        bodies
    }
}

#[test]
fn fw1_a_leader_appends_only_forwards_of_its_term() {
    let mut member = Follower::new();
    member.lead();
    assert!(member.refuses(2, forward_id(1)));
    assert!(member.refuses(4, forward_id(2)));
    assert!(!member.refuses(3, forward_id(3)));
}

#[test]
fn fw2_a_forward_without_an_answer_waits_until_its_deadline() {
    let mut follower = Follower::new();
    follower.write(&[7]);
    let id = follower.expect_forward(2, &[7]);
    assert_eq!(failures(&follower.step(unreachable(2, id.number, &[]))), []);
    for _ in 0..79 {
        assert_eq!(failures(&follower.pass(100_000)), []);
    }
    assert_eq!(failures(&follower.pass(100_000)), [(7, WriteFailure::LeaderLost)]);
    assert_eq!(follower.bound_forwards(), []);
}

#[test]
fn fw2_a_forward_is_proposed_again_after_an_entry_of_a_later_term() {
    let mut follower = Follower::new();
    follower.write(&[7]);
    follower.expect_forward(2, &[7]);
    follower.apply(2, 90);
    follower.hear(3, 3);
    follower.pass(100_000);
    assert_eq!(follower.bound_forwards(), [], "the new leader may have it");
    assert_eq!(failures(&follower.apply(3, 91)), []);
    follower.expect_forward(3, &[7]);
}

#[test]
fn fw2_only_the_lost_part_of_a_batch_is_proposed_again() {
    let mut follower = Follower::new();
    follower.write(&[Replica::INTERNAL, 7, 8, Replica::INTERNAL, 9]);
    follower.bound_forwards();
    follower.apply(2, Replica::INTERNAL);
    follower.apply(2, 7);
    assert_eq!(failures(&follower.apply(3, 90)), []);
    follower.expect_forward(3, &[8, 9]);
}

#[test]
fn fw2_a_write_is_not_proposed_again_after_its_deadline() {
    let mut follower = Follower::new();
    follower.write(&[7, 8]);
    follower.bound_forwards();
    follower.apply(2, 7);
    follower.now += 8_000_000;
    assert_eq!(failures(&follower.apply(3, 90)), [(8, WriteFailure::Superseded)]);
    assert_eq!(follower.bound_forwards(), []);
}

#[test]
fn fw2_a_deposed_leader_forwards_its_overwritten_writes() {
    let mut member = Follower::new();
    member.lead();
    member.write(&[7]);
    assert_eq!(failures(&member.apply(4, 90)), []);
    member.expect_forward(4, &[7]);
}

#[test]
fn fw3_forwards_on_a_broken_connection_are_recalled() {
    let mut follower = Follower::new();
    follower.write(&[7]);
    follower.expect_forward(2, &[7]);
    follower.write(&[8]);
    let up_to = follower.expect_forward(2, &[8]);
    follower.step(unreachable(2, up_to.number, &[]));
    follower.write(&[9]);
    follower.expect_forward(2, &[9]);
    follower.pass(50_000);
    assert_eq!(follower.sent_bodies(), [TermBody::Recall(up_to)]);

    let of_other_process = ForwardId { boot: 4, ..up_to };
    follower.receive(
        2,
        TermBody::Recalled {
            up_to: of_other_process,
            last: 0,
        },
    );
    follower.receive(1, TermBody::Recalled { up_to, last: 0 });
    follower.receive(2, TermBody::Recalled { up_to, last: 3 });
    follower.apply(2, 7);
    assert_eq!(follower.bound_forwards(), [], "entry 3 may be the second write");
    follower.apply(2, 90);
    follower.expect_forward(2, &[8]);
}

#[test]
fn fw3_a_leader_appends_no_forward_after_its_recall() {
    let mut member = Follower::new();
    member.lead();
    for number in 1..=3 {
        assert!(!member.refuses(3, forward_id(number)));
    }
    let up_to = forward_id(4);
    assert_eq!(member.recall_answers(up_to), [], "the third waits for the log");
    member.persist();
    let last = member.replica.raft().last().index;
    assert_eq!(member.recall_answers(up_to), [TermBody::Recalled { up_to, last }]);
    member.recall_answers(forward_id(1));
    assert!(member.refuses(3, up_to));
    assert!(!member.refuses(3, forward_id(5)));
    assert!(!member.refuses(3, ForwardId { boot: 4, ..up_to }));
}

#[test]
fn fw4_the_outcome_is_unknown_after_a_snapshot() {
    let mut follower = Follower::new();
    follower.write(&[7]);
    follower.expect_forward(2, &[7]);
    follower.hear(3, 3);
    let last = LogId { term: 3, index: 9 };
    let configuration = follower.replica.raft().latest_configuration().clone();
    let effects = follower.step(Input::Installed {
        meta: SnapshotMeta { last, configuration },
        report: ApplyReport {
            applied: last,
            ..ApplyReport::default()
        },
    });
    assert_eq!(failures(&effects), [(7, WriteFailure::LeaderLost)]);
    assert_eq!(follower.bound_forwards(), []);
}

#[test]
fn fw4_the_outcome_of_an_unbound_forward_is_unknown() {
    let mut follower = Follower::new();
    assert_eq!(forwards(&follower.propose(7)).len(), 1);
    follower.apply(3, 90);
    assert_eq!(
        failures(&follower.pass(2_100_000)),
        [(7, WriteFailure::LeaderLost)]
    );
    assert_eq!(follower.bound_forwards(), []);
}

#[test]
fn fw5_a_deposed_leader_does_not_forward_a_canceled_write() {
    let mut member = Follower::new();
    member.lead();
    member.write(&[7, 8]);
    member.cancel(7);
    assert_eq!(failures(&member.apply(4, 90)), [(7, WriteFailure::Superseded)]);
    member.expect_forward(4, &[8]);
}

#[test]
fn fw5_a_cancellation_may_precede_its_write() {
    let mut follower = Follower::new();
    follower.cancel(7);
    follower.pass(100_000);
    assert_eq!(
        failures(&follower.write(&[7, 8])),
        [(7, WriteFailure::Overloaded)]
    );
    follower.expect_forward(2, &[8]);
}

#[test]
fn fw5_a_canceled_forward_fails_only_when_the_log_shows_that_it_is_lost() {
    let mut follower = Follower::new();
    follower.write(&[7, 8]);
    follower.expect_forward(2, &[7, 8]);
    follower.cancel(7);
    follower.cancel(8);
    assert_eq!(failures(&follower.pass(100_000)), []);
    assert_eq!(failures(&follower.apply(2, 7)), []);
    assert_eq!(failures(&follower.apply(3, 90)), [(8, WriteFailure::Superseded)]);
    assert_eq!(follower.bound_forwards(), []);
}

/// The two ways in which the caller of write 7 goes away: it disconnects, or its deadline passes.
const DEPARTURES: [fn(&mut Follower); 2] = [|member| member.cancel(7), |member| member.now += 1000];

fn write_for_a_millisecond(member: &mut Follower) {
    member.step(Input::Propose(vec![Proposal {
        seq: 7,
        command: command(7),
        deadline: member.now + 1000,
    }]));
}

#[test]
fn fw5_an_abandoned_write_that_waits_for_a_leader_is_not_forwarded() {
    for depart in DEPARTURES {
        let mut follower = Follower::new();
        write_for_a_millisecond(&mut follower);
        let id = follower.expect_forward(2, &[7]);
        follower.step(unreachable(2, 0, &[id.number]));
        depart(&mut follower);
        assert_eq!(failures(&follower.hear(3, 3)), [(7, WriteFailure::NoLeader)]);
        assert_eq!(follower.bound_forwards(), []);
    }
}

#[test]
fn fw5_an_abandoned_write_that_waits_for_the_log_is_not_appended() {
    for depart in DEPARTURES {
        let mut member = Follower::new();
        member.lead();
        for seq in 0..options(MemberRecord::default()).log_writes_open_max {
            member.write(&[100 + seq]);
        }
        let last = member.replica.raft().last();
        write_for_a_millisecond(&mut member);
        depart(&mut member);
        assert_eq!(failures(&member.persist()), [(7, WriteFailure::Overloaded)]);
        assert_eq!(member.replica.raft().last(), last);
    }
}

#[test]
fn fw6_a_leader_drops_a_waiting_forward_that_its_sender_has_abandoned() {
    let mut member = Follower::new();
    member.lead();
    let before = member.replica.raft().last().index;
    for number in 1..=5 {
        assert!(!member.refuses(3, forward_id(number)));
    }
    member.receive(3, TermBody::Abandon(4));
    member.persist();
    assert_eq!(member.replica.raft().last().index, before + 4);
}

#[test]
fn fw6_the_leader_hears_of_an_abandoned_forward() {
    let mut follower = Follower::new();
    follower.write(&[7]);
    let notice = TermBody::Abandon(follower.expect_forward(2, &[7]).number);
    for (time, is_due) in [(7_000_000, false), (2_000_000, true)] {
        follower.pass(time);
        assert_eq!(follower.sent_bodies().contains(&notice), is_due);
    }
}

#[test]
fn a_forward_is_sent_after_the_acknowledgements_of_its_round() {
    let mut follower = Follower::new();
    let mut effects = follower.write(&[7]);
    effects.extend(follower.apply(2, 90));
    let is_forward = |effect: &Effect| matches!(effect, Effect::Send(message) if message.forward().is_some());
    assert!(!effects.last().is_some_and(is_forward));
    Effect::arrange(&mut effects);
    assert!(effects.last().is_some_and(is_forward));
}
