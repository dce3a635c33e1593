//! Another program deletes or replaces the files of a running member.

use std::path::Path;

use futures_util::future::join_all;
use tempfile::TempDir;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::program::{Ran, command, eventually, run, try_run};

const REPORT: &str = "while this member ran";

pub async fn shell(dir: &Path, script: &str) {
    let mut shell = tokio::process::Command::new("sh");
    let status = shell.current_dir(dir).args(["-ec", script]).status().await;
    assert!(status.unwrap().success(), "{script}");
}

async fn ask(member: &Member, words: &str) -> Ran {
    let args: Vec<&str> = words.split(' ').chain(["--endpoints", &member.client]).collect();
    try_run(&args).await
}

async fn check_snapshot(member: &Member, more: &[&str], keys: usize) {
    let file = member.log.with_extension("snapshot");
    let file = file.to_str().unwrap();
    run(&[
        &[
            "snapshot",
            "save",
            file,
            "--allow-stale",
            "--endpoints",
            &member.client,
        ],
        more,
    ]
    .concat())
    .await;
    let summary = run(&["snapshot", "status", file]).await;
    assert!(summary.contains(&format!(", {keys} key")), "{summary}");
}

#[tokio::test]
async fn idle_member_reports_each_kind_of_loss_and_still_saves_a_snapshot() {
    let _turn = turn().await;
    let check = async |(script, cause): (&str, &str)| {
        let dir = TempDir::new().unwrap();
        let mut member = Member::new("n1", dir.path(), &[]);
        member.data_dir = dir.path().join("data");
        if script.contains("apart") {
            let flag = |part| format!("--{part}-dir={}/apart-{part}", dir.path().display());
            member.settings.extend(["log", "store"].map(flag));
        }
        member.start();
        member.wait_for_status().await;
        let client = member.client();
        client.put("in a value file", vec![7; 5000]).await.unwrap();
        client.put("in a table", "v").await.unwrap();
        run(&["defrag", "--endpoints", &member.client]).await;
        client.put("in memory", "v").await.unwrap();

        shell(dir.path(), script).await;
        let log = member.wait_for_log(REPORT).await;
        assert!(log.contains(cause), "{script}: {log}");
        let status = ask(&member, "status").await;
        assert!(
            status.code != Some(0) && status.stdout.contains(cause),
            "{script}: {}",
            status.stdout
        );
        assert_ne!(ask(&member, "put late v --timeout 300ms").await.code, Some(0));
        check_snapshot(&member, &[], 3).await;
        member.terminate();
        assert!(member.end(PATIENCE).await.success());
    };
    let losses = [
        ("rm -r data; mkdir data", "/data"),
        ("rm data/identity", "/identity was deleted"),
        ("rm data/store/g-1/values/*", "/values/"),
        (
            "for f in apart-log/*.log; do echo other >new; mv new $f; done",
            ".log was replaced",
        ),
        ("rm -r apart-store", "/apart-store"),
    ];
    join_all(losses.map(check)).await;
}

#[tokio::test]
async fn failed_flush_does_not_end_the_only_copy_and_only_an_administrator_gets_it() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]).await;
    let member = &cluster.members[0];
    for words in [
        "put k v",
        "user add app:a",
        "user add root:r",
        "user grant-role root root",
        "auth enable",
    ] {
        assert_eq!(ask(member, words).await.code, Some(0), "{words}");
    }
    shell(&member.data_dir, "rm -r *").await;
    assert_ne!(
        ask(member, "defrag --user root:r --timeout 2s").await.code,
        Some(0)
    );
    member.wait_for_log(REPORT).await;

    check_snapshot(member, &["--user=root:r"], 1).await;
    ask(member, "snapshot save - --user app:a")
        .await
        .failed(1, &["permission denied"]);
    ask(member, "snapshot save - --user root:a")
        .await
        .failed(1, &["authentication failed"]);
    assert_eq!(ask(member, "snapshot save -").await.code, Some(1));
}

