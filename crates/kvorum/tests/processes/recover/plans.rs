//! The evidence for a plan reaches its rules from real members. `kvorum-lifecycle` tests the rules themselves without IO.

use super::*;
use crate::damage::{can_mount, with_mount};

#[tokio::test]
async fn old_disk_is_led_to_the_newer_backup_and_leaves_its_location_alone() {
    let mut cluster = running(1, Formation::InitialCluster).await;
    let old_disk = cluster.dir.path().join("old");
    kill(&mut cluster.members).await;
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(&cluster.members[0].data_dir).arg(&old_disk);
    assert!(copy.status().await.unwrap().success());
    cluster.members[0].start();
    put(&cluster, 0, "second").await;

    let from = format!("--from {}", backup(&cluster).display());
    let owner = backup(&cluster).join("kvorum-backup.json");
    let owner_before = std::fs::read(&owner).unwrap();
    let member = &mut cluster.members[0];
    member.kill().await;
    member.data_dir = old_disk;
    member.start();
    for value in ["another", "history"] {
        member.client().put("key", value).await.unwrap();
    }

    refuses(member, "--yes", "writes that the cluster lacks, up to revision 3")
        .await
        .failed(1, &[&from]);
    let plan = [
        "up to revision 4 (n0)",
        "is left as it is",
        "To go back to revision 4",
    ];
    let ran = recovers(member, &format!("{from} --yes"), &plan).await;
    assert!(!ran.stdout.contains("later write"), "{ran:?}");
    has(member, "second").await;
    member.wait_for_log("holds the backup of another cluster").await;
    assert_eq!(std::fs::read(owner).unwrap(), owner_before);
}

#[tokio::test]
async fn shrunk_cluster_keeps_its_size_and_needs_force_at_a_new_address() {
    let mut cluster = running(2, Formation::Discover).await;
    done(&cluster.members[0], "cluster resize 1").await;
    // The head follows the changes, so only the next upload shows that it has the new members.
    for value in ["second", "third"] {
        put(&cluster, 0, value).await;
    }
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members);
    restart(&mut cluster.members[..1]).await;
    recovers(
        &cluster.members[0],
        "--at 2 --yes",
        &["The recovered cluster has n0."],
    )
    .await;
    has(&cluster.members[0], "first").await;

    let address = Member::new("moved", cluster.dir.path(), &[]).peer.clone();
    let member = &mut cluster.members[0];
    member.kill().await;
    member.settings = vec![format!("--discover=n0={address}")];
    let old_address = std::mem::replace(&mut member.peer, address);
    let refused = refuses(member, "--yes", "cannot run, and add --force").await;
    assert!(
        refused.stdout.contains(&format!("n0 at {old_address}")),
        "{refused:?}"
    );
}

#[tokio::test]
async fn store_that_cannot_be_renamed_prevents_the_recovery_before_any_member_stops() {
    let mut cluster = running(2, Formation::InitialCluster).await;
    let layers = cluster.dir.path().join("layers");
    if !can_mount(&layers).await {
        return;
    }
    let member = &mut cluster.members[1];
    member.kill().await;
    let store = member.data_dir.join("store");
    let mounts = format!(
        "-t tmpfs tmpfs {layers} && mkdir {layers}/upper {layers}/work && \
         mount -t overlay -o lowerdir=\"$0\",upperdir={layers}/upper,workdir={layers}/work,redirect_dir=nofollow overlay",
        layers = layers.display()
    );
    member.start_as(with_mount(&mounts, &store, member.command(&[]).as_std()));
    put(&cluster, 0, "second").await;

    refuses(
        &cluster.members[0],
        "--at 2 --yes --force",
        "n1 could not set its data aside",
    )
    .await
    .failed(1, &["overlayfs"]);
    all_have(&cluster, "second").await;
}
