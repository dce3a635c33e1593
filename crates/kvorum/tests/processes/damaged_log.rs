//! Damage in the log costs only what is damaged.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;

use crate::cluster::{Cluster, Member};
use crate::program::{run, try_run};

/// A killed cluster of one with four keys. Its store has the first two, at revision 3.
async fn killed_cluster() -> Cluster {
    let mut cluster = Cluster::start(1, &[]).await;
    let member = &mut cluster.members[0];
    for number in 1..=4 {
        let value = format!("value-number-{number}");
        member.client().put(format!("key-{number}"), value).await.unwrap();
        if number == 2 {
            run(&["defrag", "--endpoints", &member.client]).await;
        }
    }
    member.kill().await;
    cluster
}

/// Damages the log entry that contains `value`.
pub fn rot(member: &Member, value: &str) {
    for entry in fs::read_dir(member.data_dir.join("log")).unwrap() {
        let file = File::options()
            .read(true)
            .write(true)
            .open(entry.unwrap().path())
            .unwrap();
        let mut start = Vec::new();
        (&file).take(1 << 20).read_to_end(&mut start).unwrap();
        if let Some(offset) = start
            .windows(value.len())
            .position(|part| part == value.as_bytes())
        {
            return file.write_all_at(b"XX", offset as u64).unwrap();
        }
    }
    panic!("the log lacks {value}");
}

async fn keys_after_start(member: &mut Member) -> usize {
    member.start();
    member.wait_for_status().await;
    let first = member.client().get("key-1").await.unwrap().unwrap();
    assert_eq!(first.value, "value-number-1");
    member.local_records("key-").await.len()
}

#[tokio::test]
async fn damage_to_an_entry_that_the_store_has_loses_nothing() {
    let mut cluster = killed_cluster().await;
    let snapshot = cluster.dir.path().join("snapshot").display().to_string();
    let member = &mut cluster.members[0];
    rot(member, "value-number-1");

    run(&[
        "snapshot",
        "save",
        &snapshot,
        "--data-dir",
        member.data_dir.to_str().unwrap(),
    ])
    .await;
    let status = run(&["snapshot", "status", &snapshot]).await;
    assert!(status.contains("revision 5, 4 keys"), "{status}");

    assert_eq!(keys_after_start(member).await, 4);
    member.wait_for_log("dropped a damaged part of the log").await;
}

#[tokio::test]
async fn the_store_is_restored_alone_if_a_needed_entry_is_damaged() {
    let mut cluster = killed_cluster().await;
    let old = cluster.dir.path().join("old").display().to_string();
    let snapshot = cluster.dir.path().join("snapshot").display().to_string();
    let member = &mut cluster.members[0];
    let dir = member.data_dir.display().to_string();
    rot(member, "value-number-3");

    let why = member
        .kept_waiting(&[], &["corrupt", "up to revision 3", "--store-only"])
        .await;
    assert!(!why.contains("replace"), "{why}");

    fs::rename(&dir, &old).unwrap();
    let restore = ["restore", &old, "--name", "n1", "--data-dir", &dir];
    try_run(&restore)
        .await
        .failed(1, &["corrupt", &format!("{old}/log"), "--store-only"]);

    fs::remove_dir_all(format!("{old}/log")).unwrap();
    let save = ["snapshot", "save", &snapshot, "--data-dir", &old];
    for command in [&restore[..], &save[..]] {
        let ran = try_run(&[command, &["--store-only"]].concat()).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        let warning = "warning: recovered revision 3 from the store alone; later writes may be missing, even acknowledged ones";
        assert!(ran.stderr.lines().any(|line| line == warning), "{ran:?}");
    }
    assert_eq!(keys_after_start(member).await, 2);

    let of_snapshot = try_run(&[
        "restore",
        &snapshot,
        "--store-only",
        "--data-dir",
        &format!("{dir}-2"),
    ])
    .await;
    assert!(
        of_snapshot
            .error()
            .contains("--store-only needs the data directory")
    );
}
