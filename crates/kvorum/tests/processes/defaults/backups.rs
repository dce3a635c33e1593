//! Backups stay private, and what is verified or recovered from them is what the operator meant.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tokio::process::Command;

use crate::cluster::{Member, PATIENCE, turn};
use crate::damage::{can_mount, with_mount};
use crate::lost_files::shell;
use crate::program::{Ran, clean, command, eventually};
use crate::sites::{done, scratch};
use crate::terminal::Terminal;

/// A cluster of one whose backup has stood still since its release, with a predecessor from before a recovery.
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/84d3af61/recovered");
const ROOT: &str = "--user root:pw";

/// That member, not started. Its backup and key are in `dir`.
async fn released_member(dir: &Path) -> Member {
    let copy = format!("cp -R '{RELEASED}'/* . && chmod -R u=rwX,go=rX backup");
    shell(dir, &copy).await;
    for line in fs::read_to_string(dir.join("sizes")).unwrap().lines() {
        let (bytes, name) = line.split_once(' ').unwrap();
        let file = fs::OpenOptions::new().write(true).open(dir.join(name)).unwrap();
        file.set_len(bytes.parse().unwrap()).unwrap();
    }
    let to = format!("--backup-to={}/backup", dir.display());
    let key = format!("--backup-key-file={}/backup-key", dir.display());
    let mut member = Member::new("c", dir, &[&to, &key, "--bcrypt-cost=4"]);
    member.data_dir = dir.join("member");
    member
}

/// A running member with the settings in `a.toml`, and a full backup in `backup`.
async fn configured_member(dir: &Path) -> Member {
    let mut member = Member::new("a", dir, &[]);
    let settings = format!(
        "name = 'a'\ndata-dir = 'a'\nlisten-client = '{}'\nlisten-peer = '{}'\nbackup-to = 'backup'\nbcrypt-cost = 4\n",
        member.client, member.peer
    );
    fs::write(dir.join("a.toml"), settings).unwrap();
    member.start_as(within(dir, "serve --config a.toml"));
    member.wait_for_log("stored a full backup").await;
    member
}

fn within(dir: &Path, words: &str) -> Command {
    let mut command = command(words.split_whitespace());
    command.current_dir(dir);
    command
}

async fn run_in(dir: &Path, words: &str) -> Ran {
    Ran::of(within(dir, words)).await
}

/// The command succeeds, and prints `expected` on either stream.
async fn passes(dir: &Path, words: &str, expected: &str) -> Ran {
    let ran = run_in(dir, words).await;
    let is_printed = ran.stdout.contains(expected) || ran.stderr.contains(expected);
    assert!(ran.code == Some(0) && is_printed, "{words}: {ran:?}");
    ran
}

/// Writes a key, and returns its revision once the backup has it.
async fn back_up_a_write(member: &Member) -> i64 {
    let client = member.client();
    let revision = client.put("key", "value").await.unwrap().header.unwrap().revision;
    eventually("the backup has the write", PATIENCE, async || {
        (client.inspect().backup().await.ok()?.revision >= revision).then_some(revision)
    })
    .await
}

async fn enable_authentication(member: &Member) {
    for words in ["user add root:pw", "user grant-role root root", "auth enable"] {
        done(member, words).await;
    }
}

/// The modes of everything below `dir`, in octal.
fn modes_below(dir: &Path) -> BTreeSet<String> {
    let mut modes = BTreeSet::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        modes.extend(mode_of(&entry.path()));
        modes.extend(modes_below(&entry.path()));
    }
    modes
}

fn mode_of(path: &Path) -> Option<String> {
    Some(format!("{:o}", path.metadata().ok()?.mode() & 0o7777))
}

async fn wait_for_modes(dir: &Path, expected: [&str; 2]) {
    eventually(
        &format!("the backup has the modes {expected:?}"),
        PATIENCE,
        async || (modes_below(dir) == expected.map(String::from).into()).then_some(()),
    )
    .await;
}

#[tokio::test]
async fn old_and_new_files_are_private_unless_the_directory_is_shared_with_its_group() {
    let (_turn, dir) = (turn().await, scratch());
    let mut member = released_member(dir.path()).await;
    let backup = dir.path().join("backup");
    member.start();
    back_up_a_write(&member).await;
    wait_for_modes(&backup, ["600", "700"]).await;
    assert_eq!(mode_of(&backup).unwrap(), "755");

    shell(dir.path(), "chmod 2750 backup").await;
    back_up_a_write(&member).await;
    wait_for_modes(&backup, ["640", "2750"]).await;
}

