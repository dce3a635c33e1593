//! Who may recover which cluster, and from what.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use super::*;
use crate::damage::{can_mount, with_mount};
use crate::program::run;
use crate::sites::{caught_up, fail_over, new_standby};

/// A machine with the settings and the addresses of `original`, but with a disk of its own.
fn clone_of(original: &Member, dir: &Path) -> Member {
    let mut clone = Member::new("clone", dir, &[]);
    clone.name.clone_from(&original.name);
    clone.peer.clone_from(&original.peer);
    clone.settings.clone_from(&original.settings);
    clone
}

#[tokio::test]
async fn copy_does_not_harm_its_original() {
    let cluster = running(2, Formation::InitialCluster).await;
    let mut clone = clone_of(&cluster.members[0], cluster.dir.path());
    let refused = refuses(&clone, "--at 2 --yes --force", "another process answers as n0").await;
    refused.failed(1, &["`kvorum restore`"]);

    // Behind a firewall, the copy finds only itself, and the backup.
    let unreachable = Member::new("n1", cluster.dir.path(), &[]);
    clone.peer = unreachable.client.clone();
    clone.settings.push(format!(
        "--initial-cluster=n0={},n1={}",
        clone.peer, unreachable.peer
    ));
    refuses(&clone, "--lost n1 --yes --force", "still writes to").await;

    put(&cluster, 0, "second").await;
    assert!(!cluster.members.iter().any(has_set_aside));
}

#[tokio::test]
async fn survivor_without_the_backup_setting_warns_of_the_backup_of_its_peers() {
    let mut cluster = running(3, Formation::Discover).await;
    cluster.members[0].kill().await;
    put(&cluster, 1, "second").await;
    kill(&mut cluster.members[1..]).await;
    lose_disks(&cluster.members[1..]);
    cluster.members[0]
        .settings
        .retain(|setting| !setting.starts_with("--backup-to"));
    restart(&mut cluster.members).await;

    let refused = refuses(&cluster.members[0], "--yes", "warnings above").await;
    let warning = format!("the backup of n1, n2 in {}", backup(&cluster).display());
    assert!(refused.stdout.contains(&warning), "{refused:?}");
    recovers(&cluster.members[1], "--dry-run", &["revision 3 from the backup"]).await;
}

/// Stopped members that know of their former cluster only through its backup.
async fn with_only_a_backup() -> Cluster {
    let mut cluster = running(2, Formation::Discover).await;
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members);
    for member in &mut cluster.members {
        member
            .settings
            .retain(|setting| !setting.starts_with("--founded-file"));
    }
    cluster
}

#[tokio::test]
async fn late_answer_of_a_backup_location_counts() {
    let mut cluster = with_only_a_backup().await;
    let owner = backup(&cluster).join("kvorum-backup.json");
    std::fs::remove_file(&owner).unwrap();
    let made = std::process::Command::new("mkfifo").arg(&owner).status();
    assert!(made.unwrap().success());
    restart(&mut cluster.members).await;
    let host = &cluster.members[0];
    host.waits_with(&["cannot be read"]).await;

    // This releases the requests that wait for the pipe, but no later ones.
    std::fs::write(&owner, "").unwrap();
    host.waits_with(&["holds the backup of cluster"]).await;
}

