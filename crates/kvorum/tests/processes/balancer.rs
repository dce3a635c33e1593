//! What a load balancer, and etcd's clients behind it, see of a switchover and a failover.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::{iter, pending};
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{self as pb, kv_client::KvClient, watch_client::WatchClient};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use crate::cluster::{Member, PATIENCE, turn};
use crate::http::request;
use crate::program::{eventually, try_run};
use crate::sites::fail_over;

async fn answers(member: &Member, path: &str, status: u16) {
    eventually(path, PATIENCE, async || {
        let answer = request("GET", &member.client, path, b"").await.ok()?;
        (answer.0 == status).then_some(())
    })
    .await;
}

async fn succeeds(member: &Member, words: &str) {
    let args: Vec<&str> = words.split(' ').chain(["--endpoints", &member.client]).collect();
    eventually(words, PATIENCE, async || {
        (try_run(&args).await.code == Some(0)).then_some(())
    })
    .await;
}

pub async fn primary_and_standby(dir: &Path) -> (Member, Member) {
    let mut primary = Member::new("a", dir, &[]);
    primary.start();
    succeeds(&primary, "put key 1").await;
    let source = format!("--standby-of={}", primary.client);
    let mut standby = Member::new("b", dir, &[&source, "--listen-before-founding=1ms"]);
    standby.start();
    succeeds(&standby, "promote --check").await;
    (primary, standby)
}

async fn channel(member: &Member) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.client)).unwrap();
    endpoint.connect().await.unwrap()
}

async fn watch(member: &Member) -> Result<Streaming<pb::WatchResponse>, Status> {
    let create = pb::WatchCreateRequest {
        key: "idle".into(),
        ..Default::default()
    };
    let first = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let mut client = WatchClient::new(channel(member).await);
    let mut responses = client.watch(iter([first]).chain(pending())).await?.into_inner();
    assert!(responses.message().await?.unwrap().created);
    Ok(responses)
}

async fn end_of(mut watch: Streaming<pb::WatchResponse>) -> Code {
    timeout(PATIENCE, watch.message())
        .await
        .unwrap()
        .unwrap_err()
        .code()
}

/// Writes as etcd's Go client does, until a write fails.
pub async fn first_refusal(member: &Member) -> Status {
    let channel = channel(member).await;
    eventually("a write is refused", PATIENCE, async || {
        let mut put = Request::new(pb::PutRequest {
            key: "key".into(),
            ..Default::default()
        });
        put.metadata_mut()
            .insert("client-api-version", "3.6".parse().unwrap());
        KvClient::new(channel.clone()).put(put).await.err()
    })
    .await
}

#[tokio::test]
async fn old_primary_sends_its_clients_away_with_errors_that_they_retry() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (old, new) = primary_and_standby(dir.path()).await;
    answers(&old, "/primary", 200).await;
    answers(&new, "/primary", 503).await;
    let mut idle = TcpStream::connect(&old.client).await.unwrap();
    let watching = watch(&old).await.unwrap();

    let began = Instant::now();
    let (refusal, ()) = tokio::join!(first_refusal(&old), succeeds(&new, "promote"));
    assert_eq!(refusal.message(), "there is no connection available");
    answers(&old, "/primary", 503).await;
    answers(&new, "/primary", 200).await;
    assert_eq!(end_of(watching).await, Code::Unavailable);
    timeout(PATIENCE, idle.read_u8()).await.unwrap().unwrap_err();

    // From now on it is an ordinary standby, which serves watches and says where writes go.
    watch(&old).await.unwrap();
    eventually("writes fail for good", PATIENCE, async || {
        (first_refusal(&old).await.code() == Code::FailedPrecondition).then_some(())
    })
    .await;
    // Writes that were slow, and so outlasted the end of the watches, were still retried.
    assert!(began.elapsed() > Duration::from_secs(4));
}

#[tokio::test]
async fn fenced_site_is_not_ready_and_serves_no_watches_until_it_rejoins() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (mut old, mut new) = primary_and_standby(dir.path()).await;
    old.kill().await;
    fail_over(&new).await;
    new.kill().await;

    // Until it is fenced, the old site passes the check. That is why the balancer must keep it disabled.
    old.start();
    answers(&old, "/primary", 200).await;
    let watching = watch(&old).await.unwrap();

    new.start();
    assert_eq!(end_of(watching).await, Code::FailedPrecondition);
    assert!(watch(&old).await.is_err());
    for (path, status) in [("/primary", 503), ("/readyz", 503), ("/livez", 200)] {
        answers(&old, path, status).await;
    }

    succeeds(&old, "standby rejoin --yes").await;
    succeeds(&old, "get key").await;
    answers(&old, "/readyz", 200).await;
}
