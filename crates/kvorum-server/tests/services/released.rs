//! Names of release 0.3.0 that the member's own routes do not use.

use std::sync::Arc;

use kvorum_api::activity::Surroundings;
use kvorum_api::condition::Condition;
use kvorum_api::released::Lent;
use kvorum_proto::etcdserverpb::{self as pb, kv_server::Kv};
use kvorum_proto::kvorum::v1::{BackupRequest, BackupStatus, inspect_client::InspectClient};
use kvorum_server::metrics::Method;
use kvorum_server::services::{Context, EtcdKv};
use tonic::Request;

use crate::replica::Server;

#[tokio::test]
async fn released_core_and_kv_trait_read_and_write() {
    let server = Server::start();
    let kv = EtcdKv::new(server.core.clone());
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
    let read = server
        .core
        .range(&context, get.get_ref().clone().try_into().unwrap());
    let read = server.core.counted(Method::Kvorum, read).await.unwrap();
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
    let mut core = kvorum_api::core::Core::from(&server.core);
    Arc::make_mut(&mut core.reporter).conditions.of_runtime =
        Arc::new(|condition| Vec::from_iter((condition == Condition::Other).then(|| "a rival".to_owned())));
    let lent = Lent::new(&core);
    let back = kvorum_api::core::Core::from(&lent.0);
    assert!(back.backup.is_some());
    assert_eq!(back.options, core.options);
    assert_eq!(back.reporter.status(&back.metrics).errors, ["a rival"]);
    drop(lent);
    assert!(server.metrics.activity().backup().is_none());
}

#[tokio::test]
async fn running_services_see_surroundings_that_are_set_later() {
    let server = Server::start();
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
