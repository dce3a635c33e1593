//! A differing digest fails the readiness of the healthy members too, so it must end when its cause does.

use kvorum_model::Command;
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_replica::{AdminRequest, Input, PeerBody, PeerMessage};

use crate::upgrade::Cluster;

const INTERVAL: u64 = 1024;

fn pass_a_digest(cluster: &mut Cluster) {
    for _ in 0..INTERVAL {
        cluster.propose(Command::Register);
    }
}

fn divergence(cluster: &Cluster) -> Option<(u64, u64)> {
    cluster.members[&cluster.leader()].0.status().divergence
}

fn with_a_wrong_follower() -> Cluster {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    pass_a_digest(&mut cluster);
    let (from, to) = (cluster.follower(), cluster.leader());
    let body = PeerBody::Digest {
        index: INTERVAL,
        digest: 1,
    };
    cluster.step(to, Input::Peer(PeerMessage { from, to, body }));
    assert_eq!(divergence(&cluster), Some((INTERVAL, from)));
    cluster
}

#[test]
fn a_difference_ends_when_the_peer_agrees_again() {
    let mut cluster = with_a_wrong_follower();
    pass_a_digest(&mut cluster);
    assert_eq!(divergence(&cluster), None);
}

#[test]
fn a_difference_ends_when_the_peer_is_removed() {
    let mut cluster = with_a_wrong_follower();
    let request = AdminRequest::Remove(cluster.follower());
    cluster.step(
        cluster.leader(),
        Input::Admin {
            id: 1,
            request,
            deadline: u64::MAX,
        },
    );
    assert_eq!(divergence(&cluster), None);
}
