//! Clients give up on a member without a majority, and write a newer value elsewhere. When the member returns, it must not
//! propose their writes.

use futures_util::SinkExt;
use kvorum_client::proto::etcd::{PutRequest, RangeRequest, kv_client::KvClient};
use kvorum_client::proto::lock::{LockRequest, lock_client::LockClient};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tonic::transport::Endpoint;

use crate::cluster::{Cluster, PATIENCE};
use crate::http::request;
use crate::program::eventually;

const LEASE: i64 = 1;
/// Puts `k` = `old` through the gateway.
const OLD_PUT: &str = r#"{"key": "aw==", "value": "b2xk"}"#;

#[tokio::test]
async fn deposed_leader_does_not_propose_the_writes_of_disconnected_clients() {
    check(false).await;
}

#[tokio::test]
async fn writes_that_wait_for_a_leader_end_with_their_clients() {
    check(true).await;
}

async fn check(is_leaderless: bool) {
    // No write reaches its deadline during the test.
    let settings = ["--request-timeout", "120s", "--election-timeout", "1s"];
    let mut cluster = Cluster::start(3, &settings).await;
    cluster.wait_for_setup().await;
    let old = cluster.leader().await;
    let address = cluster.members[old].client.clone();
    cluster.members[old]
        .client()
        .lease_grant(600, LEASE)
        .await
        .unwrap();

    // Followers that were only paused would find the entries in their sockets later.
    let others = [(old + 1) % 3, (old + 2) % 3];
    for at in others {
        cluster.members[at].kill().await;
    }
    if is_leaderless {
        wait_for_metric(&address, "etcd_server_has_leader 0\n").await;
    }
    let websocket_messages = if is_leaderless { 3 } else { 1 };
    abandon_writes(&address, websocket_messages).await;

    cluster.members[old].signal(Signal::STOP);
    for at in others {
        cluster.members[at].start();
    }
    let majority = cluster.members[others[0]].client();
    eventually("the majority takes a write", PATIENCE, async || {
        majority.put("k", "new").await.ok()
    })
    .await;
    let newer = majority.get("k").await.unwrap().unwrap();
    cluster.members[old].signal(Signal::CONT);
    wait_for_metric(&address, "etcd_server_proposals_pending 0\n").await;

    let returned = cluster.members[old].client();
    returned.put("last", "").await.unwrap();
    assert_eq!(returned.get("k").await.unwrap().as_ref(), Some(&newer));
    let last = returned.get("last").await.unwrap().unwrap();
    assert_eq!(
        last.mod_revision,
        newer.mod_revision + 1,
        "an abandoned write was applied"
    );
}

/// Sends a write through each API, and gives all of them up when the replica has them.
async fn abandon_writes(address: &str, websocket_messages: usize) {
    let sockets = [
        send(address, "POST /v3/kv/put", "", OLD_PUT).await,
        send(address, "DELETE /kv/k", "", "").await,
        // Some clients end a body with a line end that its length does not include.
        send_text(
            address,
            request_text(address, "POST /v3/kv/put", "", OLD_PUT) + "\r\n",
        )
        .await,
        put_by_websocket(address, websocket_messages).await,
    ];
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect_lazy();
    let mut kv = KvClient::new(channel.clone());
    let put = PutRequest {
        key: "k".into(),
        value: "old".into(),
        ..PutRequest::default()
    };
    let mut locks = LockClient::new(channel);
    let lock = LockRequest {
        name: "lock".into(),
        lease: LEASE,
    };
    tokio::select! {
        answer = kv.put(put) => panic!("answered without a majority: {answer:?}"),
        answer = locks.lock(lock) => panic!("answered without a majority: {answer:?}"),
        () = wait_for_metric(address, "etcd_server_proposals_pending 6\n") => {}
    }
    for mut socket in sockets {
        socket.shutdown().await.unwrap();
        let closed = timeout(PATIENCE, socket.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the member does not notice the disconnect");
    }
    // This request follows the resets of the two streams on their connection.
    let range = RangeRequest {
        key: "k".into(),
        serializable: true,
        ..RangeRequest::default()
    };
    kv.range(range).await.unwrap();
}

async fn send(address: &str, target: &str, headers: &str, body: &str) -> TcpStream {
    send_text(address, request_text(address, target, headers, body)).await
}

fn request_text(address: &str, target: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!("{target} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {length}\r\n{headers}\r\n{body}")
}

async fn send_text(address: &str, text: String) -> TcpStream {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(text.as_bytes()).await.unwrap();
    socket
}

async fn put_by_websocket(address: &str, messages: usize) -> TcpStream {
    let headers = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                   sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let mut socket = send(address, "GET /v3/kv/put", headers, "").await;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap());
    }
    let mut websocket = WebSocketStream::from_raw_socket(&mut socket, Role::Client, None).await;
    // Only the first message is a request. The others must not hide the disconnect.
    for _ in 0..messages {
        websocket.send(Message::text(OLD_PUT)).await.unwrap();
    }
    drop(websocket);
    socket
}

async fn wait_for_metric(address: &str, line: &str) {
    eventually(line, PATIENCE, async || {
        let (_, page) = request("GET", address, "/metrics", b"").await.ok()?;
        page.contains(&format!("\n{line}")).then_some(())
    })
    .await;
}
