//! Restored and empty members neither reuse revisions nor serve apart.

use std::fs;

use kvorum_client::proto::etcd::RangeRequest;
use serde_json::Value;

use crate::cluster::{Cluster, Member, SHORT_TIMERS};
use crate::member_list::{initial_cluster, takes_part, three};
use crate::program::{run, try_run};

const SAVED_REVISION: i64 = 3;

/// A snapshot in which `k` was written twice, and its stopped cluster, which holds the file.
async fn snapshot() -> (String, Cluster) {
    let mut old = Cluster::start(1, &[]).await;
    let file = old.dir.path().join("snapshot").display().to_string();
    let member = &mut old.members[0];
    for value in ["first", "second"] {
        member.client().put("k", value).await.unwrap();
    }
    run(&["snapshot", "save", &file, "--endpoints", &member.client]).await;
    member.kill().await;
    (file, old)
}

/// Restores `source` for `member`, and returns the revision from which it goes on.
async fn restore(source: &str, member: &Member, flags: &[&str]) -> i64 {
    let dir = member.data_dir.to_str().unwrap();
    let command = [
        "restore",
        source,
        "--name",
        &member.name,
        "--data-dir",
        dir,
        "-ojson",
    ];
    let report: Value = serde_json::from_str(&run(&[&command, flags].concat()).await).unwrap();
    assert_eq!(report["revision"], SAVED_REVISION);
    report["new_revision"].as_i64().unwrap()
}

async fn has_history(member: &Member) -> bool {
    let first = RangeRequest {
        key: "k".into(),
        revision: SAVED_REVISION - 1,
        ..RangeRequest::default()
    };
    assert_eq!(member.client().get("k").await.unwrap().unwrap().value, "second");
    member.client().range(first).await.is_ok()
}

/// Members `a` and `b` that list each other and are not started, with their `--initial-cluster`.
fn pair(old: &Cluster) -> ([Member; 2], String) {
    let mut members = ["a", "b"].map(|name| Member::new(name, old.dir.path(), &SHORT_TIMERS));
    let list = format!("--initial-cluster=a={},b={}", members[0].peer, members[1].peer);
    for member in &mut members {
        member.settings.push(list.clone());
    }
    (members, list)
}

#[tokio::test]
async fn restore_goes_on_above_the_old_cluster_and_above_earlier_restores() {
    let (file, old) = snapshot().await;
    let [first, second, kept] =
        ["first", "second", "kept"].map(|name| Member::new(name, old.dir.path(), &[]));
    let raised = restore(&file, &first, &[]).await;
    assert!(raised > 500_000_000, "{raised}");
    let directory = old.members[0].data_dir.to_str().unwrap();
    assert!(restore(directory, &second, &[]).await > raised);
    assert_eq!(restore(&file, &kept, &["--keep-revisions"]).await, SAVED_REVISION);

    let open = old.dir.path().join("open");
    let ran = try_run(&["restore", &file, "--data-dir", open.to_str().unwrap()]).await;
    assert!(ran.stderr.contains("authentication is off"), "{ran:?}");
}

#[tokio::test]
async fn members_that_are_restored_at_different_times_form_one_cluster() {
    let (file, old) = snapshot().await;
    let (mut members, list) = pair(&old);
    for member in &mut members {
        assert!(restore(&file, member, &[&list]).await > 500_000_000);
        member.start();
    }
    for member in &members {
        assert!(!has_history(member).await);
    }
}

#[tokio::test]
async fn initial_snapshot_keeps_its_revisions_only_on_request() {
    let (file, old) = snapshot().await;
    for (name, flags) in [("raised", &[][..]), ("kept", &["--initial-keep-revisions"])] {
        let mut member = Member::new(name, old.dir.path(), flags);
        let discover = format!("--discover={name}={}", member.peer);
        member.start_as(member.command(&[&discover, "--initial-snapshot", &file]));
        member.permit_bootstrap().await;
        let is_kept = name == "kept";
        assert_eq!(has_history(&member).await, is_kept);
        assert_eq!(member.wait_for_status().await.revision == SAVED_REVISION, is_kept);
    }
}

#[tokio::test]
async fn restored_cluster_of_one_does_not_begin_beside_another() {
    let (file, old) = snapshot().await;
    let ([mut a, mut b], _) = pair(&old);
    for member in [&a, &b] {
        restore(&file, member, &[]).await;
    }
    a.start();
    a.client().put("owner", "a").await.unwrap();
    b.start();
    b.waits_with(&["restored as a cluster of one", "`kvorum member add`"])
        .await;

    // The member that has served starts again beside the other's data, and its pause does not release the other.
    a.kill().await;
    a.start();
    assert!(a.client().get("owner").await.unwrap().is_some());
    let claim = try_run(&["put", "owner", "b", "--timeout=300ms", "--endpoints", &b.client]).await;
    assert_ne!(claim.code, Some(0), "{claim:?}");

    b.kill().await;
    fs::remove_dir_all(&b.data_dir).unwrap();
    run(&["member", "add", "b", "--peer", &b.peer, "--endpoints", &a.client]).await;
    b.start();
    takes_part(&mut b).await;
}

#[tokio::test]
async fn empty_majority_waits_for_the_missing_member_or_a_permission() {
    let mut cluster = three().await;
    let list = initial_cluster(&cluster);
    for member in &mut cluster.members[..2] {
        member.start_as(member.command(&[&list]));
    }
    for member in &cluster.members[..2] {
        let why = member.waits_with(&["no answer from n2,"]).await;
        let advice = ["start n2", "`kvorum recover`", "`kvorum cluster bootstrap`"];
        let positions = advice.map(|words| why.find(words).expect(words));
        assert!(positions.is_sorted(), "{why}");
    }

    // The permission at one member is enough, and the missing member needs none later.
    let printed = run(&["cluster", "bootstrap", "--endpoints", &cluster.members[0].client]).await;
    assert!(printed.contains("Bootstrapped a new, empty cluster"), "{printed}");
    cluster.members[1].client().put("k", "v").await.unwrap();
    let late = &mut cluster.members[2];
    late.start_as(late.command(&[&list]));
    takes_part(late).await;
}
