//! Two histories of one cluster: members on old copies of their directories, and forced clusters beside the members they left.

use std::collections::BTreeSet;

use kvorum_client::proto::v1::RegisterSessionRequest;
use kvorum_client::proto::v1::kvorum_client::KvorumClient;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::discovery::roster;
use crate::place::{Words, command, settings};
use crate::program::{eventually, run, try_run};
use crate::recovery::{planned, start};

/// Stops the member, and copies its directory.
pub async fn keep_copy(member: &mut Member) {
    member.terminate();
    member.end(PATIENCE).await;
    let mut copy = std::process::Command::new("cp");
    copy.arg("-R")
        .arg(&member.data_dir)
        .arg(member.data_dir.with_extension("copy"));
    assert!(copy.status().unwrap().success());
}

pub async fn put_back(member: &mut Member) {
    member.kill().await;
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    std::fs::rename(member.data_dir.with_extension("copy"), &member.data_dir).unwrap();
}

async fn has(member: &Member, key: &'static str) -> bool {
    member.client().get(key).await.unwrap().is_some()
}

async fn term_of_a_write(member: &Member) -> u64 {
    let response = member.client().put("term", "1").await.unwrap();
    response.header.unwrap().raft_term
}

async fn yields(member: &mut Member) {
    assert_eq!(member.ended(PATIENCE).await.code(), Some(1));
    member
        .wait_for_log("lacks a majority of the later configuration")
        .await;
}

async fn reports_split_brain(member: &Member) {
    eventually("the doctor reports a split brain", PATIENCE, async || {
        let ran = try_run(&["doctor", "--output=json", "--endpoints", &member.client]).await;
        (ran.code != Some(0) && ran.stdout.contains("forced from a copy")).then_some(())
    })
    .await;
}

async fn new_sessions(member: &Member) -> BTreeSet<u64> {
    member.client().get("ready").await.unwrap();
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", member.client)).unwrap();
    let mut client = KvorumClient::new(endpoint.connect().await.unwrap());
    let mut ids = BTreeSet::new();
    for _ in 0..20 {
        let register = async || {
            client
                .register_session(RegisterSessionRequest::default())
                .await
                .ok()
        };
        ids.insert(
            eventually("a session opens", PATIENCE, register)
                .await
                .into_inner()
                .session_id,
        );
    }
    ids
}

/// A cluster that has grown from one member to three. The first member is stopped, and has its disk from before.
async fn grown_with_old_first_member() -> Cluster {
    let mut cluster = roster(3, &["--cluster-size", "1"]).await;
    cluster.members.iter_mut().for_each(Member::start);
    let first = &mut cluster.members[0];
    run(&["cluster", "found", "--endpoints", &first.client]).await;
    keep_copy(first).await;
    first.start();
    run(&["cluster", "resize", "3", "--endpoints", &first.client]).await;
    cluster.members[1].client().put("grown", "1").await.unwrap();
    cluster.members[2].client().put("grown", "2").await.unwrap();
    put_back(&mut cluster.members[0]).await;
    cluster
}

#[tokio::test]
async fn cluster_is_not_reported_as_founded_before_its_first_commit() {
    let mut cluster = planned(2).await;
    start(&mut cluster, 0, &[]);
    cluster.members[0].wait_for_status().await;
    let first = cluster.members[0].client.clone();
    let early = try_run(&["cluster", "found", "--wait", "1s", "--endpoints", &first]).await;
    assert!(early.error().contains("waiting for a leader"), "{early:?}");

    start(&mut cluster, 1, &[]);
    run(&["cluster", "found", "--endpoints", &first]).await;
}

