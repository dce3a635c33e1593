//! Clients that leak streams and watchers.

use std::time::Duration;

use kvorum_api::port::HttpLimits;
use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::etcdserverpb::lease_client::LeaseClient;
use kvorum_proto::etcdserverpb::watch_client::WatchClient;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::etcdserverpb::{self as pb};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::etcd_kv::put;
use crate::replica::{Server, Setting};

const LEASE: i64 = 7;

type Answers = Streaming<pb::WatchResponse>;

fn create(key: &str) -> RequestUnion {
    RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: key.to_owned().into(),
        ..Default::default()
    })
}

/// Opens a stream, sends the requests, and closes the sending side.
async fn half_closed(channel: &Channel, requests: Vec<RequestUnion>) -> Result<Answers, Status> {
    let requests = requests.into_iter().map(|request| pb::WatchRequest {
        request_union: Some(request),
    });
    let mut client = WatchClient::new(channel.clone());
    Ok(client.watch(tokio_stream::iter(requests)).await?.into_inner())
}

async fn next(answers: &mut Answers) -> Option<pb::WatchResponse> {
    let next = tokio::time::timeout(Duration::from_secs(60), answers.message());
    next.await.expect("the stream answers or ends").unwrap()
}

/// Sends a renewal on a new stream, which stays open.
async fn renewing(channel: &Channel) -> Result<Streaming<pb::LeaseKeepAliveResponse>, Status> {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id: LEASE }).chain(tokio_stream::pending());
    let mut client = LeaseClient::new(channel.clone());
    Ok(client.lease_keep_alive(requests).await?.into_inner())
}

fn small_server() -> Server {
    Server::with(Setting {
        range_bytes_max: 32 << 20,
        ..Setting::default()
    })
}

#[tokio::test]
async fn a_half_closed_stream_ends_only_when_it_has_no_watcher() {
    let server = Server::start();
    let channel = server.channel().await;
    let cancel = || RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 });

    let mut unused = half_closed(&channel, Vec::new()).await.unwrap();
    assert_eq!(next(&mut unused).await, None);

    let mut closed = half_closed(&channel, vec![create("a"), cancel()]).await.unwrap();
    assert!(next(&mut closed).await.unwrap().created);
    assert!(next(&mut closed).await.unwrap().canceled);
    assert_eq!(next(&mut closed).await, None);

    let mut open = half_closed(&channel, vec![create("a"), create("b"), cancel()])
        .await
        .unwrap();
    while !next(&mut open).await.unwrap().canceled {}
    KvClient::new(channel).put(put("b", "1")).await.unwrap();
    assert_eq!(next(&mut open).await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn a_client_that_leaks_streams_is_refused_and_can_still_write_and_renew() {
    let server = small_server();
    let leaky = server.channel().await;
    let mut streams = Vec::new();
    let refusal = loop {
        assert!(streams.len() < 2000, "no stream is refused");
        match half_closed(&leaky, vec![create("a")]).await {
            Ok(mut stream) => {
                next(&mut stream).await;
                streams.push(stream);
            }
            Err(status) => break status,
        }
    };
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("close unused streams"), "{refusal}");
    KvClient::new(leaky.clone()).put(put("b", "1")).await.unwrap();

    let other = server.channel().await;
    for _ in 0..20 {
        streams.push(half_closed(&other, vec![create("a")]).await.unwrap());
    }

    // The share of the first connection shrinks further when another one takes all that it may, even of the reserve.
    let mut renewals = Vec::new();
    while let Ok(stream) = renewing(&other).await {
        assert!(renewals.len() < 2000, "no stream is refused");
        renewals.push(stream);
    }
    let mut answers = renewing(&leaky).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().id, LEASE);
}

/// A proxy opens another connection only when the present one is full.
#[tokio::test]
async fn streams_can_fill_a_connection_to_the_limit_of_http2() {
    const STREAMS_MAX: u32 = 3;
    let server = Server::with(Setting {
        limits: HttpLimits {
            streams_max: STREAMS_MAX,
            ..HttpLimits::default()
        },
        configure: Box::new(|options| options.etcd.streams_max = STREAMS_MAX),
        ..Setting::default()
    });
    let proxy = server.channel().await;
    let mut streams = Vec::new();
    for _ in 0..STREAMS_MAX {
        let mut stream = half_closed(&proxy, vec![create("a")]).await.unwrap();
        assert!(next(&mut stream).await.unwrap().created);
        streams.push(stream);
    }
}
