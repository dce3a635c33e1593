//! The leader promotes learners by itself (MB8).

use kvorum_raft::MessageBody;
use kvorum_replica::{PeerBody, PeerMessage};

use crate::cluster::{Cluster, SECOND};

fn is_append(message: &PeerMessage) -> bool {
    matches!(&message.body, PeerBody::Raft(raft) if matches!(raft.body, MessageBody::Append { .. }))
}

#[test]
fn learner_that_lags_does_not_delay_the_promotion_of_another() {
    let mut cluster = Cluster::new();
    cluster.loses = |message| message.to == 4 && is_append(message);
    for _ in 0..2 {
        cluster.join();
        cluster.pass(30 * SECOND);
    }
    let raft = cluster.members[cluster.leader()].replica.raft();
    assert!(raft.peers().iter().all(|peer| peer.active));
    assert_eq!(raft.latest_configuration().voters, [1, 2, 3, 5].into());
}