#[tokio::test]
async fn old_disk_of_a_sole_voter_stops_at_the_first_contact_and_keeps_its_writes() {
    let mut cluster = grown_with_old_first_member().await;
    let [old, second, third] = &mut cluster.members[..] else {
        unreachable!()
    };
    second.kill().await;
    third.kill().await;
    old.start();
    old.client().put("early", "1").await.unwrap();
    second.start();
    yields(old).await;
    third.start();
    assert!(has(second, "grown").await && !has(second, "early").await);
    for command in ["status", "doctor"] {
        let ran = try_run(&[command, "--endpoints", &second.client]).await;
        assert!(
            ran.code != Some(0) && ran.stdout.contains("stop n0, move its data directory aside"),
            "{ran:?}"
        );
        assert!(!ran.stdout.contains("member replace"), "{ran:?}");
    }

    // A supervisor must not bring it back while the others are away.
    second.kill().await;
    third.kill().await;
    old.refused(&[])
        .await
        .failed(1, &["another history", "kvorum restore"]);

    let mut rescued = Member::new("rescued", cluster.dir.path(), &[]);
    let target = rescued.data_dir.to_str().unwrap();
    run(&[
        "restore",
        old.data_dir.to_str().unwrap(),
        "--data-dir",
        target,
        "--name",
        "rescued",
    ])
    .await;
    rescued.start();
    assert!(has(&rescued, "early").await);
}