#[tokio::test]
async fn unreadable_backup_is_named_and_a_mistaken_bootstrap_is_undone() {
    let mut cluster = with_only_a_backup().await;

    // Not even root can read a link to itself.
    let location = backup(&cluster);
    let (owner, kept) = (
        location.join("kvorum-backup.json"),
        cluster.dir.path().join("kept"),
    );
    std::fs::rename(&owner, &kept).unwrap();
    symlink(&owner, &owner).unwrap();
    restart(&mut cluster.members).await;
    for member in &cluster.members {
        let advice = member.waits_with(&["cannot be read", "`kvorum recover`"]).await;
        assert!(!advice.contains("cluster bootstrap`"), "{advice}");
    }

    let host = &cluster.members[0];
    try_run(&["cluster", "found", "--wait=1s", "--endpoints", &host.client])
        .await
        .failed(1, &[&format!("{} cannot be read", location.display())]);
    run(&["cluster", "bootstrap", "--force", "--endpoints", &host.client]).await;
    all_have(&cluster, "").await;
    std::fs::rename(&kept, &owner).unwrap();
    for verify in [
        with_settings(host, "backup verify"),
        command(["backup", "verify", "--endpoints", &host.client]),
    ] {
        Ran::of(verify).await.failed(1, &["that of another cluster"]);
    }
    let way_back = format!("--from {} --force", location.display());
    refuses(host, "--yes", &way_back).await;
    let recovered = recovers(host, &format!("{way_back} --yes"), &["Recovered revision 2"]).await;
    assert!(!recovered.stdout.contains("cannot be used"), "{recovered:?}");
    all_have(&cluster, "first").await;
    refuses(host, "--yes", "needs no recovery").await;
}

#[tokio::test]
async fn leader_that_was_lost_a_moment_ago_does_not_pass_for_a_working_cluster() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    kill(&mut cluster.members[1..]).await;
    let ran = Ran::of(recover(&cluster.members[0], "--yes")).await;
    assert!(ran.stdout.contains("has no leader."), "{ran:?}");
}

#[tokio::test]
async fn machine_without_a_cluster_names_where_to_run_the_command() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let workstation = Member::new("node-1", dir.path(), &[]);
    std::fs::create_dir_all(&workstation.data_dir).unwrap();
    refuses(&workstation, "--yes", "on the machine of one of its members").await;
}

#[tokio::test]
async fn foreign_source_takeover_notice_and_missing_role_are_refused() {
    let mut cluster = members(1, Formation::InitialCluster).await;
    cluster.members[0].settings.push("--bcrypt-cost=4".to_owned());
    start(&mut cluster).await;
    let host = &cluster.members[0];
    try_run(&["recover", "--yes", "--config", "/nonexistent.toml"])
        .await
        .failed(2, &["/nonexistent.toml"]);

    let folders = backup(&cluster)
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let notice = folders
        .into_iter()
        .find(|path| path.join("bases").exists())
        .unwrap()
        .join("takeover");
    let terminal = asking(host, "--at 2").await;
    std::fs::write(&notice, "").unwrap();
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(1) && screen.contains("now has a takeover notice"),
        "{screen}"
    );
    let refused = refuses(host, "--at 2 --yes", "warnings above").await;
    assert!(refused.stdout.contains("has shared this location"), "{refused:?}");
    std::fs::remove_file(notice).unwrap();

    let mut stranger = Member::new("stranger", cluster.dir.path(), &[]);
    stranger.start();
    stranger.client().put("key", "foreign").await.unwrap();
    let snapshot = cluster.dir.path().join("foreign.snapshot");
    done(&stranger, &format!("snapshot save {}", snapshot.display())).await;
    let from = format!("--from {} --yes", snapshot.display());
    refuses(host, &from, "from another cluster").await;

    for words in [
        "user add app:secret",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        done(host, words).await;
    }
    refuses(host, &format!("{from} --force"), "role root").await;
    refuses(host, &format!("{from} --force --user app:secret"), "role root").await;
    recovers(
        host,
        &format!("{from} --force --user root:secret --accounts source"),
        &[
            "from another cluster",
            "users vanish: app, root (root)",
            "authentication is on now, and would be off",
        ],
    )
    .await;
    has(host, "foreign").await;
}

