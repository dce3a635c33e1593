//! What start scripts of charts and playbooks rely on: their own files in the data directory, lines in the log, and a
//! healthy member that accepts a new one.

use serde_json::Value;

use super::{directory, three};
use crate::cluster::{Member, PATIENCE, turn};
use crate::http::request;
use crate::place::{Words, command, settings};
use crate::program::{Ran, eventually, run};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const FATAL: &str = r#""level":"fatal""#;

/// Returns at the first moment at which the member is healthy.
async fn wait_for_health(member: &mut Member) {
    let deadline = std::time::Instant::now() + PATIENCE;
    while !matches!(request("GET", &member.client, "/health", b"").await, Ok((200, _))) {
        assert!(member.is_running() && std::time::Instant::now() < deadline);
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

/// Adds a member through the JSON gateway, and returns the answer.
async fn add(through: &Member, new: &Member) -> Value {
    let body = format!(r#"{{"peerURLs":["http://{}"]}}"#, new.peer);
    let answer = request("POST", &through.client, "/v3/cluster/member/add", body.as_bytes());
    let (status, answer) = answer.await.unwrap();
    assert_eq!(status, 200, "{answer}");
    serde_json::from_str(&answer).unwrap()
}

#[tokio::test]
async fn healthy_member_accepts_a_new_member_at_once() {
    let _turn = turn().await;
    for strict in ["true", "false"] {
        let dir = directory();
        let (mut members, initial) = three(dir.path());
        let mut start = command(
            dir.path(),
            Words::Flags,
            &settings(&members[0], &initial[..1], &[]),
        );
        start.arg(format!("--strict-reconfig-check={strict}"));
        members[0].start_as(start);
        wait_for_health(&mut members[0]).await;
        // etcdctl prints the new member's `--initial-cluster` from this list.
        let listed = add(&members[0], &members[1]).await["members"].to_string();
        assert!(
            listed.contains("infra1") && listed.contains(&members[0].peer),
            "{listed}"
        );
    }
}

#[tokio::test]
async fn script_adds_a_member_and_reads_from_the_log_whether_it_still_is_one() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    let [first, second, _] = &mut members[..] else {
        unreachable!()
    };
    first.start_as(command(
        dir.path(),
        Words::Variables,
        &settings(first, &initial[..1], &[]),
    ));
    wait_for_health(first).await;
    let id: u64 = add(first, second).await["member"]["ID"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();

    std::fs::create_dir(&second.data_dir).unwrap();
    std::fs::write(second.data_dir.join("variables"), "ETCD_NAME=infra2\n").unwrap();
    let joins = settings(second, &initial[..2], &[("initial-cluster-state", "existing")]);
    second.start_as(command(dir.path(), Words::Variables, &joins));
    second.wait_for_log(CONNECTED).await;
    second.wait_for_log("ready to serve client requests").await;
    assert!(second.data_dir.join("variables").exists());

    let id = format!("{id:x}");
    run(&["etcdctl", "--endpoints", &first.client, "member", "remove", &id]).await;
    second.ended(PATIENCE).await;
    second.wait_for_log(REMOVED).await;
    // At a later start, it says so again.
    std::fs::write(&second.log, "").unwrap();
    second.start_as(command(dir.path(), Words::Variables, &joins));
    second.ended(PATIENCE).await;
    second.wait_for_log(REMOVED).await;
}

#[tokio::test]
async fn error_is_fatal_only_for_a_directory_without_data() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    let start = |at: usize, member: &Member| {
        command(
            dir.path(),
            Words::Variables,
            &settings(member, &initial[at..=at], &[]),
        )
    };
    let [first, second, _] = &mut members[..] else {
        unreachable!()
    };
    first.start_as(start(0, first));
    wait_for_health(first).await;
    let refused = async |command, cause: &str| {
        let ran = Ran::of(command).await;
        ran.failed(1, &[cause]);
        let mut lines = ran
            .stderr
            .lines()
            .rev()
            .filter_map(|line| serde_json::from_str(line).ok());
        let last: Value = lines.next().unwrap();
        assert!(last["error"].as_str().unwrap().contains(cause), "{ran:?}");
        ran.stderr.contains(FATAL)
    };
    assert!(!refused(start(0, first), "in use by another process").await);
    let in_use = std::mem::replace(&mut first.data_dir, dir.path().join("empty"));
    assert!(refused(start(0, first), "in use by another process").await);
    first.data_dir = in_use;
    std::fs::create_dir_all(second.data_dir.join("member/snap")).unwrap();
    assert!(!refused(start(1, second), "the data of an etcd").await);
    second.data_dir = first.data_dir.clone();
    assert!(!refused(start(1, second), "is in use by process").await);
}

#[tokio::test]
async fn extensive_metrics_have_the_watch_histograms_of_etcd_3_7() {
    let (_turn, dir) = (turn().await, directory());
    let (mut members, initial) = three(dir.path());
    let member = &mut members[0];
    let start = settings(member, &initial[..1], &[("metrics", "extensive")]);
    member.start_as(command(dir.path(), Words::Flags, &start));
    wait_for_health(member).await;
    member.client().put("k", "v").await.unwrap();
    let mut watcher = member.client().watch(kvorum_client::WatchOptions {
        key: "k".into(),
        start_revision: 1,
        ..Default::default()
    });
    watcher.next().await.unwrap();
    let counts = [
        ("watch_stream_duration", 1),
        ("watch_stream_duration_per_event", 1),
    ];
    let counts = [counts, [("control_stream_duration", 1), ("progress_duration", 0)]].concat();
    eventually("both responses are counted", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.unwrap();
        let line =
            |(name, count)| format!("etcd_debugging_server_watch_send_loop_{name}_seconds_count {count}\n");
        counts
            .iter()
            .all(|count| page.contains(&line(*count)))
            .then_some(())
    })
    .await;
}
