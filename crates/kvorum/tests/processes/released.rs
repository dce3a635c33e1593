//! What released versions stored opens whole, for as long as there is kvorum.
//!
//! `tests/released/COMMIT` holds what the program of that commit wrote: the data directory of a member that was killed,
//! a snapshot, and an export. `sizes` lists the files of the directory, which are kept without the zeros at their ends.
//! A cluster of one with about 70 revisions, compacted at 30: keys with history, deleted ones, a lease with two keys,
//! sessions, users (`root:secret-r`; `alice:secret-a`, who may read `key/`), and authentication on.
//! From 0.3.0 on there is also a large value, and an encrypted continuous backup.
//! From 0.4.0 on, later revisions spread versions and deletions over several tables and value files, `hashkv` is the hash of
//! the whole history, and `standby` holds the directory of a standby that lacks the last write.
//! From 0.5.0 on, revisions have authors, in tables and in the log, and old versions of `replaced/` are in history segments.
//! From 0.6.0 on, `recovered` holds the directory and the backup of another cluster, which `kvorum recover` took back by one write.
//! From 0.7.0 on, `etcd` holds the directory and an export of a member with etcd's flags, whose data is in `member/kvorum`.
//! `tools/release/fixtures` writes all of these.

mod stopped_cluster;

use std::path::{Path, PathBuf};

use crate::cluster::{Cluster, Member, turn};
use crate::http::request;
use crate::member_folder::as_etcd;
use crate::program::{Ran, command, run, try_run};

const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");
const ROOT: &str = "root:secret-r";
/// The releases before 0.5.0, which have neither authors nor history segments.
const WITHOUT_AUTHORS: [&str; 4] = ["12b72f6", "16700545", "454c1b4", "5153b51"];

/// The history of `authors/key`. Only its last version is not in a table, and the user `bob` is deleted after it.
const AUTHORS: &str = "\
69\t-\tPUT\tanonymous
70\tby root\tPUT\tfirst
71\tby bob\tDELETE
72\tby bob\tPUT\tleased
73\tlease expired\tDELETE
90\tby bob\tPUT\tlast
";
/// The history of `replaced/07`. The revisions 84 and 85 are each in a segment.
const REPLACED: &str = "\
83\tby root\tPUT\t1-7
84\tby root\tPUT\t2-7
85\tby root\tPUT\t3-7
86\tby root\tPUT\t4-7
";

/// Every released version whose files are kept.
fn versions() -> Vec<PathBuf> {
    let versions = std::fs::read_dir(RELEASED).unwrap();
    let versions: Vec<PathBuf> = versions.map(|entry| entry.unwrap().path()).collect();
    assert!(!versions.is_empty());
    versions
}

fn has_authors(version: &Path) -> bool {
    !WITHOUT_AUTHORS.iter().any(|commit| version.ends_with(commit))
}

/// Makes the data directory as it was.
fn unpack(version: &Path, to: &Path) {
    for line in std::fs::read_to_string(version.join("sizes")).unwrap().lines() {
        let (bytes, name) = line.split_once(' ').unwrap();
        let to = to.join(name.strip_prefix("member/").unwrap());
        // Git keeps no empty directory.
        if name.ends_with('/') {
            std::fs::create_dir_all(to).unwrap();
            continue;
        }
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::copy(version.join(name), &to).unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(&to).unwrap();
        file.set_len(bytes.parse().unwrap()).unwrap();
    }
}

/// Commands and members write to a backup, so they get a copy.
async fn copy_backup(version: &Path, dir: &Path) -> PathBuf {
    let mut copy = tokio::process::Command::new("cp");
    copy.arg("-R").arg(version.join("backup")).arg(dir);
    assert!(copy.status().await.unwrap().success());
    dir.join("backup")
}

