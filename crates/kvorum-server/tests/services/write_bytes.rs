//! Writes that wait for a disk that stalls are limited in bytes, and everything else passes.

use std::time::{Duration, Instant};

use kvorum_proto::Outcome;
use kvorum_proto::etcdserverpb::cluster_client::ClusterClient;
use kvorum_proto::etcdserverpb::lease_client::LeaseClient;
use kvorum_proto::etcdserverpb::{self as pb, kv_client::KvClient};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};
use tonic::{Code, Response, Status};

use crate::etcd_kv::{get, put};
use crate::replica::{Server, Setting, Trouble};
use crate::rest::send;

const VALUE_BYTES: usize = 100_000;

fn large(key: impl Into<bytes::Bytes>) -> pb::PutRequest {
    put(key, "x".repeat(VALUE_BYTES))
}

#[track_caller]
fn check_refused(answer: Result<Response<pb::PutResponse>, Status>) {
    let status = answer.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::ResourceExhausted, "etcdserver: too many requests")
    );
    assert_eq!(Outcome::of(&status), Some(Outcome::NotApplied));
}

/// Reports a replica that has applied its whole log, until `write` has ended.
async fn with_applied_log<T>(server: &Server, write: impl Future<Output = T>) -> T {
    let mut write = std::pin::pin!(write);
    loop {
        server.publish(|status| status.applied = status.last.index);
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(5), &mut write).await {
            return result;
        }
    }
}

