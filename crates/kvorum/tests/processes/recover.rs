//! `kvorum recover` with real members, files and backups. A model in `kvorum-datadir` checks its protocol in many more schedules.

mod findings;
mod guards;
mod interruptions;
mod plans;
mod room;
mod roots;

use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::discovery::roster;
use crate::program::{Ran, command, eventually, try_run};
use crate::sites::done;
use crate::terminal::Terminal;

#[derive(Clone, Copy, PartialEq)]
enum Formation {
    Discover,
    InitialCluster,
}

/// Members with a backup, which are not started.
async fn members(count: usize, formation: Formation) -> Cluster {
    let mut cluster = roster(count, &[]).await;
    let backup = backup(&cluster);
    std::fs::create_dir(&backup).unwrap();
    for member in &mut cluster.members {
        // These tests restart members often, which short timers would turn into elections on a busy machine.
        member
            .settings
            .retain(|setting| setting.starts_with("--discover"));
        if formation == Formation::InitialCluster {
            let list = member.settings.pop().unwrap();
            member
                .settings
                .push(list.replace("--discover", "--initial-cluster"));
        } else {
            set(member, "founded-file", &member.data_dir.with_extension("founded"));
        }
        set(member, "backup-to", &backup);
        // The members mostly wait, so heartbeats are most of their work.
        member.settings.push("--heartbeat-interval=200ms".to_owned());
        member.settings.push("--election-timeout=1s".to_owned());
    }
    cluster
}

/// A running cluster in which `key` has the value `first`, at revision 2.
async fn running(count: usize, formation: Formation) -> Cluster {
    let mut cluster = members(count, formation).await;
    start(&mut cluster).await;
    cluster
}

async fn start(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(Member::start);
    put(cluster, 0, "first").await;
    all_have(cluster, "first").await;
}

fn set(member: &mut Member, setting: &str, path: &Path) {
    member.settings.push(format!("--{setting}={}", path.display()));
}

fn backup(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("backup")
}

/// Writes `key` at a member, and waits until the backup has it.
async fn put(cluster: &Cluster, at: usize, value: &'static str) {
    let written = cluster.members[at].client().put("key", value).await.unwrap();
    let revision = written.header.unwrap().revision;
    eventually("the backup has the write", PATIENCE, async || {
        let folders = backup(cluster).read_dir().ok()?.flatten();
        let mut names = folders.flat_map(|folder| names_in(&folder.path()));
        names.find(|name| name.split('-').nth_back(3) == Some(&revision.to_string()))
    })
    .await;
}

/// The names of a cluster's backup objects, once it has a full backup. They include the revisions.
fn names_in(folder: &Path) -> Vec<String> {
    let list = |dir: &Path| {
        dir.read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect::<Vec<_>>()
    };
    let name = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
    let mut objects = list(&folder.join("bases"));
    objects.retain(|base| list(base).iter().any(|part| name(part) == "end-1"));
    if !objects.is_empty() {
        objects.extend(list(&folder.join("changes")));
    }
    objects
        .iter()
        .map(name)
        .filter(|name| !name.contains(['.', '#']))
        .collect()
}

/// The first answer of the member must have the value, so an empty store fails the test.
async fn has(member: &Member, value: &str) {
    let record = member.client().get("key").await.unwrap();
    assert_eq!(record.unwrap_or_default().value, value, "{}", member.name);
}

async fn all_have(cluster: &Cluster, value: &str) {
    for member in &cluster.members {
        has(member, value).await;
    }
}

fn recover(member: &Member, words: &str) -> Command {
    with_settings(member, &format!("recover {words}"))
}

