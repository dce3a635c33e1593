//! Names of release 0.3.0 that the member's own routes do not use, and the services on the `Core` of that release.
#![allow(
    deprecated,
    reason = "these tests use kvorum as a program of release 0.3.0 does"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use kvorum_api::activity::Surroundings;
use kvorum_api::condition::Condition;
use kvorum_api::core::Core as Current;
use kvorum_api::released::Lent;
use kvorum_proto::etcdserverpb::{self as pb, kv_server::Kv};
use kvorum_proto::kvorum::v1::{BackupRequest, BackupStatus, inspect_client::InspectClient};
use kvorum_server::api::{Core, routes};
use kvorum_server::joining::no_peers;
use kvorum_server::methods::METHODS;
use kvorum_server::metrics::Method;
use kvorum_server::operations::{Answer, Operations};
use kvorum_server::services::{Context, EtcdKv};
use tonic::{Request, Status};

use crate::access::{May, methods};
use crate::auth::with_jwt;
use crate::etcd_watch::Watching;
use crate::http_port::grpc_raw;
use crate::replica::{OTHER, Server, Setting};
use crate::rest::{get, send};

/// Builds the released `Core` field by field, on the replica behind `parts`.
fn released_core(parts: &Current) -> Core {
    Core {
        handle: parts.handle.clone(),
        reads: parts.reads.clone(),
        writes: parts.writes.clone(),
        metrics: parts.metrics.clone(),
        phase: parts.phase.clone(),
        etcd_version: "3.6.12",
        started: Instant::now(),
        surfaces: Arc::default(),
        forward_join: no_peers(),
        operations: Operations::default(),
        audit: parts.audit.clone(),
    }
}

/// Starts a server whose routes come from a released `Core`, which `change` may adjust first.
fn released_server(change: impl FnOnce(&mut Core)) -> Server {
    Server::with_routes(Setting::default(), |parts| {
        let mut core = released_core(parts);
        change(&mut core);
        routes(&core, parts.watch.clone())
    })
}

#[tokio::test]
async fn released_core_and_kv_trait_read_and_write() {
    let server = Server::start();
    let core = released_core(&server.core);
    let kv = EtcdKv::new(core.clone());
    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    kv.put(Request::new(put)).await.unwrap();
    let get = Request::new(pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    });
    let context = Context::of(&get, &server.handle).unwrap();
    let read = core.range(&context, get.get_ref().clone().try_into().unwrap());
    let read = core.counted(Method::Kvorum, read).await.unwrap();
    assert_eq!(read.into_inner().seen.answer.count, 1);
    assert_eq!(kv.range(get).await.unwrap().into_inner().count, 1);
    let page = server.metrics.render(&server.handle, "3.6.0");
    assert!(page.contains(r#"grpc_code="OK",grpc_method="*""#));
}

#[tokio::test]
async fn parts_outlast_both_conversions_and_are_let_go() {
    let server = Server::start();
    let mut surroundings = Surroundings::default();
    surroundings.backup = Some(Arc::new(Default::default));
    server.metrics.activity().set_surroundings(surroundings);
    let mut core = Current::from(&released_core(&server.core));
    Arc::make_mut(&mut core.reporter).conditions.of_runtime =
        Arc::new(|condition| Vec::from_iter((condition == Condition::Other).then(|| "a rival".to_owned())));
    let lent = Lent::new(&core);
    let back = Current::from(&lent.0);
    assert!(back.backup.is_some());
    assert_eq!(back.options, core.options);
    assert_eq!(back.reporter.status(&back.metrics).errors, ["a rival"]);
    drop(lent);
    assert!(server.metrics.activity().backup().is_none());
}

#[tokio::test]
async fn running_services_see_surroundings_that_are_set_later() {
    let server = released_server(|_| {});
    let mut client = InspectClient::new(server.channel().await);
    let mut surroundings = Surroundings::default();
    surroundings.backup = Some(Arc::new(|| BackupStatus {
        error: "late".to_owned(),
        ..Default::default()
    }));
    server.metrics.activity().set_surroundings(surroundings);
    let status = client.backup(BackupRequest::default()).await.unwrap();
    assert_eq!(status.into_inner().error, "late");
}

/// Calls a method with an encoded message, and returns the gRPC status code.
async fn code_of(server: &Server, method: &str, message: &[u8]) -> String {
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let headers = grpc_raw(server, &format!("/{method}"), frame).await;
    headers["grpc-status"].to_str().unwrap().to_owned()
}

#[tokio::test]
async fn each_service_responds_on_the_released_core_as_on_the_present_one() {
    let released = released_server(|_| {});
    let present = Server::start();

    // A watch never ends, so it cannot be called like the methods below.
    let mut watching = Watching::open(&released, &[]).await;
    watching.create(|_| {}).await;
    assert!(watching.next().await.created);
    let mut called = BTreeSet::from(["etcdserverpb.Watch"]);

    for (method, may, message) in methods() {
        let (service, name) = method.split_once('/').unwrap();
        if may == May::Stream || !called.insert(service) {
            continue;
        }
        let expected = code_of(&present, method, &message).await;
        assert_eq!(code_of(&released, method, &message).await, expected, "{method}");

        // Some of the requests are refused. The counter shows that they have reached their handler.
        let series = format!(r#"grpc_server_started_total{{grpc_method="{name}",grpc_service="{service}","#);
        let page = get(&released, "/metrics").await.body;
        let sample = page.lines().find(|line| line.starts_with(&series)).unwrap();
        assert!(sample.ends_with(" 1"), "{sample}");
    }
    assert_eq!(called, BTreeSet::from_iter(METHODS.iter().map(|row| row.service)));
}

#[tokio::test]
async fn released_core_turns_the_gateway_on_and_off() {
    for (gateway, expected) in [(true, 200), (false, 404)] {
        let server = released_server(|core| core.operations.gateway = gateway);
        let answer = send(&server, "POST", "/v3/kv/range", "", br#"{"key":"aw=="}"#).await;
        assert_eq!(answer.status, expected, "{}", answer.body);
    }
}

#[tokio::test]
async fn options_and_callbacks_of_the_released_core_reach_the_present_one() {
    fn refuse<T: 'static>(what: &'static str, leader: u64) -> Answer<T> {
        Box::pin(async move { Err(Status::unavailable(format!("{what} to {leader}"))) })
    }

    let server = Server::start();
    let mut released = released_core(&server.core);
    Arc::make_mut(&mut released.surfaces).open_join = true;
    released.operations.quota.bytes = 20_000;
    released.operations.jwt = with_jwt("p256.key").jwt.map(Arc::new);
    released.forward_join = Arc::new(|leader, _| refuse("join", leader));
    released.operations.forward_change = Arc::new(|leader, _| refuse("change", leader));
    released.operations.forward_write = Arc::new(|leader, _| refuse("write", leader));

    let core = Current::from(&released);
    assert!(core.options.surfaces.open_join);
    assert_eq!(core.options.quota.bytes, 20_000);
    assert_eq!(core.conditions().quota.bytes, 20_000);
    assert!(core.jwt.is_some());
    let join = core.peers.forward_join(OTHER, Default::default()).await;
    assert_eq!(join.unwrap_err().message(), "join to 9");
    let change = core.peers.forward_change(OTHER, Default::default()).await;
    assert_eq!(change.unwrap_err().message(), "change to 9");
    let write = core.peers.forward_write(OTHER, Default::default()).await;
    assert_eq!(write.unwrap_err().message(), "write to 9");
}