/// A running member with the directory of 0.2.0, below `dir`.
#[cfg(target_os = "linux")]
pub async fn member_at_level_4(dir: &Path) -> Member {
    let mut member = Member::new("a", dir, &["--bcrypt-cost", "4", "--history", "0s"]);
    unpack(&Path::new(RELEASED).join("12b72f6"), &member.data_dir);
    member.start();
    wait_until_ready(&mut member).await;
    member
}

async fn as_user(member: &Member, user: &str, args: &[&str]) -> Ran {
    let mut command = command(args);
    command.args(["--endpoints", &member.client, "--user", user]);
    Ran::of(command).await
}

/// What the member holds is what the released version held.
async fn check_whole(version: &Path, member: &Member) {
    let ask = async |args: &[&str]| {
        let ran = as_user(member, ROOT, args).await;
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
        ran.stdout
    };
    let stored = |name: &str| std::fs::read_to_string(version.join(name)).unwrap();
    assert_eq!(
        ask(&["export", "-", "--include-leased"]).await,
        stored("export.jsonl")
    );
    assert_eq!(ask(&["history", "key/20"]).await, stored("history"));
    if version.join("hashkv").exists() {
        let printed = ask(&["etcdctl", "endpoint", "hashkv"]).await;
        assert_eq!(printed.split_once(", ").unwrap().1, stored("hashkv"));
    }
    if has_authors(version) {
        assert_eq!(ask(&["history", "authors/key", "--authors"]).await, AUTHORS);
        assert_eq!(ask(&["history", "replaced/07", "--authors"]).await, REPLACED);
        assert_eq!(ask(&["get", "replaced/07", "--at", "84"]).await, "2-7\n");
    }
    assert_eq!(
        ask(&["get", "key/20", "--at", "52"]).await.trim_end(),
        "value 3 of 20"
    );
    let compacted = as_user(member, ROOT, &["get", "key/20", "--at", "29"]).await;
    assert!(compacted.stderr.contains("compacted"), "{compacted:?}");
    assert_eq!(ask(&["user", "list"]).await, "alice\nroot\n");
    assert_eq!(ask(&["lease", "list"]).await, "0000000000007abc\n");
    let ttl = ask(&["lease", "ttl", "7abc", "--keys"]).await;
    assert!(ttl.contains("leased/a") && ttl.contains("leased/b"), "{ttl}");

    let nobody = try_run(&["get", "key/20", "--endpoints", &member.client]).await;
    assert!(nobody.stderr.contains("user name is empty"), "{nobody:?}");
    let alice = as_user(member, "alice:secret-a", &["get", "key/20"]).await;
    assert_eq!(alice.stdout.trim_end(), "value 4 of 20", "{alice:?}");
    let alice = as_user(member, "alice:secret-a", &["get", "txn/a"]).await;
    assert!(alice.stderr.contains("permission denied"), "{alice:?}");
}

/// A compaction lets the released segments expire, and keeps each current version with its author.
async fn check_compaction(version: &Path, member: &Member) {
    let ask = async |args: &[&str]| {
        let ran = as_user(member, ROOT, args).await;
        assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
        ran.stdout
    };
    ask(&["compact", "92", "--physical"]).await;
    ask(&["defrag"]).await;

    let export = std::fs::read_to_string(version.join("export.jsonl")).unwrap();
    assert_eq!(ask(&["export", "-", "--include-leased"]).await, export);
    for (key, history) in [("authors/key", AUTHORS), ("replaced/07", REPLACED)] {
        let left = ask(&["history", key, "--authors"]).await;
        assert_eq!(left.trim_end(), history.lines().next_back().unwrap());
    }
}

#[tokio::test]
async fn released_data_directory_opens_whole() {
    for version in versions() {
        let (turn, dir) = (
            turn().await,
            tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
        );
        let mut member = Member::new("a", dir.path(), &["--bcrypt-cost", "4", "--history", "0s"]);
        unpack(&version, &member.data_dir);
        member.start();
        let mut cluster = Cluster::of(vec![member], dir, turn);
        wait_until_ready(&mut cluster.members[0]).await;
        check_whole(&version, &cluster.members[0]).await;
        // Once more, from what this version wrote.
        cluster.members[0].kill().await;
        cluster.members[0].start();
        wait_until_ready(&mut cluster.members[0]).await;
        check_whole(&version, &cluster.members[0]).await;
        if has_authors(&version) {
            check_compaction(&version, &cluster.members[0]).await;
        }
    }
}

