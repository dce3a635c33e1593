//! A new cluster that is forced from a log whose last membership change is not committed (SM2).

use kvorum_mvcc::ClusterState;
use kvorum_replica::AdminRequest;
use kvorum_replica::recovery::is_removal_final;

use crate::cluster::Cluster;

#[test]
fn survivor_can_cancel_its_own_removal_only_from_feature_level_10_on() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    cluster.loses = |_| true;
    cluster.administer(AdminRequest::Remove(cluster.members[leader].replica.id()));
    let is_final = |feature_level| {
        let state = ClusterState {
            feature_level,
            ..ClusterState::default()
        };
        is_removal_final(cluster.members[leader].replica.raft(), &state)
    };
    assert_eq!([9, 10].map(is_final), [true, false]);
}
