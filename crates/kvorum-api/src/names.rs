//! Names of members, sites, Raft roles, versions and alarms.

use std::collections::BTreeMap;

use kvorum_model::{Alarm, MemberRecord};
use kvorum_mvcc::site::SiteId;
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_raft::Role;
use kvorum_replica::ReplicaStatus;

/// So many URLs of a site are named in a message.
const URLS_SHOWN: usize = 3;

/// A site for people: its ID, and some of its URLs.
pub fn site_name(id: SiteId, urls: &[String]) -> String {
    match urls {
        [] => format!("site {id:08x}"),
        urls => format!(
            "site {id:08x} at {}",
            urls[..urls.len().min(URLS_SHOWN)].join(",")
        ),
    }
}

/// Converts `X.Y.Z` to `X.Y.0`, the form of etcd's storage version.
pub fn storage_version(version: &str) -> String {
    format!("{}.0", minor_version(version))
}

/// Converts `X.Y.Z` to `X.Y`, the form of etcd's cluster version.
pub fn minor_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

/// Converts an alarm to etcd's protobuf enum.
pub fn alarm_type(alarm: Alarm) -> AlarmType {
    match alarm {
        Alarm::NoSpace => AlarmType::Nospace,
        Alarm::Corrupt => AlarmType::Corrupt,
    }
}

/// etcd's name of an alarm.
pub fn alarm_name(alarm: Alarm) -> &'static str {
    alarm_type(alarm).as_str_name()
}

/// This member's Raft role as text: `follower`, `candidate` or `leader`.
pub fn state_name(status: &ReplicaStatus) -> &'static str {
    match status.role {
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

/// A member's name from the replicated member list. Falls back to the name in `initial_members`, then to the ID in
/// hexadecimal.
pub fn member_name(status: &ReplicaStatus, initial_members: &BTreeMap<u64, String>, id: u64) -> String {
    name_of(status.cluster.members.get(&id), initial_members.get(&id), id)
}

fn name_of(record: Option<&MemberRecord>, initial_member: Option<&String>, id: u64) -> String {
    let said = record.map(|record| &record.name).filter(|name| !name.is_empty());
    said.or(initial_member)
        .map_or_else(|| format!("{id:016x}"), String::clone)
}

/// A member's name and ID, for log and error messages: `a (00000000000000a1)`.
pub fn member_label(status: &ReplicaStatus, initial_members: &BTreeMap<u64, String>, id: u64) -> String {
    match member_name(status, initial_members, id) {
        name if name == format!("{id:016x}") => name,
        name => format!("{name} ({id:016x})"),
    }
}

/// The leader's name; empty if no leader is known.
pub fn leader_name(status: &ReplicaStatus, initial_members: &BTreeMap<u64, String>) -> String {
    if status.leader == 0 {
        String::new()
    } else {
        member_name(status, initial_members, status.leader)
    }
}

/// The names of all members except this one, in the order of their IDs.
pub fn other_names(status: &ReplicaStatus, initial_members: &BTreeMap<u64, String>) -> Vec<String> {
    let others = status
        .configuration
        .members()
        .into_iter()
        .filter(|id| *id != status.id);
    others
        .map(|id| member_name(status, initial_members, id))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An initial member that never starts does not publish its name. `/status` and `/health` must show the name from
    /// the options, not a hexadecimal ID.
    #[test]
    fn initial_member_has_its_configured_name_until_it_publishes_one() {
        let record = |name: &str| MemberRecord {
            name: name.to_owned(),
            ..MemberRecord::default()
        };
        let configured = "told".to_owned();
        assert_eq!(name_of(None, Some(&configured), 0xa), "told");
        assert_eq!(name_of(Some(&record("")), Some(&configured), 0xa), "told");
        assert_eq!(name_of(Some(&record("said")), Some(&configured), 0xa), "said");
        assert_eq!(name_of(None, None, 0xa), "000000000000000a", "the ID is used");
    }
}
