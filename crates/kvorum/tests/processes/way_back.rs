//! Follows the advice for a missing log, with each way of starting a member.

use tokio::process::Command;

use crate::cluster::{Cluster, PATIENCE};
use crate::discovery::roster;
use crate::member_list::{as_etcd, initial_cluster, start_as_etcd, takes_part, three};
use crate::program::{Ran, eventually, run, try_run};

/// Deletes the log of `n2`, whose usual command is `usual`. Then does what its error says, and nothing else.
async fn follow_advice(cluster: &mut Cluster, usual: impl Fn(&Cluster) -> Command) {
    cluster.members[0].client().put("k", "v").await.unwrap();
    for member in &mut cluster.members {
        takes_part(member).await;
    }
    let former = takes_part(&mut cluster.members[2]).await;
    cluster.members[2].kill().await;
    let dir = cluster.members[2].data_dir.clone();
    let logs = ["log", "member/kvorum/log"].map(|log| dir.join(log));
    std::fs::remove_dir_all(logs.iter().find(|log| log.exists()).unwrap()).unwrap();
    let error = Ran::of(usual(cluster)).await.stderr;
    let (_, advice) = error.rsplit_once("its log is gone").expect(&error);

    let others = format!("--endpoints={}", cluster.endpoints(0)[..2].join(","));
    if advice.contains("`kvorum member replace n2`") {
        eventually("the leader misses n2", PATIENCE, async || {
            let ran = try_run(&["member", "replace", "n2", &others]).await;
            (ran.code == Some(0)).then_some(())
        })
        .await;
        cluster.converge().await;
    }
    if advice.contains("empty directory") {
        std::fs::rename(&dir, dir.with_extension(former.to_string())).unwrap();
    }
    let mut command = usual(cluster);
    if advice.contains("--join,") {
        command.args(["--join", &initial_cluster(cluster)]);
    }
    if advice.contains("--initial-cluster-state=existing") {
        command.arg("--initial-cluster-state=existing");
    }
    if advice.contains("new join token") {
        let token = run(&["member", "token", "create", &others]).await;
        std::fs::write(cluster.dir.path().join("token"), token).unwrap();
    }
    cluster.members[2].start_as(command);
    assert_ne!(takes_part(&mut cluster.members[2]).await, former, "{advice}");
}

#[tokio::test]
async fn member_of_a_manual_cluster_returns() {
    let mut cluster = three().await;
    let list = initial_cluster(&cluster);
    for member in &mut cluster.members {
        member.start_as(member.command(&[&list, "--open-join"]));
    }
    let through = format!("--join-through={}", cluster.members[0].client);
    let token = format!("--join-token-file={}", cluster.dir.path().join("token").display());
    let ways: [&[&str]; 6] = [
        &[&list],
        &[&list, "--join"],
        &[&through],
        &[&through, &token],
        &["--listen-before-founding=30s"],
        &[],
    ];
    for flags in ways {
        follow_advice(&mut cluster, |cluster| cluster.members[2].command(flags)).await;
    }
}

#[tokio::test]
async fn member_with_discover_returns() {
    let mut cluster = roster(3, &[]).await;
    for member in &mut cluster.members {
        member.start();
    }
    run(&["cluster", "found", "--endpoints", &cluster.members[0].client]).await;
    follow_advice(&mut cluster, |cluster| cluster.members[2].command(&[])).await;
}

#[tokio::test]
async fn member_with_etcds_flags_returns() {
    let mut cluster = three().await;
    for at in 0..3 {
        start_as_etcd(&mut cluster, at, "new");
    }
    follow_advice(&mut cluster, |cluster| as_etcd(cluster, 2, "new")).await;
}
