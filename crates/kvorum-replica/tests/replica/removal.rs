//! The time between the two configurations that remove a voter (MB13).

use kvorum_raft::{ConfigEntry, Entry, EntryKind, MessageBody};
use kvorum_replica::{AdminRequest, PeerBody, PeerMessage};

use crate::cluster::{Cluster, SECOND};

fn carries_final_configuration(message: &PeerMessage) -> bool {
    let is_final = |entry: &Entry| {
        entry.kind == EntryKind::Config && !ConfigEntry::decode(&entry.data).unwrap().configuration.is_joint()
    };
    let PeerBody::Raft(raft) = &message.body else {
        return false;
    };
    matches!(&raft.body, MessageBody::Append { entries, .. } if entries.iter().any(is_final))
}

#[test]
fn voter_counts_as_removed_only_after_the_final_configuration() {
    // The leader is removed, and then a follower.
    for offset in [0, 1] {
        let mut cluster = Cluster::new();
        let id = cluster.members[(cluster.leader() + offset) % 3].replica.id();
        let survivor = (cluster.leader() + 2) % 3;
        cluster.latency = SECOND / 10;
        cluster.loses = carries_final_configuration;
        cluster.administer(AdminRequest::Remove(id));
        cluster.pass(5 * SECOND);
        let member = &cluster.members[survivor];
        assert!(member.replica.status().cluster.removed.contains(&id));
        assert!(member.announced.members.contains_key(&id) && !member.announced.removed.contains(&id));
        assert_eq!(cluster.answers, 0);

        cluster.loses = |_| false;
        cluster.pass(5 * SECOND);
        let member = &cluster.members[survivor];
        assert!(!member.announced.members.contains_key(&id) && member.announced.removed.contains(&id));
        assert_eq!(cluster.answers, 1);
    }
}

#[test]
fn writes_during_a_removal_follow_its_final_configuration() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    cluster.latency = SECOND;
    cluster.administer(AdminRequest::Remove(
        cluster.members[(leader + 1) % 3].replica.id(),
    ));
    let joint = cluster.members[leader].replica.raft().configuration_index();
    cluster.write(leader);
    cluster.pass(5 * SECOND);
    let raft = cluster.members[leader].replica.raft();
    assert_eq!(raft.configuration_index(), joint + 1);
    assert_eq!(raft.commit(), joint + 2);
}
