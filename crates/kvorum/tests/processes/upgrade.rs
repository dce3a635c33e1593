//! Members of a released version, upgraded one at a time while clients write.
//!
//! `KVORUM_TEST_RELEASED` names the program of the version to upgrade from: one that knows feature level 1 only.

use std::path::PathBuf;
use std::process::Stdio;

use kvorum_client::proto::v1::Suffrage;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::program::{clean, eventually, run};

/// The same command with the released program.
fn released(command: &Command) -> Command {
    let program = std::env::var_os("KVORUM_TEST_RELEASED").expect("KVORUM_TEST_RELEASED names a program");
    let mut released = Command::new(PathBuf::from(program));
    released.args(command.as_std().get_args()).kill_on_drop(true);
    released.stdin(Stdio::null());
    clean(&mut released);
    released
}

/// Runs a member that must not go on.
async fn stops(member: &mut Member, command: Command) {
    member.start_as(command);
    assert!(!member.ended(PATIENCE).await.success());
    let log = std::fs::read_to_string(&member.log).unwrap();
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("newer format: cluster setting 3"), "{last}");
}

#[tokio::test]
#[ignore = "needs the program of a released version"]
async fn a_released_cluster_is_upgraded_one_member_at_a_time() {
    let mut cluster = Cluster::start(3, &[]).await;
    // Founded by the released version.
    for member in &mut cluster.members {
        member.kill().await;
        std::fs::remove_dir_all(&member.data_dir).unwrap();
    }
    for member in &mut cluster.members {
        let command = released(&member.command(&[]));
        member.start_as(command);
    }
    let mut written = 0;
    for upgraded in 0..=3 {
        cluster.leader().await;
        let writer = client(&cluster.endpoints(upgraded));
        // Digests are compared at multiples of 1024 entries.
        for _ in 0..1200 {
            writer
                .put(format!("k{}", written % 50), written.to_string())
                .await
                .unwrap();
            written += 1;
        }
        let statuses = cluster.check_agreement().await;
        assert!(
            statuses.iter().all(|status| status.errors.is_empty()),
            "{statuses:?}"
        );
        if upgraded < 3 {
            let member = &mut cluster.members[upgraded];
            member.terminate();
            assert!(member.ended(PATIENCE).await.success());
            member.start();
            member.wait_for_status().await;
        }
    }

    // There is no way back: the released version stops at the entry that raised the feature level, and says why.
    let member = &mut cluster.members[0];
    member.terminate();
    assert!(member.ended(PATIENCE).await.success());
    let command = released(&member.command(&[]));
    stops(member, command).await;
    member.start();
    member.wait_for_status().await;

    // A member that joins with it is refused by its peers, and goes on once it is upgraded.
    cluster.members[2].kill().await;
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    let endpoints = cluster.endpoints(0)[..2].join(",");
    run(&["member", "replace", "n3", "--endpoints", &endpoints]).await;
    let member = &mut cluster.members[2];
    let command = member.command(&["--join"]);
    let old = released(&command);
    member.start_as(old);
    member.wait_for_log("(n3) runs levels up to 1: upgrade it").await;
    member.kill().await;
    member.start_as(command);
    member.wait_for_status().await;
    eventually("the successor votes", PATIENCE, async || {
        let status = cluster.members[2].status().await?;
        (status.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
    cluster.check_agreement().await;
}
