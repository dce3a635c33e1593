//! A leader whose disk is slower than those of its followers (TR4).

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
    cluster.members[leader].node.health().slow_handovers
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
