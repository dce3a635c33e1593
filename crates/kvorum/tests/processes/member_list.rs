//! `--initial-cluster` as the member list: initial members that start late, and members that are removed and added again.

use std::time::Duration;

use kvorum_client::proto::v1::Suffrage;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, SHORT_TIMERS, turn};
use crate::place::{self, Words};
use crate::program::{Ran, eventually, run};

/// Members `n0`, `n1` and `n2`, which are not started.
pub async fn three() -> Cluster {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let members = ["n0", "n1", "n2"].map(|name| Member::new(name, dir.path(), &SHORT_TIMERS));
    Cluster::of(members.into(), dir, turn)
}

/// The flag that lists all members for `kvorum serve`.
pub fn initial_cluster(cluster: &Cluster) -> String {
    let entries: Vec<_> = cluster
        .members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    format!("--initial-cluster={}", entries.join(","))
}

/// The command of a member with etcd's flags, and with this `--initial-cluster-state`.
pub fn as_etcd(cluster: &Cluster, at: usize, state: &str) -> Command {
    let listed: Vec<_> = cluster
        .members
        .iter()
        .map(|member| (member.name.clone(), member.peer.clone()))
        .collect();
    // With short timers, a busy machine could depose the leader just when a joiner needs it.
    let more = [("initial-cluster-state", state)];
    let settings = place::settings(&cluster.members[at], &listed, &more);
    place::command(cluster.dir.path(), Words::Flags, &settings)
}

pub fn start_as_etcd(cluster: &mut Cluster, at: usize, state: &str) {
    let command = as_etcd(cluster, at, state);
    cluster.members[at].start_as(command);
}

/// Waits until the member votes, has published its record, and has the key `k`. Returns its ID.
pub async fn takes_part(member: &mut Member) -> u64 {
    let id = eventually("the member votes", PATIENCE, async || {
        let status = member.wait_for_status().await;
        let own = status.members.iter().find(|own| own.id == status.member_id)?;
        (own.suffrage() == Suffrage::Voter && own.feature_level != 0).then_some(own.id)
    })
    .await;
    assert!(member.client().get("k").await.unwrap().is_some());
    id
}

/// Writes the key `k`, and returns the ID under which both running members list `n2`.
async fn listed_id(cluster: &Cluster) -> u64 {
    cluster.members[0].client().put("k", "v").await.unwrap();
    let late = &cluster.members[2];
    let id_at = async |at: usize| {
        let members = cluster.members[at].status().await?.members;
        let listed = members
            .iter()
            .find(|member| member.name == late.name && member.peer_addresses.contains(&late.peer));
        listed.map(|member| member.id)
    };
    eventually("n2 is listed", PATIENCE, async || {
        id_at(0).await.and(id_at(1).await)
    })
    .await
}

async fn two_of_three() -> (Cluster, u64) {
    let mut cluster = three().await;
    start_as_etcd(&mut cluster, 0, "new");
    start_as_etcd(&mut cluster, 1, "new");
    let id = listed_id(&cluster).await;
    (cluster, id)
}

#[tokio::test]
async fn late_initial_member_gets_its_listed_id_only_once() {
    let (mut cluster, id) = two_of_three().await;
    start_as_etcd(&mut cluster, 2, "existing");
    assert_eq!(takes_part(&mut cluster.members[2]).await, id);

    cluster.members[2].kill().await;
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    for state in ["existing", "new"] {
        let refused = Ran::of(as_etcd(&cluster, 2, state)).await;
        assert!(refused.stderr.contains("kvorum member replace n2"), "{refused:?}");
    }

    // After a migration or a restore, even the unchanged flags describe another cluster.
    let mut stranger = as_etcd(&cluster, 2, "new");
    stranger.arg("--initial-cluster-token=other");
    Ran::of(stranger).await.failed(1, &["kvorum member replace n2"]);
}

#[tokio::test]
async fn late_initial_member_outwaits_an_election() {
    let (mut cluster, id) = two_of_three().await;
    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    start_as_etcd(&mut cluster, 2, "existing");
    // Only the follower answers meanwhile.
    tokio::time::sleep(Duration::from_secs(1)).await;

    start_as_etcd(&mut cluster, leader, "new");
    assert_eq!(takes_part(&mut cluster.members[2]).await, id);
}

/// The follower cannot tell whether the joiner has acknowledged writes of the leader, and has lost them since.
#[tokio::test]
async fn follower_gives_no_id_of_a_voter_to_a_joiner() {
    let (mut cluster, id) = two_of_three().await;
    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    let mut joiner = as_etcd(&cluster, 2, "existing");
    joiner.env("KVORUM_JOIN_TIMEOUT", "1s");
    let refused = Ran::of(joiner).await;
    assert!(
        refused.stderr.contains("if this is its first start"),
        "{refused:?}"
    );

    start_as_etcd(&mut cluster, 2, "new");
    assert_eq!(takes_part(&mut cluster.members[2]).await, id);
}

#[tokio::test]
async fn late_initial_member_with_another_token_waits() {
    let mut cluster = three().await;
    let list = initial_cluster(&cluster);
    for member in &mut cluster.members[..2] {
        member.start_as(member.command(&[&list]));
    }
    cluster.members[0].permit_bootstrap().await;
    let id = listed_id(&cluster).await;

    let late = &mut cluster.members[2];
    late.kept_waiting(&[&list, "--cluster-token=other"], &["--cluster-token"])
        .await;
    late.start_as(late.command(&[&list, "--join"]));
    assert_eq!(takes_part(late).await, id);
}

#[tokio::test]
async fn member_that_is_added_again_joins_and_keeps_one_copy() {
    let (mut cluster, _) = two_of_three().await;
    start_as_etcd(&mut cluster, 2, "new");
    let others = format!("--endpoints={}", cluster.endpoints(0)[..2].join(","));
    let mut id = takes_part(&mut cluster.members[2]).await;
    // An interrupted attempt leaves this, which must not count as the first copy.
    std::fs::create_dir(cluster.members[2].data_dir.join("set-aside-1")).unwrap();
    for _ in 0..2 {
        cluster.converge().await;
        cluster.members[2].terminate();
        cluster.members[2].end(PATIENCE).await;
        run(&["member", "replace", "n2", "--force", &others]).await;
        cluster.converge().await;
        start_as_etcd(&mut cluster, 2, "existing");
        let former = std::mem::replace(&mut id, takes_part(&mut cluster.members[2]).await);
        assert_ne!(id, former);
    }
    let dir = &cluster.members[2].data_dir;
    assert!(dir.join("set-aside-1/identity").exists());
    assert!(!dir.join("set-aside-2").exists());
}
