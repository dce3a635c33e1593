//! Elections and handovers while syncs take a large part of T_min, which is 1 s (EL18–EL22, TR3–TR5, FL4).

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_raft::*;

use crate::harness::{Cluster, MS, options};

/// A cluster whose disks work as the log does: one sync for all waiting writes, and a second one for a new term or vote.
struct SlowCluster {
    cluster: Cluster,
    sync_ms: Vec<u64>,
    /// The number of writes in each member's running batch, and when it ends.
    batches: BTreeMap<MemberId, (usize, Micros)>,
}

impl SlowCluster {
    /// Member 1 leads term 2. Member n gets the n-th of `sync_ms`.
    fn new(sync_ms: &[u64], pre_vote: bool, seed: u64) -> SlowCluster {
        let mut cluster = Cluster::new();
        let options = |id| Options {
            pre_vote,
            seed,
            ..options(id)
        };
        cluster.found((1..=sync_ms.len() as u64).map(options).collect());
        cluster.now += 1000 * MS;
        cluster.campaign(1);
        cluster.settle();
        cluster.run(210);
        cluster.announce(1);
        for node in cluster.nodes.values_mut() {
            node.auto.persist = false;
        }
        SlowCluster {
            cluster,
            sync_ms: sync_ms.to_vec(),
            batches: BTreeMap::new(),
        }
    }

    fn pass_millisecond(&mut self) {
        self.cluster.run(1);
        for (id, sync_ms) in (1..).zip(&self.sync_ms) {
            let writes = &self.cluster.nodes[&id].writes;
            if writes.is_empty() {
                continue;
            }
            let syncs = 1 + u64::from(writes.iter().any(|write| write.hard_state.is_some()));
            let batch = (writes.len(), self.cluster.now + syncs * sync_ms * MS);
            let (count, ends_at) = *self.batches.entry(id).or_insert(batch);
            if self.cluster.now >= ends_at {
                self.batches.remove(&id);
                (0..count).for_each(|_| self.cluster.persist(id));
                self.cluster.run_queue();
            }
        }
    }

    /// Lets time pass, and proposes a write to the leader every 100 ms.
    fn write_for(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            if let Some(leader) = self.cluster.leader() {
                let commands = vec![Bytes::from_static(b"x")];
                self.cluster.input(
                    leader,
                    Input::Propose {
                        token: self.cluster.now,
                        commands,
                    },
                );
            }
            (0..100).for_each(|_| self.pass_millisecond());
        }
    }

    /// Gives all other members a newer log than `id`.
    fn leave_behind(&mut self, id: MemberId) {
        self.cluster.cuts.insert((1, id));
        self.write_for(200);
    }

    fn kill_leader(&mut self) {
        self.cluster.crash(1, 0);
        for id in 2..=self.sync_ms.len() as u64 {
            self.cluster.refuse(id, 1);
        }
    }

    /// Runs until there is a leader, and returns its term.
    fn elect_within(&mut self, ms: u64) -> Option<Term> {
        (0..ms).find_map(|_| {
            self.pass_millisecond();
            Some(self.term_of(self.cluster.leader()?))
        })
    }

    fn term_of(&self, id: MemberId) -> Term {
        self.cluster.nodes[&id].raft().term()
    }
}

#[test]
fn el18_equally_slow_disks_elect_a_leader_in_one_term() {
    for sync_ms in [100, 400, 700, 2000] {
        for members in [3, 5] {
            let mut slow = SlowCluster::new(&vec![sync_ms; members], true, sync_ms);
            slow.kill_leader();
            assert_eq!(
                slow.elect_within(4 * sync_ms + 100),
                Some(3),
                "{members} members, {sync_ms} ms"
            );
        }
    }
}

#[test]
fn el19_elections_get_longer_until_the_slowest_needed_disk_can_vote() {
    let mixes: [&[u64]; 4] = [
        &[0, 0, 2000],
        &[0, 2000, 0],
        &[0, 700, 700],
        &[0, 0, 0, 1500, 2000],
    ];
    for seed in 0..kvorum_testkit::scaled(3) {
        for sync_ms in mixes {
            for pre_vote in [true, false] {
                let mut slow = SlowCluster::new(sync_ms, pre_vote, seed);
                slow.kill_leader();
                let term = slow.elect_within(120_000);
                assert!(
                    term.is_some_and(|term| term < 16),
                    "{sync_ms:?}, pre-vote {pre_vote}, seed {seed}: {term:?}"
                );
            }
        }
    }
}

