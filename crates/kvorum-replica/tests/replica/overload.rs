//! A leader that has reached its quota of uncommitted bytes (LG6).

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, PutRequest};
use kvorum_replica::Replica;

use crate::cluster::{Cluster, SECOND};
use crate::common::options;

const WRITES_PER_BATCH: usize = 32;

fn put(value_bytes: usize) -> LogEntry {
    let request = PutRequest {
        key: "k".into(),
        value: vec![0; value_bytes].into(),
        ..PutRequest::default()
    };
    LogEntry::new(Origin::default(), Command::Put(request))
}

/// Proposes writes that fill a batch to its last byte.
fn write_full_batch(cluster: &mut Cluster) {
    let entry_bytes = options(MemberRecord::default()).batch_bytes_max / WRITES_PER_BATCH;
    let overhead = put(entry_bytes).encode().len() - entry_bytes;
    cluster.propose_together(cluster.leader(), &put(entry_bytes - overhead), WRITES_PER_BATCH);
}

#[test]
fn overloaded_leader_refuses_a_full_batch_while_the_wall_clock_is_due() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let last_index = |cluster: &Cluster| cluster.members[leader].replica.raft().last().index;
    cluster.loses = |_| true;
    write_full_batch(&mut cluster);
    let before = last_index(&cluster);

    cluster.members[leader]
        .replica
        .note_wall_clock(cluster.now, 1_000_000);
    write_full_batch(&mut cluster);
    assert_eq!(cluster.overloaded, WRITES_PER_BATCH);
    assert_eq!(last_index(&cluster), before);

    // Once the followers have caught up, the same writes are appended, together with the wall clock.
    cluster.loses = |_| false;
    cluster.pass(5 * SECOND);
    write_full_batch(&mut cluster);
    assert_eq!(cluster.overloaded, WRITES_PER_BATCH);
    assert_eq!(last_index(&cluster), before + 1 + WRITES_PER_BATCH as u64);
}

#[test]
fn leader_proposes_the_name_of_the_cluster_again_after_an_overload() {
    let mut cluster = Cluster::starting(SECOND);
    while !cluster.members.iter().any(|member| member.replica.is_leader()) {
        assert!(cluster.now < 90 * SECOND);
        cluster.pass(SECOND / 2);
    }
    for value_bytes in [60_000, 2000, 0] {
        (0..50).for_each(|_| cluster.propose_together(cluster.leader(), &put(value_bytes), 1));
    }
    assert!(cluster.overloaded > 0);
    cluster.pass(30 * SECOND);
    for member in &cluster.members {
        assert_ne!(member.replica.status().cluster.uuid, 0);
    }
}

#[test]
fn overloaded_leader_has_a_bounded_reserve_for_the_entries_of_members() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let uncommitted = |cluster: &Cluster| cluster.members[leader].replica.raft().status().uncommitted_bytes;
    cluster.loses = |_| true;
    write_full_batch(&mut cluster);
    let full = uncommitted(&cluster);

    let mut entry = put(50_000);
    cluster.propose_together(leader, &entry, 1);
    assert_eq!(uncommitted(&cluster), full);

    entry.origin.seq = Replica::INTERNAL;
    (0..100).for_each(|_| cluster.propose_together(leader, &entry, 1));
    assert!((2 * full..4 * full).contains(&uncommitted(&cluster)));
}