/// A command with the member's settings, which it gets from the environment, as in a container.
fn with_settings(member: &Member, words: &str) -> Command {
    let config = member.log.with_extension("toml");
    std::fs::write(&config, format!("name = \"{}\"\n", member.name)).unwrap();
    let mut command = command(words.split_whitespace());
    command.arg("--config").arg(config);
    command.env("KVORUM_DATA_DIR", &member.data_dir);
    command.env("KVORUM_LISTEN_CLIENT", &member.client);
    command.env("KVORUM_LISTEN_PEER", &member.peer);
    for setting in &member.settings {
        let (name, value) = setting[2..].split_once('=').unwrap();
        command.env(format!("KVORUM_{}", name.to_uppercase().replace('-', "_")), value);
    }
    command
}

/// The command must succeed, and print these words.
async fn recovers(member: &Member, words: &str, expected: &[&str]) -> Ran {
    let ran = Ran::of(recover(member, words)).await;
    assert!(
        ran.code == Some(0) && expected.iter().all(|words| ran.stdout.contains(words)),
        "{expected:?}: {ran:?}"
    );
    ran
}

async fn refuses(member: &Member, words: &str, why: &str) -> Ran {
    let ran = Ran::of(recover(member, words)).await;
    ran.failed(1, &[why]);
    ran
}

/// Runs the command up to its question.
async fn asking(member: &Member, words: &str) -> Terminal {
    let mut terminal = Terminal::start(recover(member, words));
    terminal.wait_for("[y/N]").await;
    terminal
}

async fn kill(members: &mut [Member]) {
    for member in members {
        member.kill().await;
    }
}

/// Starts members, and waits until they serve or say why they wait.
async fn restart(members: &mut [Member]) {
    for member in members.iter_mut() {
        std::fs::remove_file(&member.log).unwrap();
        member.start();
    }
    for member in members {
        eventually("the member is up", PATIENCE, async || {
            let log = std::fs::read_to_string(&member.log).ok()?;
            (log.contains("waiting") || log.contains("listening")).then_some(())
        })
        .await;
    }
}

fn lose_disks(members: &[Member]) {
    members
        .iter()
        .for_each(|member| std::fs::remove_dir_all(&member.data_dir).unwrap());
}

/// Leaves only what is set aside, and the record of the recovery.
fn remove_present_data(dir: &Path) {
    for entry in dir.read_dir().unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_file() {
            std::fs::remove_file(entry.path()).unwrap();
        } else if name != "recovery" && !name.contains("set-aside") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
}

fn has_set_aside(member: &Member) -> bool {
    member.data_dir.join("set-aside-1/identity").exists()
}

#[tokio::test]
async fn cluster_goes_back_in_time_once_and_returns_to_the_data_that_was_set_aside() {
    let mut cluster = members(3, Formation::Discover).await;
    let audit = cluster.dir.path().join("audit.log");
    set(&mut cluster.members[2], "audit-log", &audit);
    start(&mut cluster).await;
    put(&cluster, 0, "second").await;
    let before = cluster.check_agreement().await.remove(0);
    let host = &cluster.members[1];

    refuses(host, "--yes", "has a leader").await;
    refuses(host, "--at 2", "confirm with --yes").await;
    refuses(host, "--at 99 --yes", "99").await;
    let plan = [
        "its leader is n",
        "n2      has revision 3 (last write 20",
        "discards 1 later write",
        "of n0, n1, n2 is set aside",
    ];
    recovers(host, "--at 2 --dry-run", &plan).await;
    assert!(!cluster.members.iter().any(has_set_aside));

    let terminal = asking(host, "--at 2").await;
    done(host, "put key third").await;
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(0) && screen.contains("Discarded 2 later writes"),
        "{screen}"
    );
    all_have(&cluster, "first").await;
    assert!(cluster.members.iter().all(has_set_aside));
    let after = host.client().status().await.unwrap();
    assert!(
        after.revision > before.revision + 1 && after.term > before.term,
        "{after:?}"
    );
    assert!(
        std::fs::read_to_string(audit)
            .unwrap()
            .contains(r#""method":"kvorum recover""#)
    );

    put(&cluster, 0, "fourth").await;
    recovers(&cluster.members[0], "--at 2 --yes", &["already recovered"]).await;
    has(host, "fourth").await;

    let location = backup(&cluster).display().to_string();
    let verified = try_run(&["backup", "verify", "--all", &location]).await;
    assert!(
        verified.code == Some(0) && verified.stdout.contains("verified revision 4 "),
        "{verified:?}"
    );
    try_run(&[
        "undo",
        "key",
        "--since=2",
        "--from",
        &location,
        "--yes",
        "--endpoints",
        &host.client,
    ])
    .await
    .failed(1, &["before a recovery", "`kvorum restore`"]);

    let (_, advice) = screen.split_once("run `kvorum recover ").unwrap();
    let (way_back, machine) = advice.split_once("` on the machine of ").unwrap();
    let (way_back, _) = way_back.split_once(" --config ").unwrap();
    let holder = cluster
        .members
        .iter()
        .find(|member| machine.starts_with(&member.name))
        .unwrap();
    recovers(holder, &format!("{way_back} --yes"), &["Recovered revision 4"]).await;
    all_have(&cluster, "third").await;
}

