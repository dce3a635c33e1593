//! Confirmations that take longer than the time after which they are requested again.

use kvorum_raft::MessageBody;
use kvorum_replica::{PeerBody, Readiness};

use crate::cluster::{Cluster, PATIENCE, SECOND};

/// The latency rises slowly enough for the leader to stay.
fn slow_cluster(latency_s: u64) -> Cluster {
    let mut cluster = Cluster::new();
    for seconds in 1..=latency_s {
        cluster.latency = seconds * SECOND;
        cluster.pass(10 * SECOND);
    }
    cluster
}

#[test]
fn members_become_ready_over_slow_links() {
    let cluster = Cluster::with_latency(2 * SECOND);
    for member in &cluster.members {
        assert_eq!(member.replica.readiness(), Readiness::Ready);
    }
}

#[test]
fn each_member_answers_reads_over_slow_links() {
    let mut cluster = slow_cluster(3);
    (0..3).for_each(|at| cluster.read(at));
    cluster.pass(PATIENCE);
    assert_eq!(cluster.answers, 3);
}

#[test]
fn each_member_answers_renewals_over_slow_links() {
    let mut cluster = slow_cluster(6);
    cluster.grant();
    cluster.pass(15 * SECOND);
    (0..3).for_each(|at| cluster.renew(at));
    cluster.pass(2 * PATIENCE);
    assert_eq!(cluster.answers, 3);
}

#[test]
fn follower_repeats_lost_requests() {
    let mut cluster = Cluster::new();
    cluster.grant();
    let follower = (cluster.leader() + 1) % 3;
    cluster.loses = |_| true;
    cluster.read(follower);
    cluster.renew(follower);
    cluster.loses = |_| false;
    cluster.pass(PATIENCE);
    assert_eq!(cluster.answers, 2);
}

/// Answers name a renewal by its place in the batch, and the second renewal is the first of the repeated batch.
#[test]
fn follower_repeats_the_rest_of_a_batch_whose_first_renewal_has_timed_out() {
    let mut cluster = Cluster::new();
    cluster.grant();
    cluster.loses = |_| true;
    cluster.renew_together((cluster.leader() + 1) % 3, &[SECOND, PATIENCE]);
    cluster.loses = |_| false;
    cluster.pass(PATIENCE + SECOND);
    assert_eq!((cluster.answers, cluster.timeouts), (1, 1));
}

#[test]
fn read_without_a_confirmation_ends_at_its_deadline() {
    let mut cluster = Cluster::new();
    cluster.loses = |message| matches!(&message.body, PeerBody::Raft(raft) if matches!(raft.body, MessageBody::ReadIndexReply { .. }));
    cluster.read((cluster.leader() + 1) % 3);
    cluster.pass(PATIENCE + SECOND);
    assert_eq!((cluster.answers, cluster.timeouts), (0, 1));
}

#[test]
fn requests_end_at_their_deadline_if_the_links_are_too_slow() {
    let mut cluster = slow_cluster(25);
    for at in 0..3 {
        cluster.read(at);
        cluster.renew(at);
    }
    cluster.pass(PATIENCE + SECOND);
    assert_eq!(cluster.timeouts, 6);
    cluster.pass(3 * PATIENCE);
    assert_eq!((cluster.answers, cluster.timeouts), (0, 6));
}