#[tokio::test]
async fn released_data_directory_with_etcds_layout_opens_whole() {
    let mut directories: Vec<PathBuf> = versions().iter().map(|version| version.join("etcd")).collect();
    directories.retain(|directory| directory.exists());
    assert!(!directories.is_empty());
    for directory in directories {
        let _turn = turn().await;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut member = Member::new("d", dir.path(), &[]);
        unpack(&directory, &member.data_dir);
        assert!(member.data_dir.join("member/kvorum/identity").exists());
        member.start_as(as_etcd(&member, &[&member]));
        wait_until_ready(&mut member).await;
        let export = run(&["export", "-", "--include-leased", "--endpoints", &member.client]).await;
        assert_eq!(
            export,
            std::fs::read_to_string(directory.join("export.jsonl")).unwrap()
        );
        member.client().put("after", "upgraded").await.unwrap();
    }
}

#[tokio::test]
async fn released_snapshot_and_export_are_read_whole() {
    for version in versions() {
        let (turn, dir) = (
            turn().await,
            tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
        );
        let settings = ["--bcrypt-cost", "4", "--history", "0s"];
        let (restored, empty) = (
            Member::new("restored", dir.path(), &settings),
            Member::new("empty", dir.path(), &settings),
        );
        let snapshot = version.join("snapshot");
        let to = restored.data_dir.to_str().unwrap();
        let restore = [
            "restore",
            snapshot.to_str().unwrap(),
            "--data-dir",
            to,
            "--name",
            "restored",
            "--keep-revisions",
        ];
        run(&restore).await;
        let mut cluster = Cluster::of(vec![restored, empty], dir, turn);
        for member in &mut cluster.members {
            member.start();
            wait_until_ready(member).await;
        }
        check_whole(&version, &cluster.members[0]).await;

        let at = cluster.members[1].client.as_str();
        let export = version.join("export.jsonl");
        run(&[
            "import",
            export.to_str().unwrap(),
            "--include-leased",
            "--endpoints",
            at,
        ])
        .await;
        let again = run(&["export", "-", "--include-leased", "--endpoints", at]).await;
        assert_eq!(again, std::fs::read_to_string(export).unwrap());
    }
}

#[tokio::test]
async fn released_backup_is_restored_whole() {
    let mut versions = versions();
    versions.retain(|version| version.join("backup").exists());
    assert!(!versions.is_empty());
    for version in versions {
        let _turn = turn().await;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let backup = copy_backup(&version, dir.path()).await;
        let key = version.join("backup-key");
        let source = [
            backup.to_str().unwrap(),
            "--backup-key-file",
            key.to_str().unwrap(),
        ];
        run(&[&["backup", "verify"][..], &source].concat()).await;

        let mut member = Member::new("r", dir.path(), &["--bcrypt-cost", "4", "--history", "0s"]);
        let target = ["--name", "r", "--data-dir", member.data_dir.to_str().unwrap()];
        run(&[&["restore", "--keep-revisions"][..], &source, &target].concat()).await;
        member.start();
        wait_until_ready(&mut member).await;
        check_whole(&version, &member).await;
    }
}

