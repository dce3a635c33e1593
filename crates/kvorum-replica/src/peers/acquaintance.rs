//! Checks the handshake: whether a member accepts the Hello at the start of a connection.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::MemberRecord;
use kvorum_model::shell;
use kvorum_mvcc::{ClusterState, floor};
use kvorum_raft::MemberId;

use super::hello::{Hello, PROTOCOL, Rejection, announcing};

/// A member's own Hello, and the data against which it checks those of others.
#[derive(Clone, Debug)]
pub(super) struct Acquaintance {
    /// The Hello of this member.
    own: Hello,
    members: BTreeMap<MemberId, MemberRecord>,
    removed: BTreeSet<MemberId>,
    /// The feature level of the cluster, as far as this member has applied entries.
    feature_level: u32,
    /// Incarnations of members that the cluster's records did not contain yet.
    seen: BTreeMap<MemberId, u128>,
    /// Members that have committed a different history than this one.
    conflicting: BTreeSet<MemberId>,
}

impl Acquaintance {
    pub(super) fn new(own: Hello) -> Self {
        Acquaintance {
            own,
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            feature_level: 0,
            seen: BTreeMap::new(),
            conflicting: BTreeSet::new(),
        }
    }

    pub(super) fn own(&self) -> &Hello {
        &self.own
    }

    /// The Hello for `to` (0: any member).
    pub(super) fn hello(&self, to: MemberId) -> Hello {
        Hello {
            to,
            ..self.own.clone()
        }
    }

    /// The feature level of the cluster. Before the first election, it is the level with which this member would begin.
    pub(super) fn cluster_level(&self) -> u32 {
        match self.own.cluster_uuid {
            0 => self.own.feature_level,
            _ => self.feature_level,
        }
    }

    /// Takes over the cluster's new records. Returns the cluster's UUID if it became known.
    pub(super) fn learn(&mut self, cluster: &ClusterState) -> Option<u128> {
        self.members.clone_from(&cluster.members);
        self.removed.clone_from(&cluster.removed);
        self.feature_level = cluster.feature_level;
        if self.own.cluster_uuid != 0 || cluster.uuid == 0 {
            return None;
        }
        self.own.cluster_uuid = cluster.uuid;
        Some(cluster.uuid)
    }

    /// Records that the other member has committed a different history than this one.
    pub(super) fn mark_diverged(&mut self, id: MemberId) {
        self.conflicting.insert(id);
    }

    pub(super) fn conflicting(&self) -> &BTreeSet<MemberId> {
        &self.conflicting
    }

    /// Whether the cluster's records contain this member. (A Hello from others is accepted, too: a member may connect
    /// before this one has applied its entry.)
    pub(super) fn is_member(&self, id: MemberId) -> bool {
        self.members.contains_key(&id)
    }

    /// Checks the Hello of a member that connects.
    pub(super) fn judge(&mut self, hello: &Hello) -> Result<(), Rejection> {
        self.judge_cluster(hello)?;
        // This comes before the check of `to`. This member may have the address of the one that the caller expects. The
        // caller must learn of its removal all the same.
        self.check_not_removed(hello.member)?;
        self.check_history(hello.member)?;
        self.judge_member(hello)
    }

    /// Checks the Hello with which a member answered. A removed member is accepted, because it must learn of its
    /// removal through this connection.
    pub(super) fn judge_answer(&mut self, hello: &Hello) -> Result<(), Rejection> {
        self.judge_cluster(hello)?;
        self.judge_member(hello)
    }

    pub(super) fn check_not_removed(&self, id: MemberId) -> Result<(), Rejection> {
        match self.removed.contains(&id) {
            true => Err(Rejection::Removed(id)),
            false => Ok(()),
        }
    }

    pub(super) fn check_history(&self, id: MemberId) -> Result<(), Rejection> {
        match self.conflicting.contains(&id) {
            true => Err(Rejection::OtherHistory(self.own.name.clone())),
            false => Ok(()),
        }
    }

    /// Checks that both members use the same protocol and belong to the same cluster.
    fn judge_cluster(&self, hello: &Hello) -> Result<(), Rejection> {
        if hello.version != PROTOCOL {
            return Err(Rejection::Protocol(hello.version));
        }
        let (own, theirs) = (self.own.cluster_uuid, hello.cluster_uuid);
        if own != 0 && theirs != 0 {
            return match own == theirs {
                true => Ok(()),
                false => Err(Rejection::OtherCluster { own, theirs }),
            };
        }
        // A joining member that knows only an address and its own name learns the cluster from the answer.
        let only_asks = hello.member == 0 && hello.token_hash == 0;
        if only_asks || hello.token_hash == self.own.token_hash {
            return Ok(());
        }
        Err(Rejection::OtherFounders)
    }