#[tokio::test]
async fn backup_outranks_an_older_survivor_and_stale_settings() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    cluster.members[0].kill().await;
    put(&cluster, 1, "second").await;
    kill(&mut cluster.members[1..]).await;
    lose_disks(&cluster.members[1..]);
    cluster.members[2].settings.push("--join=true".to_owned());
    restart(&mut cluster.members).await;

    let away = backup(&cluster).with_extension("away");
    std::fs::rename(backup(&cluster), &away).unwrap();
    let refused = refuses(&cluster.members[0], "--yes", "warnings above").await;
    assert!(refused.stdout.contains("may have newer writes"), "{refused:?}");
    std::fs::rename(away, backup(&cluster)).unwrap();

    let plan = [
        "n1      is empty",
        "revision 3 from the backup",
        "settings of n2: join",
        "serves with n0, n1, n2",
    ];
    recovers(&cluster.members[0], "--yes", &plan).await;
    all_have(&cluster, "second").await;

    // The successor's own backup, in the same location, outlasts the loss of all disks.
    put(&cluster, 0, "third").await;
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members);
    restart(&mut cluster.members).await;
    recovers(
        &cluster.members[2],
        "--yes",
        &["Checking that no cluster writes", "from the backup"],
    )
    .await;
    all_have(&cluster, "third").await;
}

#[tokio::test]
async fn survivor_and_then_its_set_aside_data_are_the_source_with_log_and_store_elsewhere() {
    let mut cluster = members(2, Formation::Discover).await;
    // On Linux, this is another file system, to which nothing can be renamed.
    let mount = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let has_room =
        rustix::fs::statvfs(mount.path()).is_ok_and(|disk| disk.f_bavail * disk.f_frsize > 512 << 20);
    let store = if has_room {
        mount.path()
    } else {
        cluster.dir.path()
    }
    .join("store");
    let log = cluster.dir.path().join("log");
    for member in &mut cluster.members {
        member
            .settings
            .retain(|setting| !setting.starts_with("--backup-to"));
    }
    set(&mut cluster.members[1], "store-dir", &store);
    set(&mut cluster.members[1], "log-dir", &log);
    cluster.members.iter_mut().for_each(Member::start);
    cluster.members[1].client().put("key", "only here").await.unwrap();
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members[..1]);
    restart(&mut cluster.members).await;

    refuses(&cluster.members[0], "--yes", "on the machine of n1").await;
    let ran = recovers(&cluster.members[1], "--yes", &["revision 2 from the data of n1"]).await;
    assert!(
        !ran.stdout.contains("To go back"),
        "nothing was discarded: {ran:?}"
    );
    all_have(&cluster, "only here").await;
    assert!(store.join("CURRENT").exists() && !cluster.members[1].data_dir.join("store").exists());

    // Now n1 is like a member that has set its data aside, and whose host has lost the new data before sending it.
    kill(&mut cluster.members).await;
    lose_disks(&cluster.members[..1]);
    for dir in [&store, &log, &cluster.members[1].data_dir] {
        remove_present_data(dir);
    }
    restart(&mut cluster.members).await;
    refuses(&cluster.members[0], "--yes", "on the machine of n1").await;
    let old = cluster.members[1].data_dir.join("set-aside-1");
    let question = format!("Recover revision 2 from {}?", old.display());
    recovers(
        &cluster.members[1],
        "--yes",
        &["n1      has set revision", &question],
    )
    .await;
    all_have(&cluster, "only here").await;
}

