//! A root at the top rolls back to the release, which refuses a root below `member/`.

use tempfile::TempDir;
use tokio::process::Command;

use super::{Release, release, released};
use crate::cluster::{Member, PATIENCE, turn};
use crate::member_folder::{Machine, as_etcd};
use crate::member_list::three;
use crate::program::{Ran, clean, eventually, try_run};
use crate::reference::tool;

#[tokio::test]
#[ignore = "needs a released program in KVORUM_TEST_RELEASED"]
async fn directory_of_the_release_keeps_its_root_and_rolls_back() {
    let mut machine = Machine::new().await;
    machine.serves_as(released(&machine.command()), 0).await;
    // Earlier releases create no such folder, and their directories open without it.
    if release().await >= Release::V0_4 {
        machine.shell("rm -r data/member").await;
        machine.follow("to keep the data").await;
    }
    machine.serves(1).await;
    machine.serves_as(released(&machine.command()), 2).await;
}

#[tokio::test]
#[ignore = "needs a released program in KVORUM_TEST_RELEASED"]
async fn release_refuses_a_root_below_member() {
    let mut machine = Machine::new().await;
    machine.serves(0).await;
    let refused = Ran::of(released(&machine.command())).await;
    assert!(
        refused.code == Some(1) && !refused.stderr.contains("unswap"),
        "{refused:?}"
    );
    machine.serves(1).await;
}

#[tokio::test]
#[ignore = "needs a released program in KVORUM_TEST_RELEASED"]
async fn member_that_joins_during_the_upgrade_rolls_back() {
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    let [mut first, mut joiner] = ["a", "b"].map(|name| Member::new(name, dir.path(), &[]));
    first.start_as(released(&as_etcd(&first, &[&first])));
    first.wait_for_status().await;
    first.client().put("key", "v").await.unwrap();
    first.kill().await;
    first.start_as(as_etcd(&first, &[&first]));
    first.wait_for_status().await;

    let add = [
        "member",
        "add",
        "b",
        "--peer",
        &joiner.peer,
        "--endpoints",
        &first.client,
    ];
    eventually("the member is added", PATIENCE, async || {
        (try_run(&add).await.code == Some(0)).then_some(())
    })
    .await;
    let mut join = as_etcd(&joiner, &[&first, &joiner]);
    join.arg("--initial-cluster-state=existing");
    let rolled_back = released(&join);
    for command in [join, rolled_back] {
        joiner.start_as(command);
        joiner.wait_for_status().await;
        // A learner refuses linearizable reads until it is promoted.
        let read = async || joiner.client().get("key").await.ok();
        assert!(eventually("the member serves", PATIENCE, read).await.is_some());
        joiner.kill().await;
    }
}

#[tokio::test]
#[ignore = "needs a released program in KVORUM_TEST_RELEASED, and tools/etcd-ref/build"]
async fn member_that_migrates_late_into_a_cluster_of_the_release_rolls_back() {
    // Every level below 10 leads to the same root, so one release is enough.
    if release().await < Release::V0_6 {
        return;
    }
    let mut cluster = three().await;
    let entries: Vec<&Member> = cluster.members.iter().collect();
    let commands = [0, 1, 2].map(|at| as_etcd(entries[at], &entries));
    for (member, command) in cluster.members.iter_mut().zip(&commands) {
        member.start_as(real_etcd(member, command));
    }
    for member in &cluster.members {
        eventually("etcd serves", PATIENCE, async || {
            member.client().put("key", "v").await.ok()
        })
        .await;
    }
    for member in &mut cluster.members {
        member.kill().await;
    }

    let [first, second, late] = commands;
    cluster.members[0].start_as(released(&first));
    cluster.members[1].start_as(released(&second));
    for member in &mut cluster.members[..2] {
        member.wait_for_status().await;
    }

    let rolled_back = released(&late);
    let member = &mut cluster.members[2];
    for command in [late, rolled_back] {
        member.start_as(command);
        member.wait_for_status().await;
        assert!(member.client().get("key").await.unwrap().is_some());
        member.kill().await;
    }
}

/// The reference etcd with the flags of this `kvorum etcd`.
fn real_etcd(member: &Member, kvorum: &Command) -> Command {
    let mut etcd = Command::new(tool("etcd-ref"));
    clean(&mut etcd);
    for (flag, address) in [("client", &member.client), ("peer", &member.peer)] {
        etcd.arg(format!("--{flag}-port={}", address.rsplit_once(':').unwrap().1));
    }
    etcd.args(kvorum.as_std().get_args().skip(1)).kill_on_drop(true);
    etcd
}