#[test]
fn el19_a_partitioned_minority_keeps_campaigning_at_its_usual_pace() {
    for pre_vote in [true, false] {
        let mut slow = SlowCluster::new(&[0; 5], pre_vote, 1);
        (1..=3).for_each(|id| slow.cluster.crash(id, 0));
        assert_eq!(slow.elect_within(30_000), None);
        for _ in 0..5 {
            let term = slow.term_of(4);
            let has_campaigned = (0..2100).any(|_| {
                slow.pass_millisecond();
                let mut bodies = slow.cluster.flights.iter().map(|flight| &flight.message.body);
                bodies.any(|body| matches!(body, MessageBody::PreVote { .. })) || slow.term_of(4) > term
            });
            assert!(has_campaigned, "pre-vote {pre_vote}");
        }
    }
}

#[test]
fn el20_a_candidate_repeats_a_lost_request_in_the_same_term() {
    let mut slow = SlowCluster::new(&[2000; 3], true, 1);
    slow.kill_leader();
    assert_eq!(slow.elect_within(1000), None);
    slow.cluster.cuts.insert((2, 3));
    assert_eq!(slow.elect_within(3500), None);
    slow.cluster.cuts.clear();
    assert_eq!(slow.elect_within(6000), Some(3));
}

#[test]
fn el21_one_candidate_goes_first_after_a_split_vote() {
    for seed in 0..kvorum_testkit::scaled(6) {
        // All four survivors must agree, and each campaigns before it hears of another.
        let mut slow = SlowCluster::new(&[700; 7], false, seed);
        (1..=3).for_each(|id| slow.cluster.crash(id, 0));
        let term = slow.elect_within(120_000);
        assert!(term.is_some_and(|term| term <= 6), "seed {seed}: {term:?}");
    }
}

#[test]
fn tr3_a_transfer_waits_for_the_slow_disk_of_its_target() {
    let mut slow = SlowCluster::new(&[2500; 3], true, 1);
    slow.write_for(6000);
    slow.cluster.input(1, Input::TransferTo(3));
    slow.write_for(25_000);
    assert_eq!((slow.cluster.leader(), slow.term_of(3)), (Some(3), 3));
}

#[test]
fn tr4_a_slow_leader_hands_over_only_to_a_much_faster_quorum() {
    for (sync_ms, term) in [([3000, 2000, 2000], 2), ([3000, 0, 3000], 2), ([3000, 50, 50], 3)] {
        let mut slow = SlowCluster::new(&sync_ms, true, 1);
        slow.write_for(20_000);
        assert_eq!(slow.elect_within(1), Some(term), "{sync_ms:?}");
    }
}

#[test]
fn fl4_fast_members_that_cannot_write_let_a_slow_successor_win() {
    let mixes: [&[u64]; 2] = [&[0, 1200, 1200], &[0, 0, 1200, 1200, 1200]];
    for seed in 0..kvorum_testkit::scaled(2) {
        for sync_ms in mixes {
            let mut slow = SlowCluster::new(sync_ms, true, seed);
            slow.write_for(3000);
            let full = 1..=sync_ms.len() as u64 / 2;
            for id in full.clone() {
                slow.cluster.input(id, Input::CanWrite(false));
            }
            slow.write_for(60_000);
            let leadership = slow.cluster.leader().map(|id| (id, slow.term_of(id)));
            assert!(
                leadership.is_some_and(|(id, term)| !full.contains(&id) && term <= 8),
                "{sync_ms:?}, seed {seed}: {leadership:?}"
            );
        }
    }
}