#[tokio::test]
async fn cluster_serves_without_lost_members_and_takes_them_back() {
    let mut cluster = running(3, Formation::Discover).await;
    kill(&mut cluster.members).await;
    restart(&mut cluster.members[2..]).await;
    let host = &cluster.members[2];
    refuses(host, "--yes --force", "--lost n0,n1").await;
    refuses(host, "--yes --lost n0,n7", "`n7`").await;
    refuses(host, "--yes --lost n0,n1,n2", "n2 answers").await;
    recovers(host, "--yes --lost n0,n1", &["split brain", "serves with n2."]).await;
    has(host, "first").await;
    done(host, "put key second").await;
    let doctor = try_run(&["doctor", "--endpoints", &host.client]).await;
    assert!(
        doctor.stdout.contains("n0") && doctor.stdout.contains("n1"),
        "{doctor:?}"
    );

    // Together they are a quorum of the old cluster. Once they have a leader, only an operator can choose a side.
    cluster.members[2].kill().await;
    restart(&mut cluster.members[..2]).await;
    has(&cluster.members[0], "first").await;
    has(&cluster.members[1], "first").await;
    restart(&mut cluster.members[2..]).await;
    has(&cluster.members[2], "second").await;
    for member in &cluster.members[1..] {
        member.wait_for_log("this is cluster").await;
    }

    kill(&mut cluster.members[..2]).await;
    restart(&mut cluster.members[..2]).await;
    all_have(&cluster, "second").await;
    assert!(cluster.members.iter().all(has_set_aside));
}

#[tokio::test]
async fn disk_that_is_mounted_after_the_recovery_is_set_aside() {
    let mut cluster = running(3, Formation::Discover).await;
    kill(&mut cluster.members).await;
    let unmounted = cluster.dir.path().join("unmounted");
    std::fs::rename(&cluster.members[1].data_dir, &unmounted).unwrap();
    restart(&mut cluster.members[..2]).await;
    recovers(
        &cluster.members[0],
        "--yes",
        &["n2 may have later writes", "serves with n0, n1."],
    )
    .await;
    done(&cluster.members[0], "put key second").await;

    // The old cluster now has two disks of three, and its successor has no leader.
    cluster.members[1].kill().await;
    lose_disks(&cluster.members[1..2]);
    std::fs::rename(unmounted, &cluster.members[1].data_dir).unwrap();
    restart(&mut cluster.members[1..]).await;
    all_have(&cluster, "second").await;
    assert!(cluster.members.iter().all(has_set_aside));
}

#[tokio::test]
async fn disks_from_before_a_recovery_are_led_to_the_backup_of_the_successor() {
    let mut cluster = running(1, Formation::InitialCluster).await;
    recovers(&cluster.members[0], "--at 2 --yes", &["Recovered revision 2"]).await;
    put(&cluster, 0, "second").await;

    refuses(&cluster.members[0], "--at 99 --yes", "after a recovery, it has").await;

    let from = format!("--from {}", backup(&cluster).display());
    let member = &mut cluster.members[0];
    member.kill().await;
    let old_disk = cluster.dir.path().join("old");
    std::fs::rename(member.data_dir.join("set-aside-1"), &old_disk).unwrap();
    member.data_dir = old_disk;
    member.start();
    has(member, "first").await;

    refuses(member, "--yes", &format!("`kvorum recover {from}`")).await;
    recovers(
        member,
        &format!("{from} --yes"),
        &["discarded, up to revision 2 (n0).", "is left as it is"],
    )
    .await;
    has(member, "second").await;
}
