//! What reads make a leader send to a follower that is behind (RP2, RD8).

use bytes::Bytes;
use kvorum_raft::*;

use crate::harness::{Cluster, MS, options};

const READS: u64 = 300;

fn led_by_1() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.found((1..=3).map(options).collect());
    cluster.now += 1000 * MS;
    cluster.campaign(1);
    cluster.run(210);
    cluster
}

/// Reads for nine heartbeat intervals. Returns the messages to member 3 that `is_slow` has kept from arriving.
fn read_beside_slow_link(cluster: &mut Cluster, is_slow: fn(&MessageBody) -> bool) -> Vec<MessageBody> {
    let mut queued = Vec::new();
    for token in 0..READS {
        cluster.input(1, Input::Read { token });
        for _ in 0..3 {
            let slow = cluster.flights.extract_if(.., |flight| {
                flight.message.to == 3 && is_slow(&flight.message.body)
            });
            queued.extend(slow.map(|flight| flight.message.body));
            cluster.run(1);
        }
    }
    assert_eq!(cluster.nodes[&1].raft().status().reads_waiting, 0);
    queued
}

#[test]
fn rp2_reads_do_not_multiply_appends() {
    // A restart makes the leader probe. Without it, the peer stays in replicate.
    for restarts in [true, false] {
        let mut cluster = led_by_1();
        let commands = vec![Bytes::from_static(b"x")];
        cluster.input(1, Input::Propose { token: 1, commands });
        if restarts {
            cluster.crash(3, 0);
            cluster.settle();
            cluster.restart(3).unwrap();
        }
        let appends = read_beside_slow_link(&mut cluster, |body| matches!(body, MessageBody::Append { .. }));
        let has_entries =
            |body: &&MessageBody| matches!(body, MessageBody::Append { entries, .. } if !entries.is_empty());
        assert_eq!(appends.iter().filter(has_entries).count(), 1);
        assert!(appends.len() <= 20, "{} appends", appends.len());

        // All of those were lost, and the peer catches up all the same.
        cluster.run(210);
        assert_eq!(cluster.nodes[&3].raft().commit(), 3);
    }
}

#[test]
fn rd8_a_voter_that_is_behind_gets_few_heartbeats_until_it_is_needed() {
    let mut cluster = led_by_1();
    let heartbeats = read_beside_slow_link(&mut cluster, |_| true);
    assert_eq!(heartbeats.len(), 32 + 9);

    cluster.crash(2, 0);
    cluster.input(1, Input::Read { token: READS });
    cluster.run(102);
    assert_eq!(cluster.nodes[&1].raft().status().reads_waiting, 0);
}
