//! The commands show who changed a key, from the cluster and from its backup.

use super::{scratch, text, wait_for_backup};
use crate::cluster::{Cluster, PATIENCE};
use crate::program::{eventually, run, try_run};

#[tokio::test]
async fn authors_are_shown_to_readers_and_outlast_a_compaction_in_the_backup() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let cluster = Cluster::start(1, &["--backup-to", text(&to), "--bcrypt-cost=4"]).await;
    let member = &cluster.members[0];
    wait_for_backup(member, 1).await;

    let words = |command: &'static str, more: &[&'static str]| {
        let mut words: Vec<&str> = command.split(' ').collect();
        if command.ends_with("--from") {
            words.push(text(&to));
        }
        words.extend_from_slice(more);
        words.extend(["--endpoints", member.client.as_str()]);
        words
    };
    let as_user =
        async |user: &'static str, command: &'static str| run(&words(command, &["--user", user])).await;
    for command in [
        "put app/key old",
        "user add root:secret",
        "user add alice:secret",
        "user add guest:secret",
        "role add root",
        "user grant-role root root",
        "user grant-role alice root",
        "auth enable",
    ] {
        run(&words(command, &[])).await;
    }
    let (root, alice) = ("root:secret", "alice:secret");
    as_user(root, "put app/key good").await;
    as_user(alice, "del app/key").await;

    let versions = "2\t-\tPUT\told\n3\tby root\tPUT\tgood\n4\tby alice\tDELETE\n";
    assert_eq!(as_user(root, "history app/key --authors").await, versions);
    assert_eq!(as_user(root, "history app/key --since 3").await, "4\tDELETE\n");
    let json = as_user(root, "history app/key -o json").await;
    assert!(json.contains(r#""author":"alice""#), "{json}");
    for command in [
        "history --prefix app/",
        "diff app/ --since 3",
        "undo app/ --since 3 --dry-run",
    ] {
        let shown = as_user(root, command).await;
        assert!(shown.contains("by alice"), "{shown}");
        let denied = try_run(&words(command, &["--user", "guest:secret"])).await;
        assert!(
            denied.code != Some(0) && !denied.stdout.contains("alice"),
            "{denied:?}"
        );
    }

    as_user(root, "put other 1").await;
    as_user(root, "compact 5").await;
    as_user(root, "put other 2").await;
    eventually("the backup has the last write", PATIENCE, async || {
        let ran = try_run(&words("history other --since 5 --from", &[])).await;
        (ran.stdout == "6\tPUT\t2\n").then_some(())
    })
    .await;
    assert_eq!(
        run(&words("history app/key --authors --from", &[])).await,
        versions
    );
    assert_eq!(run(&words("history app/key -o json --from", &[])).await, json);
    let one = run(&words("history --prefix app/ --since 2 --until 3 --from", &[])).await;
    assert!(
        one.starts_with("3\t") && one.ends_with("good\tby root\n"),
        "{one}"
    );

    try_run(&words("history app/key --since 7d --from", &[]))
        .await
        .failed(1, &["leave out --since"]);
    try_run(&words("history --prefix app/ --since 7d", &["--user", root]))
        .await
        .failed(1, &["`kvorum history", "--from"]);

    let undone = as_user(root, "undo app/ --since 3 --yes --from").await;
    assert!(
        undone.contains("by alice") && undone.contains("Reverted 1 key"),
        "{undone}"
    );
}