#[tokio::test]
async fn released_backup_is_restored_on_both_sides_of_a_recovery_and_continued() {
    let mut recoveries: Vec<PathBuf> = versions()
        .iter()
        .map(|version| version.join("recovered"))
        .collect();
    recoveries.retain(|recovered| recovered.exists());
    assert!(!recoveries.is_empty());
    for recovered in recoveries {
        let _turn = turn().await;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let backup = copy_backup(&recovered, dir.path()).await.display().to_string();
        let key = format!("--backup-key-file={}", recovered.join("backup-key").display());
        run(&["backup", "verify", "--all", &backup, &key]).await;
        let listed = run(&["backup", "list", &backup, &key]).await;
        assert!(listed.contains("before a recovery"), "{listed}");

        let predecessor = restored("predecessor", dir.path(), &[&backup, &key, "--at=3"]).await;
        assert_eq!(value(&predecessor, "before").await, "discarded\n");
        let successor = restored("successor", dir.path(), &[&backup, &key]).await;
        assert_eq!(value(&successor, "before").await, "kept\n");
        assert_eq!(value(&successor, "after").await, "recovered\n");

        let mut member = Member::new("c", dir.path(), &["--backup-to", &backup, &key]);
        unpack(&recovered, &member.data_dir);
        member.start();
        wait_until_ready(&mut member).await;
        assert_eq!(value(&member, "after").await, "recovered\n");
        member.client().put("after", "upgraded").await.unwrap();
        let at = format!("--at={}", member.client().status().await.unwrap().revision);
        crate::program::eventually("the backup has the write", crate::cluster::PATIENCE, async || {
            let verified = try_run(&["backup", "verify", &backup, &key, &at]).await;
            (verified.code == Some(0)).then_some(())
        })
        .await;
    }
}

/// A running member with the state that these arguments of `kvorum restore` select.
async fn restored(name: &str, dir: &Path, source: &[&str]) -> Member {
    let mut member = Member::new(name, dir, &[]);
    let restore = [
        "restore",
        "--name",
        name,
        "--data-dir",
        member.data_dir.to_str().unwrap(),
    ];
    run(&[&restore[..], source].concat()).await;
    member.start();
    wait_until_ready(&mut member).await;
    member
}

async fn value(member: &Member, key: &str) -> String {
    run(&["get", key, "--endpoints", &member.client]).await
}

#[tokio::test]
async fn released_standby_catches_up_and_takes_over() {
    let mut versions = versions();
    versions.retain(|version| version.join("standby").exists());
    assert!(!versions.is_empty());
    for version in versions {
        let _turn = turn().await;
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let settings = ["--bcrypt-cost", "4", "--history", "0s"];
        let mut primary = Member::new("a", dir.path(), &settings);
        let mut standby = Member::new("b", dir.path(), &settings);
        unpack(&version, &primary.data_dir);
        unpack(&version.join("standby"), &standby.data_dir);

        // The primary is still down, so this value comes from the standby's own files.
        start_site(&mut standby, &primary);
        let read = ["get", "key/20", "--serializable"];
        assert_eq!(once_it_works(&standby, &read).await, "value 4 of 20\n");

        start_site(&mut primary, &standby);
        once_it_works(&standby, &["get", "after/auth"]).await;
        once_it_works(&standby, &["promote"]).await;
        check_whole(&version, &standby).await;
        once_it_works(&standby, &["put", "after/switch", "yes"]).await;
        assert_eq!(once_it_works(&primary, &["get", "after/switch"]).await, "yes\n");
    }
}

fn start_site(member: &mut Member, other: &Member) {
    let mut command = member.command(&["--standby-of", &other.client]);
    command.env("KVORUM_STANDBY_USER", ROOT);
    member.start_as(command);
}

/// Retries a command as root until it succeeds, and returns its output.
async fn once_it_works(member: &Member, args: &[&str]) -> String {
    crate::program::eventually(&args.join(" "), crate::cluster::PATIENCE, async || {
        let ran = as_user(member, ROOT, args).await;
        (ran.code == Some(0)).then_some(ran.stdout)
    })
    .await
}

async fn wait_until_ready(member: &mut Member) {
    crate::program::eventually("the member is ready", crate::cluster::PATIENCE, async || {
        member.is_running();
        let answer = request("GET", &member.client, "/readyz", b"").await.ok()?;
        (answer.0 == 200).then_some(())
    })
    .await;
}