/// Puts a large value as soon as the abandoned writes have left the queue.
async fn put_after_the_log(server: &Server, kv: &mut KvClient<tonic::transport::Channel>) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while let Err(status) = with_applied_log(server, kv.put(large("again"))).await {
        assert!(Instant::now() < deadline, "{status}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A server whose disk stalls, with so many large writes in its memory.
async fn stalled(count: usize) -> (Server, KvClient<tonic::transport::Channel>, Vec<JoinHandle<()>>) {
    let server = Server::with(Setting {
        write_bytes_max: 3 * VALUE_BYTES + VALUE_BYTES / 2,
        ..Setting::default()
    });
    let kv = KvClient::new(server.channel().await);
    server.set(|b| b.writes = Some(Trouble::Silence));
    let mut callers = Vec::new();
    for n in 0..count {
        let mut kv = kv.clone();
        callers.push(tokio::spawn(async move {
            let _ = kv.put(large(format!("k{n}"))).await;
        }));
        wait_for(&server, |used| used >= (n + 1) * VALUE_BYTES).await;
    }
    (server, kv, callers)
}

async fn wait_for(server: &Server, is_there: impl Fn(usize) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !is_there(server.writes.used()) {
        assert!(Instant::now() < deadline, "{} bytes", server.writes.used());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn one_write_more_than_fits_is_refused_until_the_log_goes_on() {
    let (server, mut kv, callers) = stalled(3).await;
    check_refused(kv.put(large("one too many")).await);
    // Callers that give up take nothing out of the memory of the replica.
    callers.iter().for_each(JoinHandle::abort);
    let deadline = Instant::now() + Duration::from_secs(20);
    while !server.handle.pending().is_empty() {
        assert!(Instant::now() < deadline, "callers that are gone still wait");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    check_refused(kv.put(large("one too many")).await);
    assert_eq!(server.writes.refused(), 2);

    server.set(|b| b.writes = None);
    wait_for(&server, |used| used == 0).await;
    put_after_the_log(&server, &mut kv).await;
    let found = kv.range(get("one too many")).await.unwrap().into_inner();
    assert_eq!(found.count, 0, "what was refused was not applied");
}

#[tokio::test]
async fn writes_that_are_in_the_log_count_until_it_is_applied() {
    let (server, mut kv, _) = stalled(0).await;
    server.set(|b| b.writes = Some(Trouble::Forgotten));
    let mut callers = Vec::new();
    for n in 1..=3 {
        let mut kv = kv.clone();
        callers.push(tokio::spawn(async move { kv.put(large("waits")).await }));
        wait_for(&server, |used| used == 0 && server.handle.pending().len() == n).await;
    }
    check_refused(kv.put(large("one too many")).await);
    server.set(|b| b.writes = None);
    kv.put(put("small", "passes")).await.unwrap();

    callers.iter().for_each(JoinHandle::abort);
    wait_for(&server, |_| server.handle.pending().is_empty()).await;
    check_refused(kv.put(large("their callers have left")).await);
    put_after_the_log(&server, &mut kv).await;
}

#[tokio::test]
async fn a_full_memory_keeps_nobody_from_reading_or_renewing() {
    let (server, mut kv, callers) = stalled(3).await;
    check_refused(kv.put(large("one too many")).await);
    assert_eq!(kv.range(get("a")).await.unwrap().into_inner().count, 0);
    let mut members = ClusterClient::new(server.channel().await);
    members
        .member_list(pb::MemberListRequest::default())
        .await
        .unwrap();
    let mut leases = LeaseClient::new(server.channel().await);
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
    let mut answers = leases.lease_keep_alive(renewal).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap().unwrap().id, 7);
    drop(callers);
}

#[tokio::test]
async fn rest_is_refused_in_the_same_way() {
    let (server, _, callers) = stalled(3).await;
    let body = format!("{{\"key\":\"a\",\"value\":\"{}\"}}", "x".repeat(VALUE_BYTES));
    let answer = send(&server, "POST", "/kv", "", body.as_bytes()).await;
    assert_eq!(answer.status, 429, "{}", answer.body);
    assert_eq!(answer.header("kvorum-outcome"), Some("not-applied"));
    assert!(answer.body.contains("too many requests"), "{}", answer.body);
    drop(callers);
}

#[tokio::test]
async fn a_small_write_overtakes_the_large_ones_of_another_connection() {
    let server = Server::with(Setting {
        write_bytes_max: 30 * VALUE_BYTES + VALUE_BYTES / 2,
        request_timeout: Duration::from_secs(120),
        ..Setting::default()
    });
    server.set(|b| b.writes = Some(Trouble::Forgotten));
    let careless = KvClient::new(server.channel().await);
    let mut callers = JoinSet::new();
    // 21 of these fill the window.
    for n in 1..=31 {
        let mut kv = careless.clone();
        callers.spawn(async move { kv.put(large("flood")).await });
        wait_for(&server, |_| server.handle.pending().len() >= n.min(21)).await;
    }
    check_refused(callers.join_next().await.unwrap().unwrap());
    assert_eq!(server.handle.pending().len(), 21);

    server.set(|b| b.writes = None);
    let mut other = KvClient::new(server.channel().await);
    other.put(put("small", "passes")).await.unwrap();
    let waiting = tokio::spawn(async move { other.put(large("other")).await });
    check_refused(callers.join_next().await.unwrap().unwrap());
    callers.abort_all();
    with_applied_log(&server, waiting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_flood_of_small_writes_leaves_room_for_another_connection() {
    for (requests_max, write_bytes_max) in [(32, 1 << 20), (1024, 24_000)] {
        let server = Server::with(Setting {
            requests_max,
            write_bytes_max,
            workers: 1,
            ..Setting::default()
        });
        server.set(|b| b.writes = Some(Trouble::Silence));
        let careless = KvClient::new(server.channel().await);
        let mut callers = JoinSet::new();
        for _ in 0..60 {
            let mut kv = careless.clone();
            callers.spawn(async move { kv.put(put("a", "")).await });
        }
        check_refused(callers.join_next().await.unwrap().unwrap());
        let full = server.writes.used();
        let mut other = KvClient::new(server.channel().await);
        let _waiting = tokio::spawn(async move { other.put(put("b", "")).await });
        wait_for(&server, |used| used > full).await;
    }
}

#[tokio::test]
async fn slow_uploads_on_many_connections_make_room_for_a_large_write() {
    let server = Server::with(Setting {
        write_bytes_max: 3 * VALUE_BYTES,
        request_timeout: Duration::from_secs(120),
        ..Setting::default()
    });
    let body = format!("{{\"key\":\"slow\",\"value\":\"{}\"", "x".repeat(VALUE_BYTES));
    let all_but_one_byte = format!(
        "POST /kv HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len() + 1
    );
    let mut uploads = Vec::new();
    for _ in 0..4 {
        let mut upload = TcpStream::connect(server.address).await.unwrap();
        upload.write_all(all_but_one_byte.as_bytes()).await.unwrap();
        uploads.push(upload);
    }
    wait_for(&server, |_| server.writes.refused() == 1).await;

    let mut quiet = KvClient::new(server.channel().await);
    quiet.put(large("quiet")).await.unwrap();

    let mut refused = 0;
    for mut upload in uploads {
        upload.write_all(b"}").await.unwrap();
        let mut answer = String::new();
        upload.read_to_string(&mut answer).await.unwrap();
        refused += usize::from(answer.starts_with("HTTP/1.1 429"));
    }
    let stored = quiet.range(get("slow")).await.unwrap().into_inner();
    assert_eq!((refused, stored.kvs[0].version), (2, 2));
}
