//! What the metrics tell of calls: each counts as handled when it ends, with the code that it ended with.

use std::time::{Duration, Instant};

use kvorum_proto::etcdserverpb::{self as pb, kv_client::KvClient, lease_client::LeaseClient};
use kvorum_proto::v3electionpb::LeaderRequest;
use kvorum_proto::v3electionpb::election_client::ElectionClient;

use crate::etcd_kv::put;
use crate::etcd_watch::Watching;
use crate::replica::{Server, Trouble};
use crate::rest::send;

/// The sum of a metric's samples that have all of these labels.
async fn sum(server: &Server, name: &str, labels: &[&str]) -> u64 {
    let page = send(server, "GET", "/metrics", "", b"").await.body;
    let samples = page.lines().filter(|line| {
        line.starts_with(&format!("{name}{{")) && labels.iter().all(|label| line.contains(label))
    });
    samples
        .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap())
        .sum()
}

/// How many calls of a method started, and how many ended, in all and with this code.
async fn counts(server: &Server, method: &str, code: &str) -> [u64; 3] {
    let method = format!("grpc_method=\"{method}\"");
    let code = format!("grpc_code=\"{code}\"");
    [
        sum(server, "grpc_server_started_total", &[&method]).await,
        sum(server, "grpc_server_handled_total", &[&method]).await,
        sum(server, "grpc_server_handled_total", &[&method, &code]).await,
    ]
}

async fn wait_for(server: &Server, method: &str, code: &str, expected: [u64; 3]) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let found = counts(server, method, code).await;
        if found == expected {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{method}, {code}: {found:?}, not {expected:?}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// A stream once counted as handled when it opened: no stream was ever seen open.
#[tokio::test]
async fn a_stream_is_handled_when_it_ends() {
    let server = Server::start();
    let mut strict = Watching::open(&server, &[("hasleader", "true")]).await;
    let mut patient = Watching::open(&server, &[]).await;
    for watching in [&mut strict, &mut patient] {
        watching.create(|_| {}).await;
        assert!(watching.next().await.created);
    }
    assert_eq!(counts(&server, "Watch", "OK").await, [2, 0, 0]);
    let method = &["grpc_method=\"Watch\""];
    assert_eq!(sum(&server, "grpc_server_msg_received_total", method).await, 2);
    assert_eq!(sum(&server, "grpc_server_msg_sent_total", method).await, 2);
    assert_eq!(
        sum(&server, "grpc_server_handling_seconds_count", method).await,
        0
    );

    drop(patient);
    wait_for(&server, "Watch", "Canceled", [2, 1, 1]).await;
    server.publish(|status| status.leader = 0);
    wait_for(&server, "Watch", "Unavailable", [2, 2, 1]).await;
    assert_eq!(
        sum(&server, "grpc_server_handling_seconds_count", method).await,
        2
    );

    let mut leases = LeaseClient::new(server.channel().await);
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
    let mut answers = leases.lease_keep_alive(renewal).await.unwrap().into_inner();
    while answers.message().await.unwrap().is_some() {}
    wait_for(&server, "LeaseKeepAlive", "OK", [1, 1, 1]).await;
}

/// A call whose client had gone was never handled: the difference to those that started grew without end.
#[tokio::test]
async fn a_call_that_its_client_gives_up_is_handled_as_canceled() {
    let server = Server::start();
    let mut kv = KvClient::new(server.channel().await);
    server.set(|b| b.writes = Some(Trouble::Silence));
    let waiting = tokio::spawn(async move { kv.put(put("a", "1")).await });
    wait_for(&server, "Put", "OK", [1, 0, 0]).await;
    waiting.abort();
    wait_for(&server, "Put", "Canceled", [1, 1, 1]).await;
    let method = &["grpc_method=\"Put\""];
    assert_eq!(sum(&server, "grpc_server_msg_sent_total", method).await, 0);
}

#[tokio::test]
async fn asking_for_the_holder_of_a_free_lock_counts_as_no_failure() {
    let server = Server::start();
    let mut elections = ElectionClient::new(server.channel().await);
    let free = LeaderRequest { name: "free".into() };
    elections.leader(free).await.unwrap_err();
    wait_for(&server, "Leader", "OK", [1, 1, 1]).await;
}
