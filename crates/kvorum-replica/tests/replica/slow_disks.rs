//! A leader with a slow disk.

use crate::cluster::{Cluster, SECOND};

/// Writes for a minute, and returns how often the leader has handed over. The first of the times is the leader's.
fn handovers(write_ms: [u64; 3]) -> u64 {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    for (offset, ms) in write_ms.into_iter().enumerate() {
        cluster.members[(leader + offset) % 3].write_time = ms * 1000;
    }
    for _ in 0..600 {
        cluster.write(leader);
        cluster.pass(SECOND / 10);
    }
    cluster.members[leader].replica.health().slow_handovers
}

#[test]
fn leader_stays_if_the_other_disks_are_slow_too() {
    assert_eq!(handovers([900, 400, 400]), 0);
    assert_eq!(handovers([900, 1, 400]), 0);
}

#[test]
fn leader_hands_over_to_much_faster_disks() {
    assert_eq!(handovers([900, 50, 50]), 1);
}

#[test]
fn end_of_a_lease_waits_for_the_log_only_once() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    cluster.grant();
    let before = cluster.members[leader].replica.raft().commit();
    for member in &mut cluster.members {
        member.write_time = 17 * SECOND;
    }
    cluster.pass(200 * SECOND);

    // Two attempts occupy the log, and one of the later four waits for it.
    let replica = &cluster.members[leader].replica;
    assert_eq!(replica.status().leases, 0);
    assert_eq!(replica.raft().commit() - before, 3);
}
