//! Lists that are sent while they are read.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use kvorum_api::audit::{Audit, AuditOptions};
use kvorum_api::auth::jwt::Jwt;
use kvorum_options::{JwtOptions, LogOutput, SignMethod};
use kvorum_proto::etcdserverpb::request_op::Request as Op;
use kvorum_proto::etcdserverpb::response_op::Response as Done;
use kvorum_proto::etcdserverpb::{self as pb};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Request, Status};

use crate::access::Guarded;
use crate::etcd_kv::{client, op, put};
use crate::etcd_range::{all, collect, filled};
use crate::replica::{Server, Setting, wait_until};
use crate::rest;

/// The body of a response. tonic's decoder would hide the status of one that ends within its message.
struct UnreadRange(Body);

impl UnreadRange {
    async fn message(&mut self) -> Result<Option<pb::RangeResponse>, Status> {
        let body = (&mut self.0).collect().await?;
        let status = Status::from_header_map(body.trailers().unwrap()).unwrap();
        if status.code() != Code::Ok {
            return Err(status);
        }
        let bytes = body.to_bytes();
        let Some((prefix, message)) = bytes.split_at_checked(5) else {
            return Ok(None);
        };
        assert_eq!(prefix[1..], (message.len() as u32).to_be_bytes());
        Ok(Some(pb::RangeResponse::decode(message).unwrap()))
    }
}

/// Begins a unary `Range`, and does not read its response yet.
async fn unread_range(server: &Server, request: Request<pb::RangeRequest>) -> UnreadRange {
    let (metadata, _, range) = request.into_parts();
    let mut frame = vec![0];
    frame.extend((range.encoded_len() as u32).to_be_bytes());
    range.encode(&mut frame).unwrap();
    let mut request = http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(Bytes::from(frame))))
        .unwrap();
    request.headers_mut().extend(metadata.into_headers());

    let mut channel = server.channel().await;
    std::future::poll_fn(|context| channel.poll_ready(context))
        .await
        .unwrap();
    let response = channel.call(request).await.unwrap();
    assert!(
        Status::from_header_map(response.headers()).is_none(),
        "{response:?}"
    );
    UnreadRange(response.into_body())
}