#[test]
fn el19_a_member_that_only_receives_keeps_campaigning_at_its_usual_pace() {
    for seed in 0..kvorum_testkit::scaled(6) {
        let mut slow = SlowCluster::new(&[0; 3], false, seed);
        slow.leave_behind(3);
        slow.kill_leader();
        slow.cluster.cuts.insert((2, 3));
        assert_eq!(slow.elect_within(30_000), None);
        slow.cluster.crash(3, 0);
        for _ in 0..3 {
            // A split vote may double one election (EL21).
            let term = slow.term_of(2);
            assert_eq!(slow.elect_within(4100), None);
            assert!(slow.term_of(2) > term, "seed {seed}");
        }
    }
}

#[test]
fn el22_a_member_does_not_wait_for_a_candidate_with_an_older_log() {
    for seed in 0..kvorum_testkit::scaled(6) {
        let mut slow = SlowCluster::new(&[0; 3], false, seed);
        slow.leave_behind(3);
        slow.kill_leader();

        // While the disk of member 3 stalls, the elections of member 2 grow to their full length.
        slow.sync_ms[2] = 1_000_000;
        assert_eq!(slow.elect_within(60_000), None);
        slow.cluster.cuts.insert((3, 2));
        slow.sync_ms[2] = 0;
        slow.batches.clear();
        assert_eq!(slow.elect_within(10), None);

        slow.cluster.cuts.clear();
        slow.cluster.campaign(3);
        assert!(slow.elect_within(2100).is_some(), "seed {seed}");
    }
}

#[test]
fn el22_a_stall_of_the_disk_does_not_leave_the_election_to_a_member_that_cannot_win() {
    for seed in 0..kvorum_testkit::scaled(6) {
        let mut slow = SlowCluster::new(&[0; 3], true, seed);
        slow.leave_behind(3);

        // Member 3 learns of term 3 from member 2, which crashes before it has written that term.
        slow.sync_ms[1] = 1_000_000;
        slow.kill_leader();
        assert_eq!(slow.elect_within(5000), None);
        slow.cluster.crash(2, 0);
        slow.cluster.restart(2).unwrap();
        slow.batches.clear();
        assert_eq!((slow.term_of(2), slow.term_of(3)), (2, 3));

        // It learns the term from the refusal of its pre-vote, and only that write takes two seconds.
        slow.sync_ms[1] = 1000;
        let has_learned = (0..2100).any(|_| {
            slow.pass_millisecond();
            slow.term_of(2) == 3
        });
        assert!(has_learned, "seed {seed}");
        slow.sync_ms[1] = 0;
        assert!(slow.elect_within(2000 + 2100).is_some(), "seed {seed}");
    }
}

#[test]
fn tr5_a_full_leader_tries_another_successor_after_one_has_failed() {
    for seed in 0..kvorum_testkit::scaled(2) {
        // Member 2 always catches up first, but it cannot receive the votes of the slow members.
        let mut slow = SlowCluster::new(&[0, 0, 2500, 2500, 2500], true, seed);
        slow.write_for(8000);
        slow.cluster.cuts.extend([(3, 2), (4, 2), (5, 2)]);
        slow.cluster.input(1, Input::CanWrite(false));
        slow.write_for(90_000);
        let leadership = slow.cluster.leader().map(|id| (id, slow.term_of(id)));
        assert!(
            leadership.is_some_and(|(id, term)| id > 2 && term <= 8),
            "seed {seed}: {leadership:?}"
        );
    }
}

#[test]
fn el9_a_candidate_that_cannot_win_does_not_go_first_in_every_election() {
    // Member 1 hears only members 2 and 3, and the disk of member 2 stalls. That is a quorum of pre-votes, but not of votes.
    for seed in 0..200 {
        let mut slow = SlowCluster::new(&[0, 1_000_000, 0, 0, 0], true, seed);
        slow.cluster.crash(1, 0);
        slow.cluster.restart(1).unwrap();
        slow.cluster.cuts.extend([(4, 1), (5, 1)]);

        // It begins the first election.
        slow.cluster.paused.extend(2..=5);
        slow.cluster.run(1000);
        slow.cluster.flights.clear();
        slow.cluster.campaign(1);
        slow.cluster.paused.clear();

        // Each later election goes to one of the three healthy members with a chance of three in four.
        let term = slow.elect_within(60_000);
        assert!(term.is_some_and(|term| term > 3), "seed {seed}: {term:?}");
    }
}
