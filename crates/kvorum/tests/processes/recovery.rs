//! A new cluster from the remains of an old one, as restore jobs and operators make it: `etcdutl`, `--bump-revision`, and
//! `--force-new-cluster`.

use std::io::Write;
use std::path::Path;

use kvorum_client::proto::etcd::RangeRequest;

use crate::cluster::{Cluster, Member, PATIENCE, client, turn};
use crate::place::{SHORT_TIMERS, Words, command, settings};
use crate::program::{eventually, run, try_run};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Members with etcd's flags that are not started yet.
pub async fn planned(count: usize) -> Cluster {
    let (turn, dir) = (
        turn().await,
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let members = (1..=count).map(|n| Member::new(&format!("m{n}"), dir.path(), &[]));
    Cluster::of(members.collect(), dir, turn)
}

fn flags(cluster: &Cluster, at: usize, more: &[(&str, &str)]) -> Vec<(String, String)> {
    let all = cluster
        .members
        .iter()
        .map(|member| (member.name.clone(), member.peer.clone()));
    settings(&cluster.members[at], &all.collect::<Vec<_>>(), more)
}

pub fn start(cluster: &mut Cluster, at: usize, more: &[(&str, &str)]) {
    let flags = flags(cluster, at, &[more, &SHORT_TIMERS].concat());
    let command = command(cluster.dir.path(), Words::Variables, &flags);
    cluster.members[at].start_as(command);
}

/// Restores a member as a job does, with the flags of its start.
async fn restore(cluster: &Cluster, at: usize, program: &str, file: &Path, more: &[&str]) {
    let flags = flags(cluster, at, &[])
        .into_iter()
        .filter(|(name, _)| !name.contains("client") && !name.contains("listen"));
    let flags: Vec<String> = flags.map(|(name, value)| format!("--{name}={value}")).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    run(&[&[program, "snapshot", "restore", text(file)][..], &flags, more].concat()).await;
}

/// Saves `old` in etcd's format after the first write and `new` in kvorum's after the second, from a stopped member.
async fn saved(dir: &Path) {
    let mut source = Member::new("source", dir, &[]);
    source.start();
    source.client().put("key", "old").await.unwrap();
    run(&[
        "etcdctl",
        "snapshot",
        "save",
        text(&dir.join("old")),
        "--endpoints",
        &source.client,
    ])
    .await;
    source.client().put("key", "new").await.unwrap();
    let (new, data) = (dir.join("new"), source.data_dir.clone());
    let save = ["snapshot", "save", text(&new), "--data-dir", text(&data)];
    try_run(&save).await.failed(1, &["stop that member first"]);
    source.kill().await;
    run(&save).await;
}

#[tokio::test]
async fn members_restored_from_one_file_are_one_cluster_and_refuse_one_from_another_file() {
    let mut cluster = planned(3).await;
    let dir = cluster.dir.path().to_owned();
    saved(&dir).await;
    let status = run(&["snapshot", "status", text(&dir.join("old"))]).await;
    assert!(
        status.contains("revision 2, 1 key,") && status.contains("etcd's format"),
        "{status}"
    );
    let gzip = std::process::Command::new("gzip")
        .arg("--keep")
        .arg(dir.join("old"))
        .status();
    assert!(gzip.unwrap().success());

    let bump = ["--bump-revision=1000", "--mark-compacted"];
    let wal = dir.join("wal");
    restore(&cluster, 0, "etcdutl", &dir.join("old"), &bump).await;
    restore(
        &cluster,
        1,
        "etcdctl",
        &dir.join("old.gz"),
        &[bump[0], bump[1], "--wal-dir", text(&wal)],
    )
    .await;
    restore(&cluster, 2, "etcdutl", &dir.join("new"), &bump).await;
    start(&mut cluster, 0, &[]);
    start(&mut cluster, 1, &[("wal-dir", text(&wal))]);
    let first = cluster.members[0].client();
    assert_eq!(
        first.put("more", "1").await.unwrap().header.unwrap().revision,
        1003
    );
    assert_eq!(
        cluster.members[1]
            .client()
            .get("key")
            .await
            .unwrap()
            .unwrap()
            .value,
        "old"
    );
    let before = RangeRequest {
        key: "key".into(),
        revision: 1001,
        ..Default::default()
    };
    assert!(
        first
            .range(before)
            .await
            .unwrap_err()
            .to_string()
            .contains("compacted")
    );

    start(&mut cluster, 2, &[]);
    cluster.members[2].wait_for_log("another cluster").await;
    cluster.members[2].kill().await;
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    restore(&cluster, 2, "etcdutl", &dir.join("old"), &bump).await;
    start(&mut cluster, 2, &[]);
    assert_eq!(cluster.check_agreement().await[2].keys, 2);
}

#[tokio::test]
async fn restore_names_what_is_wrong_with_a_file_of_etcd_and_what_clients_will_suffer() {
    let mut cluster = planned(2).await;
    let dir = cluster.dir.path().to_owned();
    saved(&dir).await;
    let (whole, path, target) = (
        std::fs::read(dir.join("old")).unwrap(),
        dir.join("bad"),
        cluster.members[0].data_dir.clone(),
    );
    let restore = [
        "restore",
        text(&path),
        "--data-dir",
        text(&target),
        "--name",
        "m1",
    ];
    let mut altered = whole.clone();
    altered[whole.windows(3).position(|part| part == b"old").unwrap()] = b'c';
    for (content, cause) in [
        (&whole[..whole.len() / 2], "truncated"),
        (&altered, "checksum does not match"),
        (b"\x28\xb5\x2f\xfd and so on", "packed with zstd"),
        (&whole[..whole.len() - 32], "--skip-hash-check"),
    ] {
        std::fs::File::create(&path).unwrap().write_all(content).unwrap();
        try_run(&restore).await.failed(1, &[cause]);
        assert!(!target.exists());
    }
    let restored = try_run(&[&restore[..], &["--skip-hash-check"]].concat()).await;
    assert!(
        restored.code == Some(0) && restored.stderr.contains("the revision is raised"),
        "{restored:?}"
    );
    start(&mut cluster, 0, &[]);
    cluster.members[0]
        .wait_for_log("this data directory is a cluster of one")
        .await;
    assert_eq!(
        cluster.members[0]
            .client()
            .get("key")
            .await
            .unwrap()
            .unwrap()
            .value,
        "old"
    );
}

#[tokio::test]
async fn force_new_cluster_acts_once_and_only_without_a_working_cluster() {
    const FORCE: &[(&str, &str)] = &[("force-new-cluster", "true")];
    let mut cluster = planned(3).await;
    (0..3).for_each(|at| start(&mut cluster, at, &[]));
    client(&cluster.endpoints(0)).put("before", "1").await.unwrap();
    cluster.wait_for_setup().await;
    let members = async |member: &Member| member.client().etcd_member_list(true).await.unwrap();
    let id = members(&cluster.members[0]).await.header.unwrap().cluster_id;

    cluster.members[0].kill().await;
    start(&mut cluster, 0, FORCE);
    let log = cluster.members[0]
        .wait_for_log("--force-new-cluster is refused")
        .await;
    assert!(
        log.contains("has a leader") || log.contains("a majority"),
        "{log}"
    );
    cluster.members[0].client().put("last", "1").await.unwrap();
    assert_eq!(members(&cluster.members[0]).await.members.len(), 3);

    for member in &mut cluster.members {
        member.kill().await;
    }
    start(&mut cluster, 0, FORCE);
    cluster.members[0]
        .wait_for_log("--force-new-cluster has no effect")
        .await;
    cluster.members[0].kill().await;
    let survivor = cluster.members[0].data_dir.clone();
    std::fs::remove_file(survivor.join("member/kvorum/.force-new-cluster-used")).unwrap();
    start(&mut cluster, 0, FORCE);
    cluster.members[0].wait_for_log("forced a new cluster").await;
    let list = members(&cluster.members[0]).await;
    assert_eq!((list.members.len(), list.header.unwrap().cluster_id), (1, id));
    assert!(cluster.members[0].client().get("last").await.unwrap().is_some());
    let mut names = std::fs::read_dir(&survivor)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    assert!(names.any(|path| path.join("log").is_dir() && path.join("identity").is_file()));

    // The cluster grows again, from a log that has the forced entry.
    let mut new = Member::new("new", cluster.dir.path(), &["--join"]);
    run(&[
        "member",
        "add",
        "new",
        "--peer",
        &new.peer,
        "--endpoints",
        &cluster.members[0].client,
    ])
    .await;
    let all = format!("m1={},new={}", cluster.members[0].peer, new.peer);
    new.start_as(new.command(&["--initial-cluster", &all]));
    eventually("the new member has the keys", PATIENCE, async || {
        new.client().get("last").await.ok()?
    })
    .await;
}

/// The leader of two members loses its peer, appends the removal of one of them, and is then forced.
async fn force_after_unfinished_removal(removes_itself: bool) {
    let mut cluster = planned(2).await;
    // The leader must not notice the loss before the request arrives.
    for at in 0..2 {
        let flags = flags(&cluster, at, &[("election-timeout", "3000")]);
        let command = command(cluster.dir.path(), Words::Variables, &flags);
        cluster.members[at].start_as(command);
    }
    let leader = cluster.leader().await;
    cluster.wait_for_setup().await;
    cluster.members[leader].client().put("before", "1").await.unwrap();
    let victim = &cluster.members[if removes_itself { leader } else { 1 - leader }];
    let list = victim.client().etcd_member_list(true).await.unwrap();
    let id = format!("{:x}", list.header.unwrap().member_id);
    cluster.members[1 - leader].kill().await;
    let endpoint = cluster.members[leader].client.clone();
    let remove = [
        "etcdctl",
        "member",
        "remove",
        &id,
        "--command-timeout=20s",
        "--endpoints",
        &endpoint,
    ];
    let ran = try_run(&remove).await;
    assert!(ran.stderr.contains("leader changed"), "{ran:?}");

    for more in [&[("force-new-cluster", "true")][..], &[]] {
        cluster.members[leader].kill().await;
        let flags = flags(
            &cluster,
            leader,
            &[&[("election-timeout", "3000")], more].concat(),
        );
        let command = command(cluster.dir.path(), Words::Variables, &flags);
        let survivor = &mut cluster.members[leader];
        survivor.start_as(command);
        eventually(
            "the survivor is the only member, with its name",
            PATIENCE,
            async || {
                let members = survivor.client().etcd_member_list(true).await.ok()?.members;
                matches!(&members[..], [only] if only.name == survivor.name && !only.peer_ur_ls.is_empty())
                    .then_some(())
            },
        )
        .await;
        assert!(survivor.client().get("before").await.unwrap().is_some());
        survivor.client().put("after", "1").await.unwrap();
    }
}

#[tokio::test]
async fn force_new_cluster_works_after_an_unfinished_removal() {
    force_after_unfinished_removal(false).await;
}

#[tokio::test]
async fn force_new_cluster_cancels_the_unfinished_removal_of_the_survivor() {
    force_after_unfinished_removal(true).await;
}