#[tokio::test]
async fn stuck_backup_fails_the_verification_with_and_without_a_login() {
    let (_turn, dir) = (turn().await, scratch());
    let dir = dir.path();
    let mut member = released_member(dir).await;
    let backup = dir.join("backup");
    if !can_mount(&backup).await {
        return;
    }
    member.start_as(with_mount(
        "-o bind,ro \"$0\"",
        &backup,
        member.command(&[]).as_std(),
    ));
    eventually("doctor finds the backup stale", PATIENCE, async || {
        let checkup = member.client().inspect().checkup(Default::default()).await.ok()?;
        let mut findings = checkup.findings.into_iter();
        findings.find(|finding| finding.code == "backup-stale")
    })
    .await;

    let verify = "backup verify --backup-key-file backup-key";
    let of_cluster = format!("{verify} --endpoints {}", member.client);
    run_in(dir, &of_cluster).await.failed(1, &["is intact", "stale"]);
    passes(dir, &format!("{of_cluster} --at 3"), "not checked").await;
    enable_authentication(&member).await;
    let anonymous = run_in(dir, &format!("{of_cluster} backup")).await;
    anonymous.failed(1, &["is intact", "stale"]);
    assert!(
        anonymous
            .stderr
            .contains("not checked whether the backup is this cluster's")
    );

    // The members report nothing about a location that they have left.
    member.kill().await;
    member.settings.clear();
    member.start();
    done(&member, &format!("put key value {ROOT}")).await;
    run_in(dir, &format!("{of_cluster} backup {ROOT}"))
        .await
        .failed(1, &["stale"]);
}

#[tokio::test]
async fn location_is_compared_only_with_a_running_cluster_on_the_command_line() {
    let (_turn, dir) = (turn().await, scratch());
    let dir = dir.path();
    let mut member = configured_member(dir).await;
    let endpoints = format!("--endpoints {}", member.client);
    let foreign = format!("cp -R '{RELEASED}/backup' foreign && cp '{RELEASED}/backup-key' .");
    shell(dir, &foreign).await;

    let foreign = "backup verify foreign --backup-key-file backup-key";
    for cluster in [&endpoints, "--config a.toml"] {
        run_in(dir, &format!("{foreign} {cluster}"))
            .await
            .failed(1, &["another cluster"]);
        let own = passes(dir, &format!("backup verify backup {cluster}"), "verified").await;
        assert!(!own.stderr.contains("not checked"), "{own:?}");
    }
    let mut archive = within(dir, foreign);
    archive.env("KVORUM_ENDPOINTS", &member.client);
    let archive = Ran::of(archive).await;
    assert!(
        archive.code == Some(0) && archive.stderr.contains("not checked"),
        "{archive:?}"
    );

    enable_authentication(&member).await;
    passes(
        dir,
        "backup verify --config a.toml",
        "not checked whether the backup is this cluster's",
    )
    .await;
    member.kill().await;
    passes(
        dir,
        "backup verify --config a.toml --timeout 100ms",
        "not checked",
    )
    .await;
}