#[tokio::test]
async fn old_disk_of_a_sole_voter_takes_no_write_beside_its_running_cluster() {
    let mut cluster = grown_with_old_first_member().await;
    let [old, second, _] = &mut cluster.members[..] else {
        unreachable!()
    };
    old.start();
    let put = try_run(&["put", "early", "1", "--timeout", "3s", "--endpoints", &old.client]).await;
    assert_ne!(put.code, Some(0), "{put:?}");
    yields(old).await;

    // What the messages advise ends the conflict.
    std::fs::rename(&old.data_dir, old.data_dir.with_extension("aside")).unwrap();
    old.start();
    assert!(has(old, "grown").await);
    eventually("the status is good", PATIENCE, async || {
        (try_run(&["status", "--endpoints", &second.client]).await.code == Some(0)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn member_with_writes_that_a_majority_has_lost_stops() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    cluster.wait_for_setup().await;
    let [first, second, third] = &mut cluster.members[..] else {
        unreachable!()
    };
    third.kill().await;
    keep_copy(first).await;
    keep_copy(second).await;
    first.start();
    second.start();
    third.start();
    third.client().put("lost", "1").await.unwrap();
    third.terminate();
    third.end(PATIENCE).await;
    put_back(first).await;
    put_back(second).await;
    first.start();
    second.start();
    first.client().put("other", "1").await.unwrap();
    third.start();
    yields(third).await;
    assert!(has(second, "other").await);
}

#[tokio::test]
async fn old_disk_gives_out_no_session_again() {
    let mut cluster = Cluster::start(1, &[]).await;
    cluster.wait_for_setup().await;
    let member = &mut cluster.members[0];
    keep_copy(member).await;
    member.start();
    let lost = new_sessions(member).await;
    put_back(member).await;
    member.start();
    assert!(new_sessions(member).await.is_disjoint(&lost));
}

#[tokio::test]
async fn forced_cluster_repeats_no_session_or_term_and_outlasts_the_old_majority() {
    let mut cluster = planned(3).await;
    (0..3).for_each(|at| start(&mut cluster, at, &[]));
    cluster.wait_for_setup().await;
    keep_copy(&mut cluster.members[0]).await;
    let lost = new_sessions(&cluster.members[1]).await;
    let term = cluster.members[1].wait_for_status().await.term;
    cluster.members[1].kill().await;
    cluster.members[2].kill().await;

    start(&mut cluster, 0, &[("force-new-cluster", "true")]);
    assert!(new_sessions(&cluster.members[0]).await.is_disjoint(&lost));
    assert!(cluster.members[0].wait_for_status().await.term > term + 100);

    (1..3).for_each(|at| start(&mut cluster, at, &[]));
    yields(&mut cluster.members[1]).await;
    yields(&mut cluster.members[2]).await;
    let forced_term = term_of_a_write(&cluster.members[0]).await;

    // The disk of a second recovery has no trace of the first one.
    put_back(&mut cluster.members[0]).await;
    start(&mut cluster, 0, &[("force-new-cluster", "true")]);
    cluster.members[0].wait_for_status().await;
    assert!(term_of_a_write(&cluster.members[0]).await > forced_term);
}

#[tokio::test]
async fn forced_single_member_on_an_old_disk_repeats_no_term() {
    let mut cluster = planned(1).await;
    start(&mut cluster, 0, &[]);
    cluster.members[0].client().put("kept", "1").await.unwrap();
    keep_copy(&mut cluster.members[0]).await;
    start(&mut cluster, 0, &[]);
    let lost_term = term_of_a_write(&cluster.members[0]).await;

    put_back(&mut cluster.members[0]).await;
    start(&mut cluster, 0, &[("force-new-cluster", "true")]);
    assert!(term_of_a_write(&cluster.members[0]).await > lost_term);
    assert!(has(&cluster.members[0], "kept").await);
}

#[tokio::test]
async fn forced_copy_of_a_running_member_stops_nobody_even_after_restarts() {
    let mut cluster = planned(3).await;
    (0..3).for_each(|at| start(&mut cluster, at, &[]));
    cluster.wait_for_setup().await;
    keep_copy(&mut cluster.members[0]).await;
    cluster.members[1].kill().await;
    cluster.members[2].kill().await;

    // The copy has other ports, and the old list of members. It can be forced only while it reaches none of them.
    let mut copy = Member::new("m1.copy", cluster.dir.path(), &[]);
    copy.name = "m1".to_owned();
    let listed = [&copy, &cluster.members[1], &cluster.members[2]]
        .map(|member| (member.name.clone(), member.peer.clone()));
    let flags = settings(&copy, &listed, &[("force-new-cluster", "true")]);
    copy.start_as(command(cluster.dir.path(), Words::Variables, &flags));
    copy.wait_for_log("forced a new cluster").await;
    copy.client().put("staging", "1").await.unwrap();
    copy.terminate();
    copy.end(PATIENCE).await;

    (0..3).for_each(|at| start(&mut cluster, at, &[]));
    cluster.members[0].client().put("production", "1").await.unwrap();
    copy.start_as(command(cluster.dir.path(), Words::Variables, &flags));
    reports_split_brain(&cluster.members[1]).await;
    reports_split_brain(&copy).await;

    // Without the original, only the stored verdict tells the copy from a recovery.
    for member in &mut cluster.members {
        member.terminate();
        member.end(PATIENCE).await;
    }
    (1..3).for_each(|at| start(&mut cluster, at, &[]));
    for member in &cluster.members[1..] {
        reports_split_brain(member).await;
        member.client().put("production", "2").await.unwrap();
        assert!(!has(member, "staging").await);
    }
    assert!(!has(&copy, "production").await);
}

#[tokio::test]
async fn first_member_that_founds_again_on_an_empty_disk_is_reported_on_both_sides() {
    let mut cluster = Cluster::start(1, &["--open-join"]).await;
    let first = &mut cluster.members[0];
    let mut second = Member::new("n2", cluster.dir.path(), &["--join-through", &first.client]);
    second.start();
    first.client().put("key", "1").await.unwrap();
    eventually("the second member serves", PATIENCE, async || {
        second.client().get("key").await.ok()?
    })
    .await;
    first.kill().await;
    std::fs::remove_dir_all(&first.data_dir).unwrap();
    first.start();
    for member in [first, &mut second] {
        member.wait_for_log("bootstrapped twice").await;
        for command in ["status", "doctor"] {
            let ran = try_run(&[command, "--endpoints", &member.client]).await;
            assert!(
                ran.code != Some(0) && ran.stdout.contains("bootstrapped twice"),
                "{ran:?}"
            );
        }
    }
}
