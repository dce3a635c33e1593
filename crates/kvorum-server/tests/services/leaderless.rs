//! A member without a leader refuses the streams of calls that another member can serve.

use std::time::Duration;

use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_proto::etcdserverpb::{self as pb};
use kvorum_proto::grpc_health::v1::HealthCheckRequest;
use kvorum_proto::grpc_health::v1::health_client::HealthClient;
use kvorum_replica::WriteFailure;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::etcd_kv::{get, put};
use crate::replica::{Server, Setting, Trouble};

/// tonic sends `te` before `content-type`, as nginx does.
async fn as_go_behind_nginx(server: &Server) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", server.address)).unwrap();
    endpoint
        .user_agent("grpc-go/1.83.2")
        .unwrap()
        .connect()
        .await
        .unwrap()
}

#[derive(Clone)]
struct HeaderOrderOfGo;

impl Interceptor for HeaderOrderOfGo {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let te = request.metadata_mut().remove("te").unwrap();
        request.metadata_mut().insert("te", te);
        Ok(request)
    }
}

async fn as_go(server: &Server) -> InterceptedService<Channel, HeaderOrderOfGo> {
    InterceptedService::new(as_go_behind_nginx(server).await, HeaderOrderOfGo)
}

fn is_refused(status: Status) -> bool {
    format!("{status:?}").contains("REFUSED_STREAM")
}

/// The scripted replica answers without a leader too, so each call that reaches its service succeeds.
#[tokio::test]
async fn only_calls_that_need_a_leader_and_will_be_repeated_are_refused() {
    let server = Server::with(Setting {
        request_timeout: Duration::from_secs(3),
        ..Setting::default()
    });
    let channel = as_go(&server).await;
    let mut kv = KvClient::new(channel.clone());
    server.publish(|status| status.leader = 0);
    assert!(kv.put(put("a", "1")).await.is_err_and(is_refused));
    assert!(kv.range(get("a")).await.is_err_and(is_refused));

    let local = pb::RangeRequest {
        serializable: true,
        ..get("a")
    };
    assert_eq!(
        kv.range(local).await.unwrap().get_ref().count,
        0,
        "the put was not applied"
    );
    kv.txn(pb::TxnRequest::default()).await.unwrap();
    MaintenanceClient::new(channel.clone())
        .status(pb::StatusRequest::default())
        .await
        .unwrap();
    HealthClient::new(channel)
        .check(HealthCheckRequest::default())
        .await
        .unwrap();
    kv.put(put("large", "x".repeat(256 * 1024))).await.unwrap();
    KvClient::new(server.channel().await)
        .put(put("unknown", "agent"))
        .await
        .unwrap();
    KvClient::new(as_go_behind_nginx(&server).await)
        .put(put("proxied", "1"))
        .await
        .unwrap();

    // A loaded machine may need several tries to be back at once.
    let mut tries = 0;
    while kv.put(put("a", "1")).await.is_err() {
        tries += 1;
        assert!(tries < 20, "the repetition is refused too");
    }
    let mut other = KvClient::new(as_go(&server).await);
    assert!(other.put(put("a", "1")).await.is_err_and(is_refused));

    // The member has stepped aside long ago, but a patient call still waits for the next leader.
    let (answer, ()) = tokio::join!(kv.put(put("b", "1")), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        server.publish(|_| {});
    });
    answer.unwrap();
}

/// A put of etcd's Go client, whose timeout is longer than the member's.
fn patient_put(key: &'static str) -> Request<pb::PutRequest> {
    let mut request = Request::new(put(key, "1"));
    request.set_timeout(Duration::from_secs(40));
    request
        .metadata_mut()
        .insert("client-api-version", "3.6".parse().unwrap());
    request
}

/// gRPC retries a refused stream only once, which a long outage would use up.
#[tokio::test]
async fn a_patient_call_of_etcds_go_client_gets_the_error_that_it_retries() {
    let server = Server::with(Setting {
        request_timeout: Duration::from_secs(3),
        ..Setting::default()
    });
    let mut kv = KvClient::new(as_go(&server).await);
    server.publish(|status| status.leader = 0);

    let status = kv.put(patient_put("a")).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (tonic::Code::Unavailable, "there is no connection available")
    );

    let mut requires_leader = patient_put("b");
    requires_leader
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    assert!(kv.put(requires_leader).await.is_err_and(is_refused));

    server.publish(|_| {});
    assert_eq!(kv.range(get("a")).await.unwrap().get_ref().count, 0);
}

/// The member does not step aside for a proxied call, so the write fails in the replica.
#[tokio::test]
async fn a_patient_write_that_reaches_the_replica_is_retried_only_if_it_was_not_applied() {
    let server = Server::start();
    let mut kv = KvClient::new(as_go_behind_nginx(&server).await);
    server.publish(|status| status.leader = 0);

    for (failure, is_retried) in [(WriteFailure::NoLeader, true), (WriteFailure::LeaderLost, false)] {
        server.set(|behaviour| behaviour.writes = Some(Trouble::Failure(failure)));
        let status = kv.put(patient_put("a")).await.unwrap_err();
        assert_eq!(
            status.message() == "there is no connection available",
            is_retried,
            "{status:?}"
        );
    }
}

/// The member has a leader when these writes arrive. Their connection is shared, as that of a proxy is.
#[tokio::test]
async fn each_write_of_the_go_client_that_loses_its_leader_is_retried_if_it_was_not_applied() {
    let server = Server::start();
    let mut kv = KvClient::new(server.channel().await);
    for (failure, is_retried) in [
        (WriteFailure::NoLeader, true),
        (WriteFailure::Superseded, true),
        (WriteFailure::LeaderLost, false),
    ] {
        server.set(|behaviour| behaviour.writes = Some(Trouble::Failure(failure)));
        let of_other_client = kv.put(put("a", "1")).await.unwrap_err();
        assert!(of_other_client.message().starts_with("etcdserver: "));

        let status = kv.put(patient_put("a")).await.unwrap_err();
        assert_eq!(
            status.message() == "there is no connection available",
            is_retried,
            "{status:?}"
        );
    }

    server.publish(|status| status.leader = 0);
    let mut requires_leader = patient_put("a");
    requires_leader
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    assert_eq!(
        kv.put(requires_leader).await.unwrap_err().message(),
        "etcdserver: no leader"
    );
}