#[tokio::test]
async fn member_without_room_prevents_the_recovery_before_any_member_stops() {
    let mut cluster = members(2, Formation::InitialCluster).await;
    let cramped = &mut cluster.members[1];
    if !can_mount(&cramped.data_dir).await {
        return;
    }
    cramped.start_as(with_mount(
        "-t tmpfs -o size=190m tmpfs",
        &cramped.data_dir,
        cramped.command(&[]).as_std(),
    ));
    cluster.members[0].start();
    put(&cluster, 0, "first").await;

    let host = &cluster.members[0];
    refuses(host, "--at 2 --yes --force", "n1 needs 192")
        .await
        .failed(1, &["free up space"]);
    all_have(&cluster, "first").await;
    let left = host.data_dir.join("recovery").read_dir().unwrap();
    let mut names: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(
        names,
        ["lock", "visit"],
        "no stage, proposal or agreement is left"
    );
}

/// A client port answers the call just as the peer port of version 0.5.0 does.
#[tokio::test]
async fn running_member_without_the_call_is_never_called_lost() {
    let mut cluster = members(2, Formation::InitialCluster).await;
    cluster.members[1].client = cluster.members[1].peer.clone();
    start(&mut cluster).await;
    for words in ["--at 2 --yes", "--at 2 --yes --lost n1"] {
        let refused = refuses(&cluster.members[0], words, "n1 runs, but cannot take part").await;
        assert!(!refused.error().contains("--lost"), "{refused:?}");
    }
    refuses(&cluster.members[1], "--at 2 --yes", "separate port for peers").await;
}

#[tokio::test]
async fn only_a_primary_is_recovered_and_its_standby_rejoins() {
    let mut cluster = running(1, Formation::InitialCluster).await;
    let mut standby = new_standby(
        "away",
        cluster.dir.path(),
        &cluster.members[0],
        &["--heartbeat-interval=20ms"],
    );
    standby.start();
    caught_up(&standby, &cluster.members[0]).await;
    refuses(&standby, "--yes --force", "`kvorum promote`")
        .await
        .failed(1, &["`kvorum standby rejoin`"]);

    // Sites that switch over name each other.
    cluster.members[0].kill().await;
    cluster.members[0]
        .settings
        .push(format!("--standby-of={}", standby.client));
    cluster.members[0].start();
    put(&cluster, 0, "second").await;
    recovers(
        &cluster.members[0],
        "--at 2 --yes",
        &[&standby.client, "`kvorum standby rejoin`"],
    )
    .await;
    done(&standby, "standby rejoin --yes").await;
    caught_up(&standby, &cluster.members[0]).await;
    has(&standby, "first").await;

    cluster.members[0].kill().await;
    fail_over(&standby).await;
    refuses(&cluster.members[0], "--yes --force", "was promoted").await;
}

#[tokio::test]
async fn root_works_as_the_owner_and_follows_no_planted_link() {
    const SERVICE: u32 = 991;
    // The service's user may not be able to enter the directory of the other tests.
    let top = tempfile::tempdir().unwrap();
    let data = top.path().join("data");
    std::fs::set_permissions(top.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::create_dir(&data).unwrap();
    if chown(&data, Some(SERVICE), Some(SERVICE)).is_err() {
        return kvorum_testkit::skip("only root can change owners");
    }

    let mut cluster = running(1, Formation::InitialCluster).await;
    let snapshot = cluster.dir.path().join("snapshot");
    let member = &mut cluster.members[0];
    done(member, &format!("snapshot save {}", snapshot.display())).await;
    member.kill().await;
    member.settings.clear();
    member.data_dir.clone_from(&data);
    let from = format!("--from {} --yes", snapshot.display());

    let of_root = top.path().join("of-root");
    std::fs::create_dir(&of_root).unwrap();
    symlink(&of_root, data.join("recovery")).unwrap();
    refuses(member, &from, "ermission denied").await;
    assert_eq!(of_root.read_dir().unwrap().count(), 0);

    std::fs::remove_file(data.join("recovery")).unwrap();
    recovers(member, &from, &["Start it"]).await;
    for file in [
        "identity",
        "lock",
        "log/vote",
        "store/CURRENT",
        "recovery/journal",
    ] {
        assert_eq!(data.join(file).metadata().unwrap().uid(), SERVICE, "{file}");
    }
    member.start();
    has(member, "first").await;
    member.kill().await;
}
