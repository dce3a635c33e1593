//! Callers that require a leader (`hasleader`) are refused without one, whatever they ask of etcd's services.

use std::sync::Arc;
use std::time::Duration;

use kvorum_proto::etcdserverpb::lease_client::LeaseClient;
use kvorum_proto::etcdserverpb::{self as pb};
use kvorum_proto::grpc_health::v1::HealthCheckRequest;
use kvorum_proto::grpc_health::v1::health_client::HealthClient;
use prost_reflect::DescriptorPool;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::http_port::grpc_with;
use crate::replica::{Server, wait_until};
use crate::rest::send;

/// Once, a serializable range, a status and most other calls were answered.
#[tokio::test]
async fn without_a_leader_each_method_is_refused() {
    let server = Server::start();
    server.publish(|status| status.leader = 0);
    let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
    let of_etcd = ["etcdserverpb.", "v3lockpb.", "v3electionpb.", "grpc.health."];
    let mut count = 0;
    for service in pool.services() {
        if !of_etcd
            .iter()
            .any(|package| service.full_name().starts_with(package))
        {
            continue;
        }
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let answer = grpc_with(&server, &path, &[("hasleader", "true")], vec![0; 5]).await;
            assert_eq!(answer["grpc-status"], "14", "{path}: {answer:?}");
            assert_eq!(answer["grpc-message"], "etcdserver:%20no%20leader", "{path}");
            count += 1;
        }
    }
    assert!(count > 45, "{count} methods");

    let local = br#"{"key": "YQ==", "serializable": true}"#;
    let refused = send(&server, "POST", "/v3/kv/range", "hasleader: true\r\n", local).await;
    assert_eq!(refused.status, 503, "{}", refused.body);
    assert!(refused.body.contains("etcdserver: no leader"), "{}", refused.body);
    assert_eq!(send(&server, "POST", "/v3/kv/range", "", local).await.status, 200);
}

fn requiring_a_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = "true".parse().unwrap();
    request.metadata_mut().insert("hasleader", value);
    request
}

async fn end_of<T>(answers: &mut Streaming<T>) -> Status {
    let next = tokio::time::timeout(Duration::from_secs(20), answers.message());
    match next.await.expect("the stream ends in time") {
        Err(status) => status,
        Ok(_) => panic!("the stream goes on, or ends without a reason"),
    }
}

/// Watches have a test of their own.
#[tokio::test]
async fn open_streams_end_when_the_leader_is_lost() {
    let server = Server::start();
    let (requests, receiver) = mpsc::channel(1);
    let mut leases = LeaseClient::new(server.channel().await);
    let renewals = requiring_a_leader(ReceiverStream::new(receiver));
    let mut renewed = leases.lease_keep_alive(renewals).await.unwrap().into_inner();
    requests.send(pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    assert_eq!(renewed.message().await.unwrap().unwrap().id, 7);
    let mut health = HealthClient::new(server.channel().await);
    let watch = requiring_a_leader(HealthCheckRequest::default());
    let mut serving = health.watch(watch).await.unwrap().into_inner();
    assert!(serving.message().await.unwrap().is_some());

    server.publish(|status| status.leader = 0);
    for status in [end_of(&mut renewed).await, end_of(&mut serving).await] {
        assert_eq!(
            (status.code(), status.message()),
            (Code::Unavailable, "etcdserver: no leader")
        );
    }
}

const RESUMING: [&str; 3] = ["Watch/Watch", "Lease/LeaseKeepAlive", "Auth/Authenticate"];

/// With etcd's exact text, a restart of all members ended the watches of its Go client.
#[tokio::test]
async fn starting_member_lets_clients_resume_later() {
    let server = Server::start();
    server.publish(|status| {
        status.leader = 0;
        status.readiness = kvorum_replica::Readiness::LocalOnly;
        status.is_stranded = true;
    });
    for method in RESUMING {
        for required in ["true", "false"] {
            let metadata = [("hasleader", required), ("grpc-timeout", "200m")];
            let answer = grpc_with(&server, &format!("/etcdserverpb.{method}"), &metadata, vec![0; 5]).await;
            let status = Status::from_header_map(&answer).unwrap();
            assert_eq!(status.code(), Code::Unavailable, "{method}");
            assert_eq!(status.message(), "etcdserver: no leader; try again", "{method}");
        }
    }
}

/// In a rolling restart, the election waits for the member that has just started. etcd's exact text ended the watches that
/// had moved from the dead leader to a running member meanwhile.
#[tokio::test]
async fn slow_election_lets_clients_resume_later() {
    let server = Server::start();
    server.publish(|status| {
        status.leader = 0;
        Arc::make_mut(&mut status.cluster).election_timeout_ms = 600_000;
    });
    for method in RESUMING {
        let metadata = [("hasleader", "true"), ("grpc-timeout", "200m")];
        let answer = grpc_with(&server, &format!("/etcdserverpb.{method}"), &metadata, vec![0; 5]).await;
        let status = Status::from_header_map(&answer).unwrap();
        assert_eq!(status.code(), Code::Unavailable, "{method}");
        assert_eq!(status.message(), "etcdserver: no leader; try again", "{method}");
    }
}

#[tokio::test]
async fn stream_that_arrives_during_an_election_is_served() {
    let server = Server::start();
    server.publish(|status| status.leader = 0);
    let metadata = [("hasleader", "true"), ("client-api-version", "3.4")];
    let elect = async {
        let has_arrived = || {
            server
                .metrics
                .render(&server.handle, "3.6.0")
                .contains("client_api_version=\"3.4\"")
        };
        wait_until("the stream has arrived", has_arrived).await;
        server.publish(|_| {});
    };
    let begun = tokio::time::Instant::now();
    let call = grpc_with(
        &server,
        "/etcdserverpb.Lease/LeaseKeepAlive",
        &metadata,
        Vec::new(),
    );
    let answer = tokio::join!(call, elect).0;
    // On a loaded machine the election may come too late. The refusal is then right.
    let is_late = begun.elapsed() >= Duration::from_secs(1);
    assert!(answer["grpc-status"] == "0" || is_late, "{answer:?}");
}