    fn judge_member(&mut self, hello: &Hello) -> Result<(), Rejection> {
        let (id, own) = (hello.member, &self.own);
        if hello.to != 0 && hello.to != own.member {
            return Err(Rejection::NotSought {
                own: own.member,
                name: own.name.clone(),
                sought: hello.to,
            });
        }
        if id == 0 {
            return Ok(());
        }
        if floor::excludes_level(hello.feature_level) {
            return Err(Rejection::BelowFloor(hello.name.clone()));
        }
        if (1..self.feature_level).contains(&hello.feature_level) {
            return Err(Rejection::TooOld {
                member: id,
                name: hello.name.clone(),
                runs: hello.feature_level,
                level: self.feature_level,
            });
        }
        // A member that only asks may never create the directory that it names.
        let only_asks = hello.boot == 0 && hello.feature_level == 0;
        if self.recorded(id) == 0 && !only_asks {
            self.seen.entry(id).or_insert(hello.incarnation);
        }
        self.check_data(id, hello.incarnation, &hello.name)
    }

    /// Checks that a member's data is the data that the cluster knows.
    pub(super) fn check_data(&self, id: MemberId, incarnation: u128, name: &str) -> Result<(), Rejection> {
        let known = match self.recorded(id) {
            0 => self.seen.get(&id).copied().unwrap_or(incarnation),
            recorded => recorded,
        };
        match known == incarnation {
            true => Ok(()),
            false => Err(Rejection::LostData {
                member: id,
                name: name.to_owned(),
            }),
        }
    }

    /// The peer addresses that the cluster's records have for a member.
    pub(super) fn recorded_addresses(&self, id: MemberId) -> Vec<String> {
        self.members
            .get(&id)
            .map(|member| member.peer_addresses.clone())
            .unwrap_or_default()
    }

    pub(super) fn has_run(&self, id: MemberId) -> bool {
        self.recorded(id) != 0 || self.seen.contains_key(&id)
    }

    fn recorded(&self, id: MemberId) -> u128 {
        self.members.get(&id).map_or(0, |member| member.incarnation)
    }

    /// The ID for a joining member: that of a new member with its name. Otherwise, that of a member that was added only
    /// by its addresses (as through etcd's API), if the joining member has one of them.
    pub(super) fn awaited(&self, joiner: &Hello) -> Result<MemberId, Rejection> {
        let mut new = self.members.values().filter(|member| member.incarnation == 0);
        let named = new.clone().find(|member| member.name == joiner.name);
        let is_at = |address: &String| joiner.addresses.contains(address);
        named
            .or_else(|| new.find(|member| member.name.is_empty() && member.peer_addresses.iter().any(is_at)))
            .map(|member| member.id)
            .ok_or_else(|| self.not_awaited(joiner))
    }

