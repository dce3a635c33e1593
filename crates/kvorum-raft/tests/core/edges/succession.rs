//! Who replaces a lost leader, and when (EL14–EL17). T_min is 1 s, a turn 25 ms, and a message takes 1 ms.

use bytes::Bytes;
use kvorum_raft::*;

use crate::harness::{Cluster, MS, options};

/// Member 1 leads term 2, and has announced nothing yet.
fn led(members: u64, lease_reads: bool) -> Cluster {
    let mut cluster = Cluster::new();
    let options = |id| Options {
        lease_reads: lease_reads && id == 1,
        ..options(id)
    };
    cluster.found((1..=members).map(options).collect());
    cluster.now += 1000 * MS;
    cluster.campaign(1);
    cluster.settle();
    cluster.run(210);
    cluster
}

fn announced(members: u64) -> Cluster {
    let mut cluster = led(members, false);
    cluster.announce(1);
    cluster
}

/// Kills member 1; these members are refused.
fn kill(cluster: &mut Cluster, refused: &[MemberId]) {
    cluster.crash(1, 0);
    for id in refused {
        cluster.refuse(*id, 1);
    }
}

/// Runs until there is a leader, which must be `expected` in the next term. Returns the milliseconds that it took.
#[track_caller]
fn elect(cluster: &mut Cluster, expected: MemberId) -> u64 {
    let took = (1..3000).find(|_| {
        cluster.run(1);
        cluster.leader().is_some()
    });
    assert_eq!(cluster.leader(), Some(expected));
    assert_eq!(cluster.nodes[&expected].raft().term(), 3);
    took.unwrap()
}

#[track_caller]
fn assert_term_stays(cluster: &mut Cluster, ms: u64) {
    cluster.run(ms);
    for raft in cluster.nodes.values().filter_map(|node| node.raft.as_ref()) {
        assert_eq!(raft.term(), 2, "member {}", raft.id());
    }
}

/// Appends an entry that member 2 does not get.
fn leave_2_behind(cluster: &mut Cluster) {
    cluster.cuts.insert((1, 2));
    let commands = vec![Bytes::from_static(b"x")];
    cluster.input(1, Input::Propose { token: 1, commands });
    cluster.settle();
}

#[test]
fn el14_a_leader_with_a_lease_is_waited_for() {
    let mut cluster = led(3, true);
    cluster.announce(1);
    kill(&mut cluster, &[2, 3]);
    assert!((990..1010).contains(&elect(&mut cluster, 2)));
}

#[test]
fn el14_only_an_announcement_of_this_leader_in_this_term_counts() {
    let mut cluster = led(3, false);
    let announcement = Announcement {
        uses_lease: false,
        rank: 0,
    };
    for node in cluster.nodes.values_mut() {
        let raft = node.raft.as_mut().unwrap();
        raft.note_announcement(1, 1, announcement);
        raft.note_announcement(9, 2, announcement);
    }
    kill(&mut cluster, &[2, 3]);
    assert_term_stays(&mut cluster, 980);
}

#[test]
fn el14_an_announcement_ends_with_its_term() {
    let mut cluster = announced(5);
    cluster.input(1, Input::TransferTo(2));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
    cluster.crash(2, 0);
    for id in [1, 3, 4, 5] {
        cluster.refuse(id, 2);
    }
    cluster.run(980);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn el15_a_refused_majority_elects_at_once() {
    let mut cluster = announced(5);
    kill(&mut cluster, &[2, 3, 4]);
    assert!(elect(&mut cluster, 2) < 10);
}

#[test]
fn el15_a_refused_minority_elects_nobody() {
    let mut cluster = announced(5);
    kill(&mut cluster, &[2, 3]);
    cluster.refuse(4, 5);
    assert_term_stays(&mut cluster, 980);
}

#[test]
fn el15_a_message_of_the_leader_voids_a_refusal() {
    let mut cluster = announced(3);
    for id in [2, 3, 2, 3] {
        cluster.refuse(id, 1);
        assert_term_stays(&mut cluster, 100);
        assert_eq!(cluster.nodes[&id].raft().leader(), 1);
    }
}

#[test]
fn el15_a_refusal_does_not_end_the_silence_after_a_start() {
    let mut cluster = led(3, false);
    cluster.crash(3, 0);
    cluster.restart(3).unwrap();
    cluster.run(200);
    cluster.announce(1);
    kill(&mut cluster, &[2, 3]);
    assert_term_stays(&mut cluster, 799);
    assert!(elect(&mut cluster, 3) < 50);
}

#[test]
fn el16_the_longest_log_campaigns_right_at_the_timeout() {
    let mut cluster = led(3, false);
    leave_2_behind(&mut cluster);
    cluster.announce(1);
    kill(&mut cluster, &[]);
    assert!((1000..1010).contains(&elect(&mut cluster, 3)));
}

#[test]
fn el16_an_outdated_rank_costs_one_turn() {
    let mut cluster = announced(3);
    leave_2_behind(&mut cluster);
    kill(&mut cluster, &[2, 3]);
    assert!((25..35).contains(&elect(&mut cluster, 3)));
}

#[test]
fn el16_a_member_that_cannot_write_gives_up_its_turn() {
    let mut cluster = announced(3);
    cluster.input(2, Input::CanWrite(false));
    kill(&mut cluster, &[2, 3]);
    assert!(elect(&mut cluster, 3) < 35);
}

#[test]
fn fl4_members_that_all_cannot_write_do_not_pass_leadership_around() {
    let mut cluster = announced(3);
    for id in 1..=3 {
        cluster.input(id, Input::CanWrite(false));
    }
    cluster.run(5000);
    let leader = cluster.leader().unwrap();
    // The first leader may hand over before it hears that the others are full.
    assert!(cluster.nodes[&leader].raft().term() <= 3);
}

#[test]
fn el16_later_rounds_wait_for_a_random_timeout() {
    let mut cluster = announced(3);
    cluster.cuts.extend([(2, 3), (3, 2)]);
    kill(&mut cluster, &[2, 3]);
    cluster.run(150);
    cluster.cuts.clear();
    assert_term_stays(&mut cluster, 850);
    cluster.run(1100);
    assert!(cluster.leader().is_some());
}

#[test]
fn el17_a_voter_that_is_refused_later_is_asked_again() {
    let mut cluster = announced(3);
    kill(&mut cluster, &[2]);
    cluster.run(10);
    cluster.refuse(3, 1);
    assert!(elect(&mut cluster, 2) < 15);
}

#[test]
fn el17_members_with_the_same_turn_do_not_split_the_vote() {
    let mut cluster = announced(3);
    let first = Announcement {
        uses_lease: false,
        rank: 0,
    };
    let third = cluster.nodes.get_mut(&3).unwrap().raft.as_mut().unwrap();
    third.note_announcement(1, 2, first);
    kill(&mut cluster, &[2, 3]);
    assert!(elect(&mut cluster, 2) < 10);
}
