//! With etcd's flags, a directory rolls back to the release, whichever version has created it.

use tempfile::TempDir;
use tokio::process::Command;

use super::released;
use crate::cluster::{Member, PATIENCE, turn};
use crate::member_folder::{Machine, TO_OLD_ROOT, as_etcd};
use crate::member_list::three;
use crate::program::{clean, eventually, try_run};
use crate::reference::tool;

#[tokio::test]
#[ignore = "needs a released program in KVORUM_TEST_RELEASED"]
async fn directory_of_the_release_rolls_back_with_either_root() {
    for is_root_at_top in [false, true] {
        let mut machine = Machine::new().await;
        machine.serves_as(released(&machine.command()), 0).await;
        if is_root_at_top {
            machine.shell(TO_OLD_ROOT).await;
        }
        machine.serves(1).await;
        machine.serves_as(released(&machine.command()), 2).await;
    }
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