    fn not_awaited(&self, joiner: &Hello) -> Rejection {
        let name = &joiner.name;
        let command = if self.members.values().any(|member| member.name == *name) {
            format!("kvorum member replace {}", shell::word(name))
        } else {
            announcing(name, &joiner.addresses)
        };
        Rejection::NotAwaited {
            name: name.clone(),
            command,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn member(id: MemberId, incarnation: u128) -> Acquaintance {
        Acquaintance::new(Hello {
            version: PROTOCOL,
            token_hash: 5,
            member: id,
            incarnation,
            boot: 1,
            feature_level: floor::FLOOR.feature_level,
            name: format!("m{id}"),
            ..Hello::default()
        })
    }

    fn of_cluster(id: MemberId, uuid: u128) -> Acquaintance {
        let mut member = member(id, u128::from(id));
        member.own.cluster_uuid = uuid;
        member
    }

    #[track_caller]
    fn refused(result: Result<(), Rejection>, part: &str) {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(part) && !text.contains('\n'), "{text}");
    }

    #[test]
    fn founders_of_one_cluster_meet() {
        let (a, mut b) = (member(1, 1), member(2, 2));
        b.judge(&a.hello(2)).unwrap();
        b.judge(&of_cluster(1, 7).hello(0)).unwrap();
    }

    #[test]
    fn strangers_are_told_why() {
        let (a, mut b) = (member(1, 1), member(2, 2));
        let mut hello = a.hello(0);
        hello.token_hash = 9;
        refused(b.judge(&hello), "another cluster");
        hello.token_hash = 0;
        refused(b.judge(&hello), "another cluster");
        let newer = Hello {
            version: 2,
            ..a.hello(0)
        };
        refused(b.judge(&newer), "version 2");
        refused(b.judge(&a.hello(99)), "check the peer addresses");
        refused(
            of_cluster(2, 8).judge(&of_cluster(1, 7).hello(0)),
            "this is cluster",
        );
    }

    /// A member that connects to a removed one must not take the refusal of the answer for its own removal.
    #[test]
    fn a_removed_member_is_refused_and_still_connected_to() {
        let (a, mut b) = (member(1, 1), member(2, 2));
        let mut cluster = ClusterState::default();
        cluster.removed.insert(1);
        b.learn(&cluster);
        refused(b.judge(&a.hello(0)), "was removed from the cluster");
        // A member at the address of the expected one reports this, too.
        refused(b.judge(&a.hello(99)), "was removed from the cluster");
        b.judge_answer(&a.hello(2)).unwrap();
    }

    /// The state of such a member would differ from the next entry on.
    #[test]
    fn a_member_of_a_version_that_is_too_old_is_refused() {
        let (a, mut b) = (member(1, 1), member(2, 2));
        b.judge(&a.hello(0)).unwrap();
        let cluster = ClusterState {
            feature_level: 11,
            ..ClusterState::default()
        };
        b.learn(&cluster);
        refused(b.judge(&a.hello(0)), "upgrade it");
        let mut hello = a.hello(0);
        for level in [0, 11, 12] {
            hello.feature_level = level;
            b.judge(&hello).unwrap();
        }
    }

    #[test]
    fn a_binary_below_the_floor_is_refused_at_any_level_of_the_cluster() {
        let (a, mut b) = (member(1, 1), member(2, 2));
        let old = Hello {
            feature_level: floor::FLOOR.feature_level - 1,
            ..a.hello(2)
        };
        for feature_level in [1, old.feature_level, floor::FLOOR.feature_level] {
            b.learn(&ClusterState {
                feature_level,
                ..ClusterState::default()
            });
            refused(b.judge(&old), "upgrade through 0.7.0, or stop all members first");
            refused(b.judge_answer(&old), "m1 runs a kvorum before 0.7.0");
            b.judge(&a.hello(2)).unwrap();
        }
    }

    #[test]
    fn an_empty_directory_under_a_known_id_is_refused() {
        let mut b = member(2, 2);
        b.judge(&member(1, 1).hello(0)).unwrap();
        refused(b.judge(&member(1, 3).hello(0)), "lost its data; replace it");
        // The same applies after b restarts, once the cluster's records contain the incarnation.
        let mut b = member(2, 2);
        let mut cluster = ClusterState::default();
        let record = MemberRecord {
            id: 1,
            incarnation: 1,
            ..MemberRecord::default()
        };
        cluster.members.insert(1, record);
        b.learn(&cluster);
        refused(b.judge(&member(1, 3).hello(0)), "lost its data; replace it");
        b.judge(&member(1, 1).hello(0)).unwrap();
    }

    #[test]
    fn a_joiner_hears_its_id_or_the_command_that_announces_it() {
        let mut a = member(1, 1);
        let mut cluster = ClusterState::default();
        let records = [(7, "new", "h:7", 0), (8, "", "h:8", 0), (9, "old", "h:9", 9)];
        for (id, name, address, incarnation) in records {
            let record = MemberRecord {
                id,
                name: name.to_owned(),
                peer_addresses: vec![address.to_owned()],
                incarnation,
                ..MemberRecord::default()
            };
            cluster.members.insert(id, record);
        }
        a.learn(&cluster);
        let ask = |name, address: &str| {
            let answer = a.awaited(&Hello::of_joiner(name, vec![address.to_owned()]));
            answer.map_err(|rejection| rejection.to_string())
        };
        assert_eq!((ask("new", "h:1"), ask("x", "h:8")), (Ok(7), Ok(8)));
        assert!(
            ask("x", "h:1")
                .unwrap_err()
                .contains("`kvorum member add x --peer h:1`")
        );
        assert!(
            ask("old", "h:9")
                .unwrap_err()
                .contains("`kvorum member replace old`")
        );
    }
}
