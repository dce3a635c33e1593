//! Half-open TLS handshakes on the ports of a running member. The queue of handshakes is tested in `kvorum-api`.

use std::io::Write;
use std::net::TcpStream;

use crate::cluster::{Cluster, PATIENCE};
use crate::http::request;
use crate::program::eventually;
use crate::tls::certify;

const CLOSED: &str = "closed an unfinished TLS handshake to accept a new connection";

/// Opens connections that send nothing, or only the beginning of a handshake.
fn half_open(address: &str, count: usize) -> Vec<TcpStream> {
    let open = |number: usize| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&[0x16, 3, 1][..number % 4]).unwrap();
        stream
    };
    (0..count).map(open).collect()
}

#[tokio::test]
async fn half_open_handshakes_make_room_on_the_client_port_and_the_peer_port() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    certify(dir.path(), &["member", "n1"]).await;
    let [cert, key, ca] =
        ["n1.crt", "n1.key", "ca.crt"].map(|file| dir.path().join(file).display().to_string());
    // Plaintext is allowed beside TLS, so that the test's ordinary clients can connect.
    let settings = [
        "--migrate-to-tls",
        "--connections-max=32",
        &format!("--cert-file={cert}"),
        &format!("--key-file={key}"),
        &format!("--peer-cert-file={cert}"),
        &format!("--peer-key-file={key}"),
        &format!("--peer-trusted-ca-file={ca}"),
    ];
    let cluster = Cluster::start(1, &settings).await;
    let member = &cluster.members[0];

    // The peer port has 256 places at most.
    let on_peer_port = half_open(&member.peer, 400);
    member.wait_for_log(CLOSED).await;
    let (_, text) = eventually("the peer port answers", PATIENCE, async || {
        request("GET", &member.peer, "/", b"").await.ok()
    })
    .await;
    assert!(text.contains("peer port"), "{text}");
    drop(on_peer_port);

    let _on_client_port = half_open(&member.client, 200);
    member.client().put("a", "1").await.unwrap();
    let (_, metrics) = request("GET", &member.client, "/metrics", b"").await.unwrap();
    let closed = metrics
        .lines()
        .find_map(|line| line.strip_prefix("kvorum_client_handshakes_closed_total "));
    assert!(closed.unwrap().parse::<u64>().unwrap() > 0, "{metrics}");
}
