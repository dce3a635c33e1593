//! Converts the records of members to the messages of `kvorum.v1`.

use kvorum_model::MemberRecord;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_replica::{PeerStatus, ReplicaStatus};

/// The role of a member in the configuration.
pub fn suffrage(status: &ReplicaStatus, id: u64) -> pb::Suffrage {
    let configuration = &status.configuration;
    if configuration.voters.contains(&id) {
        pb::Suffrage::Voter
    } else if configuration.learners.contains(&id) {
        pb::Suffrage::Learner
    } else if configuration.outgoing.contains(&id) {
        pb::Suffrage::Leaving
    } else {
        pb::Suffrage::Unspecified
    }
}

/// The members in the order of their IDs. Only the leader knows the replication progress of the others.
pub fn members(status: &ReplicaStatus) -> Vec<pb::Member> {
    let member = |id: u64| {
        let record = status.cluster.members.get(&id).cloned().unwrap_or_default();
        let peer = status.peers.iter().find(|peer| peer.id == id);
        let own = (id == status.id).then_some(pb::MemberProgress {
            match_index: status.persisted,
            active: true,
            ..pb::MemberProgress::default()
        });
        pb::Member {
            id,
            name: record.name,
            peer_addresses: record.peer_addresses,
            client_urls: record.client_urls,
            suffrage: suffrage(status, id).into(),
            feature_level: record.feature_level,
            progress: own.or_else(|| peer.map(progress)),
        }
    };
    status.configuration.members().into_iter().map(member).collect()
}

fn progress(peer: &PeerStatus) -> pb::MemberProgress {
    pb::MemberProgress {
        match_index: peer.matched,
        active: peer.active,
        last_contact_ms: peer.last_contact_ago.unwrap_or(0) / 1000,
        never_heard: peer.last_contact_ago.is_none(),
        receives_snapshot: peer.state == "snapshot",
    }
}

/// Builds the API message for a member that has just joined as a learner.
pub fn joined(record: MemberRecord) -> pb::Member {
    pb::Member {
        id: record.id,
        name: record.name,
        peer_addresses: record.peer_addresses,
        suffrage: pb::Suffrage::Learner.into(),
        ..pb::Member::default()
    }
}
