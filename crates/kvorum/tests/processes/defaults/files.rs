//! Imports, exports and folders neither lose nor reveal values by accident.

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use crate::inspect::Shell;
use crate::terminal::Terminal;

#[tokio::test]
async fn import_reads_a_file_whole_or_refuses_it() {
    let shell = Shell::start(&[]).await;
    list_without_values_needs_a_flag(&shell).await;
    unknown_shape_is_refused(&shell).await;
    pages_of_the_http_api_are_read(&shell).await;
}

#[tokio::test]
async fn export_and_import_make_no_lock_permanent() {
    // The check for leases must not depend on a whole batch fitting into a transaction.
    let shell = Shell::start(&["--max-txn-ops", "1"]).await;
    shell.run("kvorum put port old").await;
    shell.run("kvorum put lock held --ttl 1h").await;
    let port = "{\"key\":\"port\",\"value\":\"old\"}\n";

    let exported = shell.try_run("kvorum export").await;
    assert_eq!(exported.stdout, port);
    assert!(exported.stderr.contains("left out 1 key"), "{exported:?}");
    assert_eq!(shell.run("kvorum export --skip-leased").await, port);
    let all = shell.run("kvorum export --include-leased").await;
    assert_eq!(all, format!("{{\"key\":\"lock\",\"value\":\"held\"}}\n{port}"));

    for (flag, words, keeps_lease) in [
        ("--dry-run --timeout 30s", "left out 1 key", true),
        ("", "left out 1 key", true),
        ("--skip-leased", "imported 1 record", true),
        ("--include-leased", "imported 2 records", false),
    ] {
        let ran = shell
            .try_run_with_input(&format!("kvorum import - {flag}"), &all)
            .await;
        assert!(
            ran.code == Some(0) && ran.stderr.contains(words),
            "{flag}: {ran:?}"
        );
        let lock = shell.client.get("lock").await.unwrap().unwrap();
        assert_eq!(lock.lease != 0, keeps_lease, "{flag}");
    }
}

#[tokio::test]
async fn apply_prints_values_only_on_a_terminal_or_on_request() {
    let shell = Shell::start(&[]).await;
    let folder = TempDir::new().unwrap();
    for name in ["added", "changed"] {
        fs::write(folder.path().join(name), "new\nsecret\n").unwrap();
    }
    shell.fill(["a/changed", "a/deleted"], "old secret").await;
    let apply = format!("kvorum apply '{}' --prefix a/ --prune", folder.path().display());

    for (flags, shows_values) in [
        ("--check", false),
        ("--dry-run -o json", false),
        ("--check --show-values", true),
        ("--dry-run -o json --show-values", true),
    ] {
        let ran = shell.try_run(&format!("{apply} {flags}")).await;
        assert!(ran.stdout.contains("a/deleted"), "{ran:?}");
        assert_eq!(format!("{ran:?}").contains("secret"), shows_values, "{ran:?}");
    }
    let (_, screen) = Terminal::start(shell.command(&format!("{apply} --check")))
        .end()
        .await;
    assert!(screen.contains("old secret"), "{screen}");
    assert_eq!(shell.run(&apply).await, "+ a/added\n~ a/changed\n- a/deleted\n");
}

#[tokio::test]
async fn apply_prunes_no_key_where_git_refuses_the_folder() {
    let shell = Shell::start(&[]).await;
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join(".git"), "gitdir: missing").unwrap();
    fs::write(folder.path().join("port"), "new").unwrap();
    shell.fill(["a/host", "a/port"], "old").await;
    let apply = format!("kvorum apply '{}' --prefix a/", folder.path().display());

    for flags in ["--prune", "--prune --dry-run"] {
        let ran = shell.try_run(&format!("{apply} {flags}")).await;
        ran.failed(2, &["`a/host`", "--no-git"]);
    }
    assert_eq!(shell.values("a/").await, "old old");
    shell.run(&apply).await;
    shell.run(&format!("{apply} --prune --no-git")).await;
    assert_eq!(shell.values("a/").await, "new");
    // A prune that deletes nothing needs no git.
    shell.run(&format!("{apply} --prune")).await;
}

async fn list_without_values_needs_a_flag(shell: &Shell) {
    shell.fill(["a", "b"], "v").await;
    let keys_only = r#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"Yg=="}]}"#;
    for line in ["kvorum import - --batch 1", "kvorum import - --dry-run"] {
        let ran = shell.try_run_with_input(line, keys_only).await;
        ran.failed(2, &["`a`", "--allow-empty-values"]);
    }
    assert_eq!(shell.values("").await, "v v");

    // etcdctl also prints no value if it is empty.
    let one_empty = r#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"Yg==","value":"MQ=="}]}"#;
    for (line, input, stored) in [
        ("kvorum import -", one_empty, " 1"),
        ("kvorum import - --allow-empty-values", keys_only, " "),
    ] {
        let ran = shell.try_run_with_input(line, input).await;
        assert_eq!(shell.values("").await, stored, "{ran:?}");
    }
}

async fn unknown_shape_is_refused(shell: &Shell) {
    for input in [
        r#"{"revision":2,"items":[{"key":"k","value":"v"}]}"#,
        r#"{"revision":2,"count":5}"#,
    ] {
        let ran = shell.try_run_with_input("kvorum import -", input).await;
        ran.failed(2, &["nothing was imported", "formats"]);
    }
}

async fn pages_of_the_http_api_are_read(shell: &Shell) {
    let first = r#"{"revision":2,"keys":[{"key":"p/a","value":"1","version":1}],"next":"2.cC9h"}"#;
    let last = json!({"revision": 2, "keys": [
        {"key": "p/b", "value": "2"},
        {"key": "p/lock", "value": "held", "lease": "694d7f3c0a1b2c3d"},
    ]});
    for (input, stored, is_partial) in [
        (first.to_owned(), "1", true),
        (format!("{first}{last}"), "1 2", false),
    ] {
        let ran = shell.try_run_with_input("kvorum import -", &input).await;
        assert_eq!(shell.values("p/").await, stored, "{ran:?}");
        assert_eq!(ran.stderr.contains("only a part"), is_partial, "{ran:?}");
    }
}
