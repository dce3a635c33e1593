//! A snapshot saved from a cluster becomes a new cluster of one, with the keys and history and without the members.

use std::path::Path;

use kvorum_client::proto::etcd;

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::program::{eventually, run};

#[tokio::test]
async fn a_saved_snapshot_becomes_a_new_cluster() {
    let cluster = Cluster::start(3, &[]).await;
    let old = client(&cluster.endpoints(0));
    for n in 0..50 {
        old.put(format!("k{n}"), vec![b'v'; 3000]).await.unwrap();
    }
    let changed = old.put("k0", "new").await.unwrap().header.unwrap().revision;
    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("saved");
    let (file_arg, endpoints) = (file.to_str().unwrap(), cluster.endpoints(0).join(","));
    run(&["snapshot", "save", file_arg, "--endpoints", &endpoints]).await;

    let mut member = Member::new("anew", place.path(), &[]);
    let dir = member.data_dir.to_str().unwrap().to_owned();
    let restore = [
        "restore",
        file_arg,
        "--data-dir",
        &dir,
        "--name",
        "anew",
        "--keep-revisions",
    ];

    // A damaged file leaves nothing behind.
    let whole = std::fs::read(&file).unwrap();
    for damaged in [
        whole[..whole.len() / 2].to_vec(),
        [&whole[..], b"x"].concat(),
        b"no".to_vec(),
    ] {
        std::fs::write(&file, damaged).unwrap();
        crate::program::try_run(&restore)
            .await
            .failed(1, &["save it again"]);
        assert!(!member.data_dir.exists());
    }
    std::fs::write(&file, &whole).unwrap();
    run(&restore).await;
    crate::program::try_run(&restore)
        .await
        .failed(1, &["is not empty"]);

    // A mounted volume is an empty directory that exists.
    let mut on_volume = Member::new("volume", place.path(), &[]);
    std::fs::create_dir_all(on_volume.data_dir.join("lost+found")).unwrap();
    let volume = on_volume.data_dir.to_str().unwrap();
    run(&["restore", file_arg, "--data-dir", volume, "--name", "volume"]).await;
    on_volume.start();
    on_volume.wait_for_status().await;
    let found = on_volume.client().get("k0").await.unwrap().unwrap();
    assert_eq!(&found.value[..], b"new");
    on_volume.kill().await;

    member.start();
    let status = eventually("it leads alone", PATIENCE, async || {
        let status = member.status().await?;
        (status.leader_id == status.member_id && status.members.len() == 1).then_some(status)
    })
    .await;
    assert_eq!((status.revision, status.keys), (changed, 50));
    let uuid = cluster.members[0].client().status().await.unwrap().cluster_uuid;
    assert_ne!(status.cluster_uuid, uuid, "it is another cluster");
    let anew = member.client();
    let before = etcd::RangeRequest {
        key: "k0".into(),
        revision: changed - 1,
        ..Default::default()
    };
    assert_eq!(anew.range(before).await.unwrap().kvs[0].value.len(), 3000);
    anew.put("after", "restore").await.unwrap();

    // Once more, now from its own log.
    member.kill().await;
    member.start();
    member.wait_for_status().await;
    let found = member.client().get("after").await.unwrap().unwrap();
    assert_eq!(&found.value[..], b"restore");

    // The snapshot knows none of these elections, but clients of the same cluster ID do.
    let before = member.client().put("k", "v").await.unwrap().header.unwrap();
    member.kill().await;
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    run(&restore).await;
    member.start();
    member.wait_for_status().await;
    let after = member.client().put("k", "v").await.unwrap().header.unwrap();
    assert_eq!(after.cluster_id, before.cluster_id);
    assert!(after.raft_term > before.raft_term, "{before:?} {after:?}");
}

#[tokio::test]
async fn a_directory_that_never_received_its_state_is_no_source() {
    let place = tempfile::tempdir().unwrap();
    let mut member = Member::new("a", place.path(), &[]);
    let absent = crate::program::free_port();
    member.settings.push(format!(
        "--initial-cluster=a={},b=127.0.0.1:{absent}",
        member.peer
    ));
    member.start();
    member.permit_bootstrap().await;
    member.kill().await;
    let source = member.data_dir.to_str().unwrap();
    let target = format!("{source}-anew");
    for command in [
        &["restore", source, "--data-dir", &target][..],
        &["snapshot", "save", &target, "--data-dir", source],
    ] {
        crate::program::try_run(command)
            .await
            .failed(1, &["never received the data"]);
    }
}

#[tokio::test]
async fn a_restored_member_serves_only_with_the_restored_store() {
    let mut cluster = Cluster::start(1, &[]).await;
    let old = &mut cluster.members[0];
    old.client().put("k", "v").await.unwrap();
    old.kill().await;
    let mut member = Member::new("anew", cluster.dir.path(), &[]);
    let source = old.data_dir.to_str().unwrap();
    run(&[
        "restore",
        source,
        "--name=anew",
        "--data-dir",
        member.data_dir.to_str().unwrap(),
    ])
    .await;
    let elsewhere = format!("{source}-ssd");
    for store in [&elsewhere, &format!("{source}/store")] {
        member
            .refused(&["--store-dir", store])
            .await
            .failed(1, &["its store is in", "move the store there"]);
    }
    std::fs::rename(member.data_dir.join("store"), &elsewhere).unwrap();
    member.refused(&[]).await.failed(1, &["its store is gone"]);
    member.settings.push(format!("--store-dir={elsewhere}"));
    member.start();
    assert_eq!(member.wait_for_status().await.keys, 1);
}

#[tokio::test]
async fn a_restored_member_names_the_files_that_belong_on_its_other_disks() {
    let mut cluster = Cluster::start(1, &[]).await;
    let old = &mut cluster.members[0];
    old.client().put("k", "v").await.unwrap();
    old.kill().await;
    let mut member = Member::new("anew", cluster.dir.path(), &[]);
    let (source, target) = (old.data_dir.to_str().unwrap(), member.data_dir.to_str().unwrap());
    run(&["restore", source, "--name=anew", "--data-dir", target]).await;

    let (log_disk, store_disk) = (format!("{target}-log"), format!("{target}-store"));
    let (log, nested_store) = (format!("{target}/log"), format!("{store_disk}/store"));
    std::fs::create_dir(&log_disk).unwrap();
    std::fs::create_dir(&store_disk).unwrap();
    std::fs::rename(format!("{target}/store"), &nested_store).unwrap();
    member.settings.push(format!("--log-dir={log_disk}"));
    member.settings.push(format!("--store-dir={store_disk}"));

    for (misplaced, disk) in [(log, log_disk), (nested_store, store_disk)] {
        let advice = format!("move the files in {misplaced} there");
        member.refused(&[]).await.failed(1, &[&advice]);
        for entry in std::fs::read_dir(misplaced).unwrap().flatten() {
            std::fs::rename(entry.path(), Path::new(&disk).join(entry.file_name())).unwrap();
        }
    }
    member.start();
    assert_eq!(member.wait_for_status().await.keys, 1);
}

#[tokio::test]
async fn no_empty_cluster_starts_after_an_interrupted_restore() {
    let place = tempfile::tempdir().unwrap();
    for (name, suffix) in [("inside", "/.restoring"), ("beside", ".restoring")] {
        let member = Member::new(name, place.path(), &[]);
        let partial = format!("{}{suffix}", member.data_dir.display());
        std::fs::create_dir_all(&partial).unwrap();
        member.refused(&[]).await.failed(1, &[&partial, "restore again"]);
    }
}
