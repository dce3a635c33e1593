//! Disks that come late, come back, or were emptied by hand. A rename stands in for a mount: both make a path lead to another directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::{lose_volume, roster, text};
use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{run, try_run};

fn unmount(dir: &Path) {
    fs::rename(dir, dir.with_extension("disk")).unwrap();
}

fn mount(dir: &Path) {
    fs::rename(dir, dir.with_extension("hidden")).unwrap();
    fs::rename(dir.with_extension("disk"), dir).unwrap();
}

/// The files below `dir`, each with the time of its last change.
fn files(dir: &Path) -> BTreeMap<PathBuf, std::time::SystemTime> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), path.metadata().unwrap().modified().unwrap());
        }
    }
    found
}

async fn operate(cluster: &Cluster, words: &[&str]) {
    run(&[words, &["--endpoints", &cluster.members[0].client]].concat()).await;
}

async fn found(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(Member::start);
    operate(cluster, &["cluster", "found"]).await;
}

async fn kill_all(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.kill().await;
    }
}

async fn shrink_to_one(cluster: &mut Cluster) {
    operate(cluster, &["cluster", "resize", "1"]).await;
    cluster.members[1].ended(PATIENCE).await;
    cluster.members[1].start();
    cluster.members[1]
        .wait_for_log("the size of the cluster is 1")
        .await;
}

#[tokio::test]
async fn waiting_members_return_when_their_disks_are_mounted() {
    let mut cluster = roster(3, &[]).await;
    found(&mut cluster).await;
    operate(&cluster, &["put", "k", "v"]).await;
    kill_all(&mut cluster).await;
    cluster.members[1..]
        .iter()
        .for_each(|member| unmount(&member.data_dir));
    cluster.members.iter_mut().for_each(Member::start);
    for member in &cluster.members[1..] {
        member.wait_for_log("mount their data again").await;
    }
    cluster.members[1..]
        .iter()
        .for_each(|member| mount(&member.data_dir));
    assert_eq!(cluster.check_agreement().await[0].keys, 1);
}

#[tokio::test]
async fn a_running_member_stops_without_touching_a_disk_that_is_mounted_late() {
    let mut cluster = Cluster::start(1, &["--memtable-bytes=1MiB"]).await;
    let member = &mut cluster.members[0];
    member.client().put("k", "v").await.unwrap();
    member.kill().await;
    let before = files(&member.data_dir);
    unmount(&member.data_dir);
    member.start();
    member.wait_for_status().await;
    let client = member.client();
    client.put("hidden", "v").await.unwrap();
    mount(&member.data_dir);
    // These would make the store flush.
    let writes = tokio::spawn(async move {
        for _ in 0..4 {
            let _ = client.put("large", vec![7; 1 << 20]).await;
        }
    });
    assert!(!member.ended(PATIENCE).await.success());
    writes.abort();
    member.wait_for_log("was replaced by another directory").await;
    assert_eq!(files(&member.data_dir), before);
    member.start();
    member.wait_for_status().await;
    assert!(member.client().get("k").await.unwrap().is_some());
}

#[tokio::test]
async fn notes_about_earlier_data_retire_no_member() {
    let mut cluster = roster(2, &[]).await;
    found(&mut cluster).await;
    let id = cluster.members[1].wait_for_status().await.member_id;
    let dir = cluster.members[1].data_dir.clone();
    for (note, content) in [
        (".removed", id),
        (".removed-incarnation", 7),
        (".met-another-cluster", 7),
    ] {
        kill_all(&mut cluster).await;
        fs::write(dir.join(note), content.to_string()).unwrap();
        cluster.members.iter_mut().for_each(Member::start);
        cluster.leader().await;
        assert_eq!(cluster.members[1].wait_for_status().await.member_id, id, "{note}");
    }
}