#[tokio::test]
async fn empty_disk_that_is_mounted_late_is_no_loss() {
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    shell(dir.path(), "mkdir own empty; ln -s own data; ln -s empty next").await;
    let mut member = Member::new("n1", dir.path(), &[]);
    member.data_dir = dir.path().join("data");
    member.start();
    member.wait_for_status().await;
    std::fs::rename(dir.path().join("next"), &member.data_dir).unwrap();
    assert!(!member.ended(PATIENCE).await.success());
    member.wait_for_log("was replaced by another directory").await;
}

#[tokio::test]
async fn member_without_its_log_neither_leads_nor_counts_for_a_quorum() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    cluster.wait_for_setup().await;
    let first = cluster.leader().await;
    cluster.members.swap(0, first);
    shell(&cluster.members[0].data_dir, "mv log gone").await;
    cluster.members[0].wait_for_log(REPORT).await;
    eventually("the others serve, and name the cause", PATIENCE, async || {
        cluster.members[1].client().put("k", "v").await.ok()?;
        let doctor = ask(&cluster.members[1], "doctor").await;
        doctor.stdout.contains(REPORT).then_some(())
    })
    .await;

    let status = cluster.members[1].wait_for_status().await;
    if status.leader_id == status.member_id {
        cluster.members.swap(1, 2);
    }
    shell(&cluster.members[1].data_dir, "mv log gone").await;
    cluster.members[1].wait_for_log(REPORT).await;
    assert_ne!(
        ask(&cluster.members[2], "put k w --timeout 1s").await.code,
        Some(0)
    );
}

#[tokio::test]
async fn member_starts_after_kubeadms_rollback_or_names_the_way_out() {
    const ROLLBACK: &str = "rm -r data/member; cp -R copy/. data";
    let _turn = turn().await;
    let dir = TempDir::new().unwrap();
    let mut member = Member::new("default", dir.path(), &[]);
    let flags = [
        "etcd".to_owned(),
        format!("--data-dir={}/data", dir.path().display()),
        format!("--listen-client-urls=http://{}", member.client),
        format!("--advertise-client-urls=http://{}", member.client),
        format!("--listen-peer-urls=http://{}", member.peer),
        format!("--initial-advertise-peer-urls=http://{}", member.peer),
        format!("--initial-cluster=default=http://{}", member.peer),
    ];
    let start = async |member: &mut Member| {
        member.start_as(command(&flags));
        member.wait_for_status().await.keys
    };
    start(&mut member).await;
    member.client().put("before", "v").await.unwrap();

    // With the data below `member`, nothing that is newer than the copy remains.
    shell(dir.path(), "cp -R data copy").await;
    member.kill().await;
    start(&mut member).await;
    member.client().put("between", "v").await.unwrap();
    shell(dir.path(), ROLLBACK).await;
    member.kill().await;
    assert_eq!(start(&mut member).await, 1);

    member.kill().await;
    shell(dir.path(), crate::member_folder::TO_OLD_ROOT).await;
    start(&mut member).await;
    member.client().put("before", "v").await.unwrap();
    shell(dir.path(), "rm -r copy; cp -R data copy").await;
    member.client().put("between", "v").await.unwrap();

    // The running member adds nothing to the copy, so that stays usable.
    shell(dir.path(), ROLLBACK).await;
    assert_ne!(ask(&member, "put after v --timeout 1s").await.code, Some(0));
    member.wait_for_log(REPORT).await;
    check_snapshot(&member, &[], 2).await;
    member.kill().await;
    assert_eq!(start(&mut member).await, 1);

    // A restart after the copy adds a segment, which follows entries that the rollback takes away.
    member.client().put("before", "w").await.unwrap();
    shell(dir.path(), "rm -r copy; cp -R data copy").await;
    for key in ["a", "b", "c"] {
        member.client().put(key, "v").await.unwrap();
    }
    member.kill().await;
    start(&mut member).await;
    member.kill().await;
    shell(dir.path(), ROLLBACK).await;
    let refused = Ran::of(command(&flags)).await;
    assert!(
        refused.stderr.contains("copy kubeadm's backup"),
        "{}",
        refused.stderr
    );
    shell(dir.path(), "mv data mixed; mv copy data").await;
    assert_eq!(start(&mut member).await, 1);
}
