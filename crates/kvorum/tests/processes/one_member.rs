//! A cluster of one keeps what it acknowledged without anybody's help.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::{Client, Options};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::{Cluster, PATIENCE};
use crate::program::{command, eventually, run};

/// Writers at one time.
const WRITERS: usize = 16;

/// Writes keys of this round until the member is gone; gives those that were acknowledged.
async fn write(
    client: Client,
    round: usize,
    writer: usize,
    acknowledged: tokio::sync::mpsc::UnboundedSender<Bytes>,
) {
    for n in 0.. {
        let key = Bytes::from(format!("{round}/{writer}/{n}"));
        if client.put(key.clone(), key.clone()).await.is_err() || acknowledged.send(key).is_err() {
            return;
        }
    }
}

#[tokio::test]
async fn the_longest_key_is_what_the_first_leader_was_told() {
    let mut cluster = Cluster::start(1, &["--key-bytes-max=5000B"]).await;
    let member = &mut cluster.members[0];
    // It tells the new cluster once it leads.
    eventually("a key of 5000 bytes is taken", PATIENCE, async || {
        member.client().put("k".repeat(5000), "v").await.ok()
    })
    .await;
    member.client().put("k".repeat(5001), "v").await.unwrap_err();
    member.kill().await;
    member
        .settings
        .retain(|setting| !setting.starts_with("--key-bytes-max"));
    member.start();
    member.wait_for_status().await;
    member.client().put("l".repeat(5000), "v").await.unwrap();
}

#[tokio::test]
async fn a_single_member_keeps_every_acknowledged_write() {
    let mut cluster = Cluster::start(1, &[]).await;
    let mut written = Vec::new();
    for round in 0..3 {
        let options = Options {
            endpoints: vec![cluster.members[0].client.clone()],
            timeout: Duration::from_secs(2),
            // A write goes out once: after the kill the writers end.
            sessions: false,
            ..Options::default()
        };
        let client = Client::new(options).unwrap();
        let (sender, mut acknowledged) = tokio::sync::mpsc::unbounded_channel();
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            writers.spawn(write(client.clone(), round, writer, sender.clone()));
        }
        drop(sender);
        let deadline = Instant::now() + PATIENCE;
        for _ in 0..500 {
            written.push(timeout_at(deadline, acknowledged.recv()).await.unwrap().unwrap());
        }
        cluster.members[0].kill().await;
        while let Some(key) = timeout_at(deadline, acknowledged.recv()).await.unwrap() {
            written.push(key);
        }
        writers.join_all().await;
        cluster.members[0].start();
        cluster.members[0].wait_for_status().await;
        // Answered once everything that was acknowledged is applied again.
        cluster.members[0].client().get("any").await.unwrap();
        let records = cluster.members[0].local_records("").await;
        let found: BTreeMap<Bytes, Bytes> = records.into_iter().map(|kv| (kv.key, kv.value)).collect();
        for key in &written {
            assert_eq!(found.get(key), Some(key), "after kill {round}");
        }
    }
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn a_member_gets_no_huge_pages() {
    let cluster = Cluster::start(1, &[]).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.members[0].pid())).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}

#[tokio::test]
async fn write_that_the_log_cannot_take_is_refused_whatever_the_flag_allows() {
    let cluster = crate::cluster::Cluster::start(1, &["--request-bytes-max=32MiB"]).await;
    let client = cluster.members[0].client();
    for bytes in [20 << 20, (16 << 20) - 32] {
        let refusal = client.put("key", vec![0; bytes]).await.unwrap_err();
        assert!(refusal.to_string().contains("large"), "{refusal}");
    }
    client.put("key", vec![0; (16 << 20) - 4096]).await.unwrap();
}

#[tokio::test]
async fn throwaway_members_run_side_by_side_and_print_their_urls() {
    let start = async || {
        let free = ["--listen-client=127.0.0.1:0", "--listen-peer=127.0.0.1:0"];
        let directory = tempfile::tempdir().unwrap();
        let mut serve = command(["serve", "--in-memory"].into_iter().chain(free));
        serve.env("TMPDIR", directory.path());
        let mut member = serve
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(member.stdout.take().unwrap()).lines();
        let url = timeout(PATIENCE, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        (member, directory, url)
    };
    let (one, other) = tokio::join!(start(), start());
    assert_ne!(one.2, other.2);
    for (_, _, url) in [&one, &other] {
        run(&["put", "owner", url, "--if-absent", "--endpoints", url]).await;
        let members = run(&["member", "list", "--endpoints", url]).await;
        assert!(members.contains(url.trim_start_matches("http://")), "{members}");
    }
}