#[tokio::test]
async fn a_removed_member_keeps_the_writes_that_an_old_disk_of_its_cluster_lacks() {
    let check = async |parts: &[&str]| {
        let mut cluster = roster(2, &["--cluster-size=1"]).await;
        let place = cluster.dir.path().to_owned();
        let elsewhere = parts
            .iter()
            .map(|part| format!("--{part}-dir={}", text(&place.join(part))));
        cluster.members[1].settings.extend(elsewhere);
        found(&mut cluster).await;
        operate(&cluster, &["put", "old", "v"]).await;
        cluster.members[0].kill().await;
        let first = cluster.members[0].data_dir.clone();
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .arg(&first)
            .arg(first.with_extension("disk"))
            .status();
        assert!(copied.unwrap().success());
        cluster.members[0].start();
        cluster.members[0].wait_for_status().await;
        operate(&cluster, &["cluster", "resize", "2"]).await;
        cluster.members[1].wait_for_status().await;
        operate(&cluster, &["put", "new", "v"]).await;
        fs::write(&cluster.members[1].log, "").unwrap();
        shrink_to_one(&mut cluster).await;

        cluster.members[0].kill().await;
        cluster.members[1]
            .wait_for_log("its data is on n1 (revision 3, ")
            .await;
        mount(&first);
        cluster.members[0].start();
        cluster.members[0].wait_for_status().await;
        operate(&cluster, &["cluster", "resize", "2"]).await;
        assert_eq!(cluster.check_agreement().await[1].keys, 1);
        let aside = cluster.members[1].data_dir.join("set-aside-1");
        let restored = try_run(&["restore", text(&aside), "--data-dir", text(&place.join("anew"))]).await;
        assert!(restored.stderr.contains("restored 2 keys"), "{restored:?}");
    };
    tokio::join!(check(&[]), check(&["log", "store"]));
}

#[tokio::test]
async fn setting_aside_goes_on_after_a_crash_and_the_result_founds_a_cluster() {
    let mut cluster = roster(1, &[]).await;
    found(&mut cluster).await;
    operate(&cluster, &["put", "k", "v"]).await;
    kill_all(&mut cluster).await;
    let member = &mut cluster.members[0];
    let aside = member.data_dir.join("set-aside-1");
    fs::create_dir(&aside).unwrap();
    fs::rename(member.data_dir.join("identity"), aside.join("identity.moving")).unwrap();
    fs::rename(member.data_dir.join("log"), aside.join("log")).unwrap();
    member
        .settings
        .extend(["--cluster-token=new", "--initial-snapshot", text(&aside)].map(str::to_owned));
    found(&mut cluster).await;
    assert_eq!(cluster.members[0].wait_for_status().await.keys, 1);
}

#[tokio::test]
async fn a_member_that_does_not_reach_the_leader_advises_no_new_cluster() {
    let mut cluster = roster(3, &["--preferred-leaders=n0"]).await;
    found(&mut cluster).await;
    let leader = cluster.members[0].peer.clone();
    let member = &mut cluster.members[2];
    lose_volume(member).await;
    let list = member.settings.last_mut().unwrap();
    *list = list.replace(&leader, &format!("127.0.0.1:{}", crate::program::free_port()));
    member.start();
    let log = member
        .wait_for_log("n1 has a leader, but this member does not reach it; no answer from n0")
        .await;
    assert!(!log.contains("initial-snapshot"), "{log}");
}

#[tokio::test]
async fn a_restored_cluster_returns_while_the_one_that_it_replaced_runs() {
    let mut cluster = roster(5, &[]).await;
    let snapshot = cluster.dir.path().join("snapshot");
    found(&mut cluster).await;
    operate(&cluster, &["snapshot", "save", text(&snapshot)]).await;
    cluster.converge().await;
    kill_all(&mut cluster).await;
    for member in &mut cluster.members[..2] {
        unmount(&member.data_dir);
        member
            .settings
            .extend(["--cluster-size=2", "--initial-snapshot", text(&snapshot)].map(str::to_owned));
        member.start();
    }
    operate(&cluster, &["cluster", "found"]).await;
    for member in &mut cluster.members[..2] {
        member.kill().await;
    }
    cluster.members[2..].iter_mut().for_each(Member::start);
    cluster.members[2].wait_for_status().await;
    cluster.members[2].client().put("old", "v").await.unwrap();
    cluster.members[..2].iter_mut().for_each(Member::start);
    cluster.members[1].wait_for_status().await;
    assert!(cluster.members[1].client().get("old").await.unwrap().is_none());
}
