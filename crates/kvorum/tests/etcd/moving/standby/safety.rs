//! A standby does not harm its source, and never leaves two stores that both count as current.

use kvorum_client::proto::etcd::{AlarmMember, AlarmType};
use kvorum_client::proto::v1::FollowPhase;
use kvorum_client::{Op, Txn, WatchItem, WatchOptions};

use super::super::Program::Etcd;
use super::super::{add_users, client_as, planned, restore, start, text};
use super::{check, hashes, in_contact, promote, source, start_standby, state};
use crate::cluster::{Cluster, PATIENCE};
use crate::program::{eventually, try_run};

async fn source_with(flags: &[&str]) -> Cluster {
    let mut etcd = planned(1).await;
    start(&mut etcd, 0, Etcd, flags);
    client_as(&etcd.members[0], None).await;
    etcd
}

async fn is_refused(endpoint: &str, words: &str) {
    eventually(words, PATIENCE, async || {
        let ran = try_run(&["promote", "--endpoints", endpoint]).await;
        assert_ne!(ran.code, Some(0), "{ran:?}");
        ran.stderr.contains(words).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn restarts_cost_no_hash_and_a_request_costs_one() {
    let mut etcd = source(1).await;
    let theirs = etcd.members[0].client();
    theirs.put("key", "v").await.unwrap();
    let mut standby = start_standby("standby", &etcd, &[]);
    let ours = client_as(&standby, None).await;
    let at_start = hashes(&etcd.members[0]).await;
    assert_ne!(at_start, 0);

    theirs.commit(Txn::new().then(Op::delete("key"))).await.unwrap();
    in_contact(&ours).await;
    standby.kill().await;
    standby.start();
    client_as(&standby, None).await;
    assert_eq!(hashes(&etcd.members[0]).await, at_start);

    etcd.members[0].kill().await;
    state(&ours, "the outage", |state| !state.trouble.is_empty()).await;
    start(&mut etcd, 0, Etcd, &[]);
    in_contact(&ours).await;
    assert_eq!(hashes(&etcd.members[0]).await, 0);

    assert!(
        check(&standby.client, &[])
            .await
            .contains("HashKV was equal at revision 3")
    );
    assert_eq!(hashes(&etcd.members[0]).await, 1);
    etcd.members[0].client().put("unfenced", "v").await.unwrap();
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn restored_source_with_the_same_last_changes_is_found_by_its_term() {
    let mut etcd = source(1).await;
    let file = etcd.dir.path().join("snapshot");
    let mut out = std::fs::File::create(&file).unwrap();
    etcd.members[0].client().default_snapshot(&mut out).await.unwrap();
    let start_and_write = async |etcd: &mut Cluster, value: &'static str| {
        start(etcd, 0, Etcd, &[]);
        let theirs = client_as(&etcd.members[0], None).await;
        theirs.put("key", value).await.unwrap();
        for _ in 0..10 {
            theirs.put("heartbeat", "").await.unwrap();
        }
    };
    etcd.members[0].kill().await;
    start_and_write(&mut etcd, "followed").await;
    let mut standby = start_standby("standby", &etcd, &[]);
    let ours = client_as(&standby, None).await;
    standby.kill().await;

    etcd.members[0].kill().await;
    std::fs::remove_dir_all(&etcd.members[0].data_dir).unwrap();
    restore(&etcd, 0, Etcd, &file).await;
    start_and_write(&mut etcd, "another history").await;
    standby.start();
    let stopped = state(&ours, "the end", |state| state.phase() == FollowPhase::Stopped).await;
    assert!(stopped.why.contains("HashKV"), "{stopped:?}");
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn source_that_was_compacted_at_zero_or_at_its_newest_revision_is_promoted() {
    for compacted in [0, 3] {
        let etcd = source(1).await;
        let theirs = etcd.members[0].client();
        theirs.put("key", "old").await.unwrap();
        theirs.put("key", "new").await.unwrap();
        theirs.compact(compacted, true).await.unwrap();
        let standby = start_standby("standby", &etcd, &[]);
        client_as(&standby, None).await;
        promote(&standby.client, &[]).await;
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn deletion_that_a_compaction_hides_from_the_watch_is_not_missed() {
    let etcd = source(1).await;
    let theirs = etcd.members[0].client();
    theirs.put("deleted", "v").await.unwrap();
    let mut standby = start_standby("standby", &etcd, &[]);
    let ours = client_as(&standby, None).await;
    standby.kill().await;
    theirs
        .commit(Txn::new().then(Op::put("new", "v")).then(Op::delete("deleted")))
        .await
        .unwrap();
    theirs.compact(3, true).await.unwrap();
    standby.start();
    eventually("an answer, or the end", PATIENCE, async || {
        match ours.get("deleted").await {
            Ok(found) => {
                assert_eq!(found, None);
                Some(())
            }
            Err(error) => error.to_string().contains("compacted its history").then_some(()),
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn source_near_its_quota_is_refused_or_stays_fenced() {
    let etcd = source_with(&["--quota-backend-bytes=1000000"]).await;
    let theirs = etcd.members[0].client();
    let standby = start_standby("standby", &etcd, &[]);
    client_as(&standby, None).await;
    let version = theirs.etcd_status().await.unwrap().version;
    if version.starts_with("3.4.") || version.starts_with("3.5.") {
        is_refused(&standby.client, "within one request of its quota").await;
        theirs.put("unfenced", "v").await.unwrap();
    } else {
        promote(&standby.client, &[]).await;
        theirs.put("large", "x".repeat(1_000_000)).await.unwrap_err();
        theirs
            .commit(Txn::new().then(Op::delete("key")))
            .await
            .unwrap_err();
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn standby_above_its_quota_is_not_promoted() {
    let etcd = source(1).await;
    let theirs = etcd.members[0].client();
    theirs.put("key", "v").await.unwrap();
    let standby = start_standby("standby", &etcd, &["--quota-bytes=300B"]);
    is_refused(&standby.client, "this cluster has reached its quota").await;
    theirs.put("unfenced", "v").await.unwrap();
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn promotion_ends_the_linearizable_reads_of_other_standbys_and_old_copies() {
    let etcd = source(1).await;
    etcd.members[0].client().put("key", "old").await.unwrap();
    let mut first = start_standby("first", &etcd, &[]);
    let second = start_standby("second", &etcd, &[]);
    let other = client_as(&second, None).await;
    client_as(&first, None).await;
    first.kill().await;
    let copy = etcd.dir.path().join("copy");
    let copied = std::process::Command::new("cp")
        .args(["-a", text(&first.data_dir), text(&copy)])
        .status();
    assert!(copied.unwrap().success());
    first.start();
    promote(&first.client, &[]).await;
    first.client().put("key", "new").await.unwrap();
    let patience = std::time::Duration::from_secs(1);
    other.with_timeout(patience).get("key").await.unwrap_err();
    is_refused(&second.client, "another standby").await;

    first.kill().await;
    std::fs::remove_dir_all(&first.data_dir).unwrap();
    first.refused(&[]).await.failed(1, &["another standby"]);

    first.data_dir = copy;
    first.start();
    is_refused(&first.client, "another standby").await;
    first
        .client()
        .with_timeout(patience)
        .get("key")
        .await
        .unwrap_err();
    etcd.members[0].client().put("key", "fenced").await.unwrap_err();
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn first_member_without_its_disk_founds_no_second_standby() {
    let etcd = source(1).await;
    let mut first = start_standby("first", &etcd, &["--open-join"]);
    client_as(&first, None).await;
    let second = start_standby(
        "second",
        &etcd,
        &["--join-through", &first.client, "--serve-when-voter"],
    );
    client_as(&second, None).await;
    first.kill().await;
    std::fs::remove_dir_all(&first.data_dir).unwrap();
    first
        .settings
        .retain(|flag| !flag.starts_with("--listen-before-founding"));
    first
        .kept_waiting(
            &["--listen-before-founding=30s"],
            &["kvorum member replace first"],
        )
        .await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn expired_tokens_are_renewed_for_a_hash() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "a key for this test").unwrap();
    let tokens = format!(
        "--auth-token=jwt,priv-key={},sign-method=HS256,ttl=3s",
        text(key.path())
    );
    let etcd = source_with(&[&tokens]).await;
    let server = crate::call::Server::connect("etcd", &etcd.endpoints(0)).await;
    add_users(&etcd.members[0]).await;
    let standby = start_standby("standby", &etcd, &["--standby-user=root:root"]);
    client_as(&standby, Some("root")).await;
    let idle = client_as(&etcd.members[0], Some("root")).await;

    // When a later token has expired, so have the others.
    let token = server.log_in(0, "root", "root").await.unwrap();
    let options = kvorum_client::Options {
        endpoints: idle.endpoints(),
        ..Default::default()
    };
    let later = kvorum_client::Client::with_token(options, &Default::default(), &token).unwrap();
    eventually("the expiry", PATIENCE, async || later.get("key").await.err()).await;
    idle.hash_kv(0).await.unwrap();
    promote(&standby.client, &["--user=root:root"]).await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn backlog_arrives_in_fragments_of_whole_revisions() {
    const REVISIONS: usize = 8;
    let etcd = source(1).await;
    let theirs = etcd.members[0].client();
    let mut standby = start_standby("standby", &etcd, &[]);
    client_as(&standby, None).await;
    standby.kill().await;
    // A fragment holds five or seven of these values, so it ends within a revision.
    let value = "v".repeat(280_000);
    for _ in 0..REVISIONS {
        let txn = ["a", "b", "c"]
            .iter()
            .fold(Txn::new(), |txn, key| txn.then(Op::put(key, &value)));
        theirs.commit(txn).await.unwrap();
    }
    let mut watcher = theirs.watch_in_fragments(WatchOptions {
        start_revision: 2,
        ..WatchOptions::prefix("")
    });
    let mut received = 0;
    while received < 3 * REVISIONS {
        if let WatchItem::Events(events) = tokio::time::timeout(PATIENCE, watcher.next())
            .await
            .unwrap()
            .unwrap()
        {
            assert!([3, 6, 9].contains(&events.len()), "{}", events.len());
            received += events.len();
        }
    }
    standby.start();
    promote(&standby.client, &[]).await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn fence_outlasts_a_restart_of_a_source_that_replays_a_disarmed_nospace() {
    let mut etcd = source(1).await;
    let theirs = etcd.members[0].client();
    theirs.put("key", "v").await.unwrap();
    let full = AlarmMember {
        member_id: 1,
        alarm: AlarmType::Nospace.into(),
    };
    theirs.raise_alarm(full).await.unwrap();
    theirs.disarm(full).await.unwrap();
    let standby = start_standby("standby", &etcd, &[]);
    promote(&standby.client, &[]).await;
    etcd.members[0].terminate();
    etcd.members[0].end(PATIENCE).await;
    start(&mut etcd, 0, Etcd, &[]);
    eventually("etcd refuses a write", PATIENCE, async || {
        let error = theirs.put("key", "late").await.unwrap_err();
        error.to_string().contains("corrupt cluster").then_some(())
    })
    .await;
}
