//! `apply`, and `export` to a folder.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;

use fastrand::Rng;
use kvorum_client::proto::etcd::{AlarmMember, AlarmType};
use kvorum_client::{Op, Txn};
use tempfile::TempDir;
use tokio::io::AsyncReadExt;

use super::{Shell, suggested};

#[tokio::test]
async fn folders_are_applied_and_exported() {
    let shell = Shell::start(&["--max-txn-ops", "100"]).await;
    only_differences_are_written_and_can_be_undone(&shell).await;
    doubtful_prunes_are_refused(&shell).await;
    several_transactions_need_consent(&shell).await;
    invisible_bytes_are_named(&shell).await;
    for seed in 0..kvorum_testkit::scaled(6) {
        export_then_apply_changes_nothing(&shell, seed).await;
        concurrent_update_is_not_lost(&shell, seed).await;
    }
}

#[tokio::test]
async fn dry_runs_find_a_lack_of_room_and_raise_no_alarm() {
    let shell = Shell::start(&["--quota-bytes=1000000", "--quota-alarm-stays=true"]).await;
    let value = "v".repeat(1_200_000);
    let (small, large) = (folder_with(["port"], "1"), folder_with(["port"], &value));
    let records = shell.cluster.dir.path().join("records");
    fs::write(&records, format!(r#"{{"key": "a/port", "value": "{value}"}}"#)).unwrap();
    let revision = shell.fill(["a/port"], "0").await;

    for line in [
        apply(&large, "--prefix a/ --dry-run"),
        format!("kvorum import '{}' --dry-run --timeout 30s", records.display()),
    ] {
        shell.try_run(&line).await.failed(1, &["space exceeded"]);
    }
    let fitting = apply(&small, "--prefix a/ --dry-run");
    shell.run(&fitting).await;
    assert!(shell.client.alarms().await.unwrap().alarms.is_empty());
    assert_eq!(shell.fill(["other"], "0").await, revision + 1);

    let alarm = AlarmMember {
        member_id: shell.client.etcd_status().await.unwrap().leader,
        alarm: AlarmType::Nospace.into(),
    };
    shell.client.raise_alarm(alarm).await.unwrap();
    shell.try_run(&fitting).await.failed(1, &["space exceeded"]);
}

fn folder_with(names: impl IntoIterator<Item = impl AsRef<str>>, content: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    for name in names {
        fs::write(folder.path().join(name.as_ref()), content).unwrap();
    }
    folder
}

fn apply(folder: &TempDir, options: &str) -> String {
    format!("kvorum apply '{}' {options}", folder.path().display())
}

/// The values of a prefix, by the rest of their keys.
async fn stored(shell: &Shell, prefix: &str) -> BTreeMap<String, Vec<u8>> {
    let read = shell
        .client
        .commit(Txn::new().then(Op::get_prefix(prefix)))
        .await
        .unwrap();
    let name = |key: &[u8]| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
    read.records
        .iter()
        .map(|record| (name(&record.key), record.value.to_vec()))
        .collect()
}

async fn only_differences_are_written_and_can_be_undone(shell: &Shell) {
    let folder = folder_with(["added", "changed", "leased", "same"], "new");
    fs::write(folder.path().join(".gitignore"), "secret").unwrap();
    shell.run("kvorum put a/leased old --ttl 1h").await;
    shell.run("kvorum put a/worker old --ttl 1h").await;
    shell.fill(["a/changed", "a/extra", "a/secret"], "old").await;
    let revision = shell.fill(["a/same"], "new").await;
    let before = stored(shell, "a/").await;

    let plan = shell
        .run(&apply(&folder, "--prefix a/ --dry-run --show-values"))
        .await;
    assert_eq!(plan, "+ a/added\tnew\n~ a/changed\told -> new\n");
    let check = apply(&folder, "--prefix a/ --prune --check");
    assert_eq!(shell.try_run(&check).await.code, Some(1));
    assert_eq!(stored(shell, "a/").await, before);

    let applied = shell
        .try_run(&apply(&folder, "--prefix a/ --prune --show-values"))
        .await;
    assert_eq!(applied.stdout, format!("{plan}- a/extra\told\n"));
    assert!(applied.stderr.contains("skipped a/leased"), "{applied:?}");
    assert_eq!(shell.json(&check).await["compared_revision"], revision + 1);

    shell.run(&format!("{} --yes", suggested(&applied.stderr))).await;
    assert_eq!(stored(shell, "a/").await, before);
}

async fn doubtful_prunes_are_refused(shell: &Shell) {
    for (file, prefix, cause) in [
        (".gitkeep", "a/", "no files"),
        ("port", "''", "empty prefix"),
        ("port", "a", "slash"),
    ] {
        let folder = folder_with([file], "");
        let line = apply(&folder, &format!("--prune --prefix {prefix}"));
        shell.try_run(&line).await.failed(2, &[cause]);
    }
}

async fn several_transactions_need_consent(shell: &Shell) {
    let folder = folder_with((0..101).map(|n| n.to_string()), "v");
    shell
        .try_run(&apply(&folder, "--prefix b/"))
        .await
        .failed(1, &["nothing was written", "--in-batches"]);

    shell
        .try_run(&apply(&folder, "--prefix b/ --dry-run"))
        .await
        .failed(1, &["would fail", "--in-batches"]);
    shell
        .run(&apply(&folder, "--prefix b/ --dry-run --in-batches"))
        .await;

    let in_batches = apply(&folder, "--prefix b/ --in-batches");
    let large = folder.path().join("large");
    fs::write(&large, vec![0_u8; 3 << 20]).unwrap();
    for flag in ["--dry-run", ""] {
        shell
            .try_run(&format!("{in_batches} {flag}"))
            .await
            .failed(1, &["b/large", "too large"]);
    }
    assert!(stored(shell, "b/").await.is_empty());

    fs::remove_file(large).unwrap();
    let applied = shell.json(&in_batches).await;
    assert_eq!(stored(shell, "b/").await.len(), 101);
    shell
        .run(&format!("{} --yes", applied["undo"][0].as_str().unwrap()))
        .await;
    assert!(stored(shell, "b/").await.is_empty());
}

async fn invisible_bytes_are_named(shell: &Shell) {
    for (content, cause) in [
        ("a\r\n", "CRLF"),
        ("\u{feff}a", "byte order mark"),
        ("a\n\n", "empty lines"),
    ] {
        let folder = folder_with(["port"], content);
        let ran = shell.try_run(&apply(&folder, "--prefix c/")).await;
        assert!(ran.stderr.contains(cause), "{ran:?}");
        assert_eq!(stored(shell, "c/").await["port"], content.as_bytes());
    }
}

async fn export_then_apply_changes_nothing(shell: &Shell, seed: u64) {
    const NAMES: [&str; 10] = ["a", "a/", "b c/", ".d", "-", "*", "\\", "\n", "键", "..e/"];
    const CONTENTS: [&[u8]; 7] = [b"text", b" ", b"\n", b"\r\n", b"\0", b"\xff\xfe", b"\xef\xbb\xbf"];
    let mut random = Rng::with_seed(seed);
    let prefix = format!("exported/{seed}/");
    let mut txn = Txn::new();
    for n in 0..random.usize(1..100) {
        let path: String = (0..random.usize(..6))
            .map(|_| random.choice(NAMES).unwrap())
            .collect();
        let parts: Vec<&[u8]> = (0..random.usize(..6))
            .map(|_| random.choice(CONTENTS).unwrap())
            .collect();
        txn = txn.then(Op::put(format!("{prefix}{path}{n}"), parts.concat()));
    }
    shell.client.commit(txn).await.unwrap();
    let permanent = stored(shell, &prefix).await;
    shell.run(&format!("kvorum put {prefix}leased v --ttl 1h")).await;

    let outer = TempDir::new().unwrap();
    let folder = format!("'{}/new/'", outer.path().display());
    let exported = shell
        .json(&format!("kvorum export {folder} --prefix {prefix}"))
        .await;
    let plan = shell
        .run(&format!("kvorum apply {folder} --prefix {prefix} --prune"))
        .await;
    assert_eq!(plan, "", "seed {seed}");

    let copy = format!("copied/{seed}/");
    let copied = shell
        .json(&format!("kvorum apply {folder} --prefix {copy}"))
        .await;
    assert_eq!(copied["compared_revision"], exported["revision"], "seed {seed}");
    assert_eq!(stored(shell, &copy).await, permanent, "seed {seed}");
}

/// `apply` prints its plan before it writes. A plan that is larger than a pipe holds it there, while another client writes.
async fn concurrent_update_is_not_lost(shell: &Shell, seed: u64) {
    let prefix = format!("raced/{seed}/");
    let names = |kind: &'static str| (0..20).map(move |n| format!("{kind}-{n}"));
    let folder = folder_with(names("added").chain(names("changed")), &"\u{1}".repeat(6000));
    let old = names("changed").chain(names("deleted"));
    shell.fill(old.map(|name| format!("{prefix}{name}")), "old").await;

    let mut command = shell.command(&apply(
        &folder,
        &format!("--prefix {prefix} --prune --show-values -o json"),
    ));
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();

    let kind = ["added", "changed", "deleted", "unplanned", "changed"][seed as usize % 5];
    let name = format!("{kind}-{}", Rng::with_seed(seed).usize(..20));
    let key = format!("{prefix}{name}");
    let update = if seed % 5 == 4 {
        Op::delete(key)
    } else {
        Op::put(key, "theirs")
    };
    shell.client.commit(Txn::new().then(update)).await.unwrap();
    let before = stored(shell, &prefix).await;

    let code = child.wait_with_output().await.unwrap().status.code();
    let after = stored(shell, &prefix).await;
    assert_eq!(after.get(&name), before.get(&name), "seed {seed}");
    let is_conflict = kind != "unplanned";
    assert_eq!(code, Some(i32::from(is_conflict)), "seed {seed}");
    assert_eq!(after == before, is_conflict, "seed {seed}");
}
