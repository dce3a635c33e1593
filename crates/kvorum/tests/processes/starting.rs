//! New members that ask their peers whether they have run before.

use kvorum_proto::etcdserverpb::{RangeRequest, kv_client::KvClient};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::cluster::{Member, PATIENCE, SHORT_TIMERS, turn};
use crate::http::request;

/// Members that start at once would otherwise wait for each other until a timeout. Peers and clients share the port here, as
/// they do in the replaced stores.
#[tokio::test]
async fn new_member_says_that_it_is_not_ready_while_it_waits_for_a_peer() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut member = Member::new("a", dir.path(), &[]);
    member.peer = member.client.clone();
    let founders = format!("a={},b={}", member.peer, silent.local_addr().unwrap());
    member.settings = vec![format!("--initial-cluster={founders}")];
    member.start();

    let _question = timeout(PATIENCE, silent.accept()).await.unwrap().unwrap();
    let read = async {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.client)).unwrap();
        let mut client = KvClient::new(endpoint.connect().await.unwrap());
        client.range(RangeRequest::default()).await.unwrap_err()
    };
    let (by_grpc, by_rest) = tokio::join!(read, request("GET", &member.client, "/kv/key", b""));
    let why = "this member is new, and is asking its peers whether it has run before";
    assert_eq!((by_grpc.code(), by_grpc.message()), (Code::Unavailable, why));
    let (status, body) = by_rest.unwrap();
    let error: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status, error["message"].as_str()), (503, Some(why)));
}

#[tokio::test]
async fn waiting_member_is_alive_on_a_port_that_it_shares_with_peers() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut member = Member::new("a", dir.path(), &SHORT_TIMERS);
    member.peer = member.client.clone();
    std::fs::create_dir_all(member.data_dir.join("set-aside-old")).unwrap();
    member.start();
    member.waits_with(&["set-aside-old"]).await;
    for (path, status) in [
        ("/livez", 200),
        ("/health?exclude=NOSPACE&serializable=true", 200),
        ("/health", 503),
        ("/readyz", 503),
    ] {
        assert_eq!(request("GET", &member.client, path, b"").await.unwrap().0, status);
    }

    // Each API keeps the form of its errors.
    let send = async |method: &str, path: &str, headers: &str, body: &[u8]| {
        let sent = crate::http::request_with(method, &member.client, path, headers, body);
        sent.await.unwrap()
    };
    for (method, path, body, field, value) in [
        ("GET", "/v1/keys/a", &[][..], "code", "unavailable"),
        ("PUT", "/v1/keys/a", &[0; 1_000_000][..], "outcome", "not-applied"),
        ("POST", "/v3/kv/range", &b"{}"[..], "message", "set-aside-old"),
        ("GET", "/health", &[][..], "health", "false"),
    ] {
        let (status, head, body) = send(method, path, "", body).await;
        assert!(status == 503 && head.contains("retry-after: 1"), "{head}");
        let error: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert!(error[field].as_str().unwrap().contains(value), "{body}");
    }
    let (_, head, _) = send("PUT", "/v1/keys/a", "idempotency-key: a\r\n", b"").await;
    assert!(head.contains("kvorum-outcome: unknown"), "{head}");
    let (status, _, events) = send("GET", "/v1/watch?key=a", "last-event-id: 1\r\n", b"").await;
    assert!(status == 200 && events.contains("event: end\n"), "{events}");
}