#[tokio::test]
async fn recovery_changes_no_account_without_a_choice_and_follows_either() {
    let (_turn, dir) = (turn().await, scratch());
    let dir = dir.path();
    let mut member = configured_member(dir).await;
    done(&member, "user add bob:pw").await;
    let good = back_up_a_write(&member).await;
    let recover = format!("recover --config a.toml --at {good} {ROOT}");
    let users = format!("user list --endpoints {} {ROOT}", member.client);

    // The accounts change while the operator reads the plan.
    let mut terminal = Terminal::start(within(dir, &recover));
    terminal.wait_for("[y/N]").await;
    done(&member, "user delete bob").await;
    enable_authentication(&member).await;
    let (code, screen) = terminal.answer("y").await;
    assert!(
        code == Some(1) && screen.contains("--accounts newest"),
        "{screen}"
    );

    let refused = run_in(dir, &format!("{recover} --yes --force")).await;
    refused.failed(1, &["--accounts newest", "--accounts source"]);
    assert!(refused.stdout.contains("come back: bob"), "{refused:?}");
    passes(dir, &format!("{recover} --dry-run"), "would be off").await;

    passes(
        dir,
        &format!("{recover} --yes --accounts newest"),
        "changed after the source: root",
    )
    .await;
    assert_eq!(passes(dir, &users, "").await.stdout, "root\n");
    assert!(member.client().get("key").await.is_err());

    // Without the disk, only the backup has the newest accounts.
    member.kill().await;
    fs::remove_dir_all(&member.data_dir).unwrap();
    fs::create_dir(&member.data_dir).unwrap();
    let mut terminal = Terminal::start(within(dir, &recover));
    terminal.wait_for("those of the backup's latest state").await;
    terminal.wait_for("[newest/source]").await;
    terminal.type_in("source\n");
    terminal.wait_for("[y/N]").await;
    let (code, screen) = terminal.answer("y").await;
    assert_eq!(code, Some(0), "{screen}");
    member.start_as(within(dir, "serve --config a.toml"));
    assert_eq!(done(&member, "user list").await.stdout, "bob\n");
}

#[tokio::test]
async fn undo_has_the_same_plan_from_the_history_a_backup_and_a_snapshot() {
    let (_turn, dir) = (turn().await, scratch());
    let dir = dir.path();
    let member = configured_member(dir).await;
    let client = member.client();
    for key in ["f/lost", "f/conflict", "f/changed", "f/deleted"] {
        client.put(key, "old").await.unwrap();
    }
    done(&member, "del f/lost").await;
    client.put("f/conflict", "mistake").await.unwrap();
    for key in ["f/conflict", "f/changed", "f/created"] {
        client.put(key, "later").await.unwrap();
    }
    done(&member, "del f/deleted").await;
    back_up_a_write(&member).await;
    let endpoints = format!("--endpoints {}", member.client);
    passes(dir, &format!("snapshot save snapshot {endpoints}"), "").await;

    done(&member, "role add reader").await;
    done(&member, "role grant-permission reader read f/ --prefix").await;
    done(&member, "user add reader:pw").await;
    done(&member, "user grant-role reader reader").await;
    enable_authentication(&member).await;

    let undo = format!("undo f/ --since 5 --until 7 {endpoints}");
    for source in ["", "--from backup", "--from snapshot"] {
        for (user, expected) in [
            ("root", ["changed_after_until\tf/conflict", "restore\tf/lost"]),
            ("reader", ["not_permitted\tf/conflict", "not_permitted\tf/lost"]),
        ] {
            let plan = passes(
                dir,
                &format!("{undo} {source} --dry-run --all --user {user}:pw"),
                "",
            )
            .await;
            let keys: Vec<&str> = plan
                .stdout
                .lines()
                .filter_map(|line| line.strip_prefix("plan\t"))
                .collect();
            assert_eq!(keys, expected, "{source}");
        }
    }
    passes(
        dir,
        &format!("{undo} --from backup --force --yes {ROOT}"),
        "Reverted 2 keys",
    )
    .await;
    done(&member, &format!("auth disable {ROOT}")).await;
    let records = member.local_records("f/").await.into_iter();
    let values: Vec<_> = records.map(|record| record.value).collect();
    assert_eq!(values, ["later", "old", "later", "old"]);
}

#[tokio::test]
async fn error_about_credentials_names_the_members_file() {
    let dir = scratch();
    let etc = dir.path().join("etc");
    if !can_mount(&etc).await {
        return;
    }
    // With half of a key, the command sends no request.
    let variables =
        "KVORUM_BACKUP_TO=s3://backups/prod\nAWS_ENDPOINT_URL=http://127.0.0.1:1\nAWS_ACCESS_KEY_ID=member\n";
    fs::write(etc.join("kvorum.env"), variables).unwrap();
    let mount = format!("--bind '{}'", etc.display());
    let mut list = with_mount(&mount, Path::new("/etc"), command(["backup", "list"]).as_std());
    clean(&mut list);
    list.envs([
        ("AWS_ACCESS_KEY_ID", "caller"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]);
    Ran::of(list)
        .await
        .failed(1, &["AWS_SECRET_ACCESS_KEY", "in /etc/kvorum.env", "instead of"]);
}