/// The value of the first sample whose line contains all `words`, or else 0.
async fn metric(server: &Server, words: &[&str]) -> u64 {
    let page = rest::get(server, "/metrics").await.body;
    let mut samples = page.lines().filter(|line| !line.starts_with('#'));
    let line = samples.find(|line| words.iter().all(|word| line.contains(word)));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

fn small_budget() -> Setting {
    Setting {
        range_bytes_max: 4 << 20,
        ..Setting::default()
    }
}

/// A transaction builds its answer in one piece, so it is the reference.
#[tokio::test]
async fn parts_add_up_to_the_answer_in_one_piece() {
    let server = Server::start();
    let mut kv = filled(&server, 600, 5000).await;
    for n in (0..600).step_by(7) {
        kv.put(put(format!("k{n:06}"), vec![8; n * 10])).await.unwrap();
    }
    let filters = [(0, 0), (8, 0), (0, 4), (6, 7), (1000, 0)];
    for (min_mod_revision, max_mod_revision) in filters {
        for (limit, revision) in [(0, 0), (0, 5), (60, 0), (86, 0), (300, 30), (600, 0), (601, 0)] {
            let request = pb::RangeRequest {
                limit,
                revision,
                min_mod_revision,
                max_mod_revision,
                ..all()
            };
            let success = vec![op(Op::RequestRange(request.clone()))];
            let whole = kv
                .txn(pb::TxnRequest {
                    success,
                    ..Default::default()
                })
                .await
                .unwrap();
            let Some(Done::ResponseRange(whole)) = whole.into_inner().responses.remove(0).response else {
                panic!("no range");
            };
            let listed = kv.range(request.clone()).await.unwrap().into_inner();
            assert_eq!(
                (listed.kvs.len(), listed.more, listed.count),
                (whole.kvs.len(), whole.more, whole.count),
                "{request:?}"
            );
            assert!(listed.kvs == whole.kvs, "{request:?}");
        }
    }
}

#[tokio::test]
async fn a_list_above_the_budget_is_sent_on_every_api() {
    let server = Server::with(small_budget());
    let mut kv = filled(&server, 600, 10_000).await;
    for min_mod_revision in [0, 2] {
        let listed = kv
            .range(pb::RangeRequest {
                min_mod_revision,
                ..all()
            })
            .await
            .unwrap();
        assert_eq!(listed.into_inner().kvs.len(), 600);
    }
    assert_eq!(collect(&mut kv, all()).await.1.kvs.len(), 600);

    // With HTTP/1.0, the body has no chunked encoding.
    let (mut socket, mut answer) = (TcpStream::connect(server.address).await.unwrap(), String::new());
    let body = r#"{"key":"aw==","range_end":"bA=="}"#;
    let request = format!(
        "POST /v3/kv/range HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    socket.read_to_string(&mut answer).await.unwrap();
    let json: serde_json::Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(json["kvs"].as_array().unwrap().len(), 600);
    assert_eq!([&json["count"], &json["header"]["revision"]], ["600", "7"]);
    wait_until("the memory is released", || server.budget.used() == 0).await;
}

#[tokio::test]
async fn stalled_lists_are_ended_when_another_request_needs_their_memory() {
    let server = Server::with(Setting {
        request_timeout: Duration::from_secs(60),
        ..small_budget()
    });
    let mut kv = filled(&server, 1000, 15_000).await;
    kv.put(put("large", vec![1; 1 << 20])).await.unwrap();
    let mut stalled = Vec::new();
    for _ in 0..12 {
        stalled.push(unread_range(&server, Request::new(all())).await);
    }
    let large = pb::RangeRequest {
        key: "large".into(),
        ..Default::default()
    };
    assert_eq!(kv.range(large).await.unwrap().into_inner().count, 1);
    assert!(metric(&server, &["kvorum_stalled_responses_ended_total"]).await > 0);
    let status = stalled[0].message().await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    drop(stalled);
    wait_until("the memory is released", || server.budget.used() == 0).await;
}

async fn compact_present_revision(server: &Server) {
    let mut kv = client(server).await;
    let header = kv.put(put("other", "")).await.unwrap().into_inner().header;
    let compaction = pb::CompactionRequest {
        revision: header.unwrap().revision,
        physical: false,
    };
    kv.compact(compaction).await.unwrap();
}

#[tokio::test]
async fn a_list_that_is_read_slowly_outlasts_a_compaction() {
    let server = Server::start();
    filled(&server, 1600, 15_000).await;
    let UnreadRange(mut body) = unread_range(&server, Request::new(all())).await;
    compact_present_revision(&server).await;

    // At this rate, one of the larger parts takes longer than the shortest patience of a list.
    let mut received = 0;
    while received < 4_000_000 {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        received += data.len();
        tokio::time::sleep(Duration::from_micros(2 * data.len() as u64)).await;
    }

    let rest = body.collect().await.unwrap();
    let status = Status::from_header_map(rest.trailers().unwrap()).unwrap();
    assert_eq!(status.code(), Code::Ok, "{status}");
    assert!(received + rest.to_bytes().len() > 1600 * 15_000);
}

#[tokio::test]
async fn a_list_that_breaks_off_counts_as_failed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let options = AuditOptions {
        output: Some(LogOutput::File(path.clone())),
        reads: true,
        ..AuditOptions::default()
    };
    let server = Server::with(Setting {
        audit: Audit::start(&options, "n7").unwrap(),
        ..small_budget()
    });
    filled(&server, 1000, 15_000).await;
    let has_failed = |error: &str| {
        let text = std::fs::read_to_string(&path).unwrap();
        text.lines()
            .any(|line| line.contains(r#""outcome":"failed""#) && line.contains(error))
    };
    let handled =
        async |code: &str| metric(&server, &["grpc_server_handled_total", r#""Range""#, code]).await;

    drop(unread_range(&server, Request::new(all())).await);
    wait_until("the cancelled list is audited", || has_failed("cancelled")).await;
    assert_eq!((handled("Canceled").await, handled("OK").await), (1, 0));

    // A list closes its view once the client has paused for a while. After that, a compaction ends the list.
    for pause_s in [7, 15, 30] {
        let mut list = unread_range(&server, Request::new(all())).await;
        compact_present_revision(&server).await;
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        match list.message().await {
            Ok(whole) => assert_eq!(whole.unwrap().kvs.len(), 1000),
            Err(status) => {
                assert_eq!(status.code(), Code::OutOfRange, "{status}");
                break;
            }
        }
    }
    wait_until("the compacted list is audited", || has_failed("compacted")).await;
    assert_eq!(handled("OutOfRange").await, 1);
}

/// A server with 15 MB in the keys of `user`, and a request for them.
async fn own_keys(setting: Setting) -> (Guarded, pb::RangeRequest) {
    let guarded = Guarded::with(setting).await;
    for n in 0..30 {
        guarded
            .put("user", put(format!("own/{n}"), vec![1; 500_000]))
            .await
            .unwrap();
    }
    (
        guarded,
        pb::RangeRequest {
            key: "own/".into(),
            range_end: "own0".into(),
            ..Default::default()
        },
    )
}

#[tokio::test]
async fn a_stream_is_finished_after_its_token_has_expired() {
    let options = JwtOptions {
        private_key: Some(concat!(env!("CARGO_MANIFEST_DIR"), "/../kvorum-api/tests/keys/p256.key").into()),
        ..JwtOptions::new(SignMethod::Es256)
    };
    let open = |ttl| {
        Jwt::open(&JwtOptions {
            ttl,
            ..options.clone()
        })
        .unwrap()
    };
    let (guarded, own) = own_keys(Setting {
        jwt: Some(open(options.ttl)),
        ..small_budget()
    })
    .await;
    let auth_revision = guarded.server.handle.state().auth().revision();
    let token = open(Duration::from_secs(4)).issue("user", auth_revision).unwrap();
    let with_token = |message: pb::RangeRequest| {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", token.parse().unwrap());
        request
    };
    let mut stream = client(&guarded.server)
        .await
        .range_stream(with_token(own.clone()))
        .await
        .unwrap()
        .into_inner();
    let (mut kv, count) = (
        client(&guarded.server).await,
        pb::RangeRequest {
            count_only: true,
            ..own
        },
    );
    let expired = async {
        while kv.range(with_token(count.clone())).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), expired)
        .await
        .unwrap();
    let mut records = 0;
    while let Some(chunk) = stream.message().await.unwrap() {
        records += chunk.range_response.unwrap().kvs.len();
    }
    assert_eq!(records, 30);
}

#[tokio::test]
async fn a_list_ends_when_its_user_loses_the_permission() {
    let (guarded, own) = own_keys(small_budget()).await;
    let mut list = unread_range(&guarded.server, guarded.request("user", own)).await;
    let revoke = pb::AuthUserRevokeRoleRequest {
        name: "user".into(),
        role: "own".into(),
    };
    guarded
        .auth()
        .await
        .user_revoke_role(guarded.request("root", revoke))
        .await
        .unwrap();
    assert_eq!(list.message().await.unwrap_err().code(), Code::PermissionDenied);
}
