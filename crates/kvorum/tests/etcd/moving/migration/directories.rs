//! The fence, the checks before it, and the way back.

use std::fs;
use std::path::Path;

use super::{
    Etcd, Kvorum, client_as, files, is_fenced, member_command, planned, restore, start, started, stop, text,
};
use crate::cluster::{Cluster, PATIENCE};
use crate::program::{Ran, run, try_run};

async fn assert_etcd_refuses(cluster: &Cluster, flags: &[&str]) {
    let etcd = Ran::of(member_command(cluster, 0, Etcd, flags)).await;
    assert!(etcd.code.is_some_and(|code| code != 0), "{etcd:?}");
}

async fn has(cluster: &Cluster, key: &'static str) -> bool {
    client_as(&cluster.members[0], None)
        .await
        .get(key)
        .await
        .unwrap()
        .is_some()
}

async fn put(cluster: &Cluster, key: &'static str) {
    client_as(&cluster.members[0], None)
        .await
        .put(key, "1")
        .await
        .unwrap();
}

async fn unswap(data: &Path, flags: &[&str]) -> Ran {
    try_run(&[&["unswap", "--yes", "--data-dir", text(data)], flags].concat()).await
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn etcd_refuses_new_restored_and_older_directories() {
    let mut cluster = planned(1).await;
    let data = cluster.members[0].data_dir.clone();
    let file = cluster.dir.path().join("snapshot");
    let wal = format!("--wal-dir={}", text(&data.join("wal")));
    start(&mut cluster, 0, Kvorum, &[&wal]);
    put(&cluster, "key").await;
    run(&[
        "snapshot",
        "save",
        text(&file),
        "--endpoints",
        &cluster.members[0].client,
    ])
    .await;
    cluster.members[0].kill().await;
    assert_etcd_refuses(&cluster, &[&wal]).await;
    assert_etcd_refuses(&cluster, &[]).await;
    unswap(&data, &[&wal]).await.failed(1, &["has not taken it over"]);

    fs::remove_dir_all(&data).unwrap();
    restore(&cluster, 0, Kvorum, &file).await;
    assert_etcd_refuses(&cluster, &[]).await;
    for _ in 0..2 {
        start(&mut cluster, 0, Kvorum, &[]);
        assert!(has(&cluster, "key").await);
        cluster.members[0].kill().await;
        assert_etcd_refuses(&cluster, &[]).await;
        // The next start creates the fence again.
        fs::remove_dir_all(data.join("member/wal")).unwrap();
        fs::create_dir(data.join("member/wal")).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn unswap_keeps_both_copies_and_allows_another_swap() {
    for wal in [None, Some("m1/wal"), Some("elsewhere")] {
        let mut cluster = planned(1).await;
        let data = cluster.members[0].data_dir.clone();
        let wal = wal.map(|wal| format!("--wal-dir={}", text(&cluster.dir.path().join(wal))));
        let flags = Vec::from_iter(wal.as_deref());
        start(&mut cluster, 0, Etcd, &flags);
        put(&cluster, "of etcd").await;
        for _ in 0..2 {
            cluster.members[0].kill().await;
            start(&mut cluster, 0, Kvorum, &flags);
            assert!(has(&cluster, "of etcd").await && !has(&cluster, "of kvorum").await);
            put(&cluster, "of kvorum").await;
            unswap(&data, &flags).await.failed(1, &["in use"]);
            cluster.members[0].kill().await;
            let unconfirmed = try_run(&[&["unswap", "--data-dir", text(&data)], &flags[..]].concat()).await;
            assert_eq!(unconfirmed.code, Some(1));
            assert_etcd_refuses(&cluster, &flags).await;
            for expected in ["Moved kvorum's data", "Nothing to undo"] {
                let ran = unswap(&data, &flags).await;
                assert!(ran.code == Some(0) && ran.stdout.contains(expected), "{ran:?}");
            }
            start(&mut cluster, 0, Etcd, &flags);
            assert!(has(&cluster, "of etcd").await);
        }
        cluster.members[0].kill().await;
        start(
            &mut cluster,
            0,
            Kvorum,
            &[&format!("--data-dir={}", text(&data.join("set-aside-swap-1")))],
        );
        assert!(has(&cluster, "of kvorum").await);
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn unswap_checks_first_and_completes_an_interrupted_run() {
    let mut cluster = started(1).await;
    let data = cluster.members[0].data_dir.clone();
    put(&cluster, "key").await;
    stop(&mut cluster.members[0]).await;
    start(&mut cluster, 0, Kvorum, &[]);
    assert!(has(&cluster, "key").await);
    cluster.members[0].kill().await;
    let away = cluster.dir.path().join("away");
    for part in [
        "etcd-backup",
        "etcd-backup/member/snap/db",
        "etcd-backup/member/wal",
    ] {
        fs::rename(data.join(part), &away).unwrap();
        unswap(&data, &[]).await.failed(1, &["missing or unusable"]);
        assert!(data.join("member/kvorum/store/CURRENT").exists() && is_fenced(&cluster.members[0]));
        fs::rename(&away, data.join(part)).unwrap();
    }

    // The run fails when kvorum's data and etcd's database have moved, but not etcd's log.
    let obstacle = data.join("member/wal/0000000000000000-0000000000000000.wal");
    fs::create_dir(&obstacle).unwrap();
    assert_eq!(unswap(&data, &[]).await.code, Some(1));
    fs::remove_dir(obstacle).unwrap();
    Ran::of(member_command(&cluster, 0, Kvorum, &[]))
        .await
        .failed(1, &["has not finished"]);
    assert_etcd_refuses(&cluster, &[]).await;
    assert_eq!(unswap(&data, &[]).await.code, Some(0));
    start(&mut cluster, 0, Etcd, &[]);
    assert!(has(&cluster, "key").await);
}

#[tokio::test]
async fn unswap_and_choose_name_a_missing_directory() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    unswap(&missing, &[])
        .await
        .failed(1, &["does not exist", "--data-dir"]);
    unswap(dir.path(), &["--wal-dir", text(&missing)])
        .await
        .failed(1, &["does not exist", "--wal-dir"]);
    try_run(&["choose", "--data-dir", text(&missing)])
        .await
        .failed(1, &["does not exist"]);
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn unswap_on_some_members_founds_no_second_cluster() {
    let mut cluster = started(3).await;
    for member in &mut cluster.members {
        member.kill().await;
    }
    (0..3).for_each(|at| start(&mut cluster, at, Kvorum, &[]));
    put(&cluster, "of kvorum").await;
    cluster.wait_for_setup().await;
    for member in cluster.members.iter_mut().rev() {
        stop(member).await;
    }
    for at in [0, 1] {
        assert_eq!(unswap(&cluster.members[at].data_dir, &[]).await.code, Some(0));
        start(&mut cluster, at, Kvorum, &[]);
    }
    cluster.members[0].wait_for_log("waiting for all voters").await;
    start(&mut cluster, 2, Kvorum, &[]);
    for member in &mut cluster.members[..2] {
        assert_eq!(member.ended(PATIENCE).await.code(), Some(1));
        member.wait_for_log("has run here, but not on m3").await;
        assert!(!is_fenced(member));
    }

    cluster.members[2].kill().await;
    assert_eq!(unswap(&cluster.members[2].data_dir, &[]).await.code, Some(0));
    (0..3).for_each(|at| start(&mut cluster, at, Kvorum, &[]));
    assert!(!has(&cluster, "of kvorum").await);
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn missing_database_is_refused_until_etcd_has_built_it_again() {
    let mut cluster = started(1).await;
    put(&cluster, "key").await;
    stop(&mut cluster.members[0]).await;
    let data = cluster.members[0].data_dir.clone();
    fs::remove_file(data.join("member/snap/db")).unwrap();
    let original = files(&data);
    Ran::of(member_command(&cluster, 0, Kvorum, &[]))
        .await
        .failed(1, &["db is missing", "start etcd here once more"]);
    assert_eq!(files(&data), original);
    for program in [Etcd, Kvorum] {
        start(&mut cluster, 0, program, &[]);
        assert!(has(&cluster, "key").await);
        stop(&mut cluster.members[0]).await;
    }
}

/// Runs the command in a namespace in which the shell commands `mounts` have run in the directory `data`.
#[cfg(target_os = "linux")]
fn mounted(data: &Path, mounts: &str, command: &tokio::process::Command) -> tokio::process::Command {
    let mut outer = tokio::process::Command::new("unshare");
    crate::program::clean(&mut outer);
    outer.args([
        "--map-root-user",
        "--mount",
        "sh",
        "-ec",
        &format!("{mounts}; exec \"$@\""),
        "sh",
    ]);
    outer
        .arg(command.as_std().get_program())
        .args(command.as_std().get_args());
    outer.current_dir(data).kill_on_drop(true);
    outer
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn mount_points_work_and_unsuitable_ones_are_refused_before_the_fence() {
    let mut cluster = started(1).await;
    let data = cluster.members[0].data_dir.clone();
    if Ran::of(mounted(
        &data,
        "mount --bind . .",
        &tokio::process::Command::new("true"),
    ))
    .await
    .code
        != Some(0)
    {
        return kvorum_testkit::skip("needs a mount namespace");
    }
    put(&cluster, "key").await;
    stop(&mut cluster.members[0]).await;
    let original = files(&data.join("member"));
    let kvorum = member_command(&cluster, 0, Kvorum, &[]);
    for (mounts, refusal) in [
        (
            "mkdir -p member/kvorum/log; mount -t tmpfs -o size=64m none member/kvorum/log",
            "not enough space",
        ),
        (
            "mkdir member/kvorum/store; mount -t tmpfs -o size=1m none member/kvorum/store",
            "not enough space",
        ),
        ("mount -t tmpfs -o ro none member/kvorum/log", "cannot write to"),
    ] {
        Ran::of(mounted(&data, mounts, &kvorum))
            .await
            .failed(1, &[refusal]);
        assert_eq!(files(&data.join("member")), original);
    }
    for dirs in [
        "member/wal",
        "member/snap",
        "member",
        "member/kvorum/log member/kvorum/store",
    ] {
        let mounts = format!("for dir in {dirs}; do mkdir -p $dir; mount --bind $dir $dir; done");
        cluster.members[0].start_as(mounted(&data, &mounts, &kvorum));
        assert!(has(&cluster, "key").await);
        cluster.members[0].kill().await;
        let unswap = crate::program::command(["unswap", "--yes", "--data-dir", text(&data)]);
        let ran = Ran::of(mounted(&data, &mounts, &unswap)).await;
        assert_eq!(ran.code, Some(0), "{dirs}: {ran:?}");
        // kvorum's files stay on their mount.
        let mut of_etcd = files(&data.join("member"));
        of_etcd.retain(|file, _| !file.starts_with("kvorum"));
        assert_eq!(of_etcd, original, "{dirs}");
    }
    assert!(data.join("set-aside-swap-4/store/CURRENT").exists());
}
