//! How bodies arrive: slowly, not at all, from strangers, encoded, or beyond a limit.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use kvorum_proto::Outcome;
use kvorum_proto::etcdserverpb::{self as pb, request_op};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::access::Guarded;
use crate::etcd_kv::{client, put};
use crate::replica::{Server, Setting};
use crate::rest::get;
use crate::v1::{call, check_failure};

/// A valid write in each API.
const WRITES: [(&str, &str); 6] = [
    ("PUT /v1/keys/a", "value"),
    ("POST /v1/txn", r#"{"then":[{"put":{"key":"b","value":"1"}}]}"#),
    ("POST /v3/kv/put", r#"{"key":"Yw=="}"#),
    ("POST /kv", r#"{"key":"d","value":"1"}"#),
    ("POST /key", r#"{"key":"e","value":"1"}"#),
    ("POST /batch", r#"{"operations":[{"type":"delete","key":"f"}]}"#),
];

/// Sends the head of a request.
async fn begin(server: &Server, line: &str, headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let head = format!("{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    stream
}

async fn response(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn an_upload_that_makes_progress_outlasts_the_request_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let server = Server::with(Setting {
        request_timeout: TIMEOUT,
        ..Setting::default()
    });
    let upload = async |(line, body): (&str, &str)| {
        let mut stream = begin(&server, line, "transfer-encoding: chunked").await;
        for character in body.chars() {
            tokio::time::sleep(TIMEOUT * 11 / 10 / body.len() as u32).await;
            stream
                .write_all(format!("1\r\n{character}\r\n").as_bytes())
                .await
                .unwrap();
        }
        stream.write_all(b"0\r\n\r\n").await.unwrap();
        let response = response(stream).await;
        assert!(response.starts_with("HTTP/1.1 20"), "{line}: {response}");
    };
    join_all(WRITES.map(upload)).await;
    assert_eq!(get(&server, "/v1/keys/a").await.body, "value");
}

#[tokio::test]
async fn a_silent_upload_gets_408() {
    let server = Server::start();
    let upload = async |line: &str, headers: &str, sent: &str| {
        let mut stream = begin(&server, line, headers).await;
        stream.write_all(sent.as_bytes()).await.unwrap();
        let response = response(stream).await;
        assert!(response.starts_with("HTTP/1.1 408"), "{line}: {response}");
        assert!(
            response.contains("kvorum-outcome: not-applied"),
            "{line}: {response}"
        );
    };
    let ways = [
        ("content-length: 10", "{"),
        ("content-length: 1000000", ""),
        ("content-length: 10\r\ngrpc-timeout: 1m", ""),
    ];
    let uploads = WRITES
        .iter()
        .flat_map(|(line, _)| ways.map(|(headers, sent)| upload(line, headers, sent)));
    join_all(uploads).await;
}

#[tokio::test]
async fn a_stranger_is_refused_before_its_body_and_sees_that_after_sending_it() {
    const BYTES: usize = 1_500_000;
    let guarded = Guarded::start().await;
    let headers = format!("authorization: abcdefghijklmnop.1\r\ncontent-length: {BYTES}");
    for (line, _) in WRITES {
        let asking = begin(
            &guarded.server,
            line,
            &format!("{headers}\r\nexpect: 100-continue"),
        )
        .await;
        let mut sending = begin(&guarded.server, line, &headers).await;
        for _ in 0..BYTES / 100_000 {
            sending.write_all(&[b' '; 100_000]).await.unwrap();
        }
        for response in [response(asking).await, response(sending).await] {
            assert!(response.starts_with("HTTP/1.1 401"), "{line}: {response}");
            assert!(
                response.contains("kvorum-outcome: not-applied"),
                "{line}: {response}"
            );
        }
    }

    // etcd's clients log in again after exactly these texts.
    for (caller, text) in [
        ("nobody", "user name is empty"),
        ("stranger", "invalid auth token"),
    ] {
        let refusal = guarded
            .put(caller, put("own/a", vec![0; BYTES]))
            .await
            .unwrap_err();
        assert_eq!(refusal.message(), format!("etcdserver: {text}"));
        assert_eq!(Outcome::of(&refusal), Some(Outcome::NotApplied));
    }
    guarded.put("user", put("own/a", vec![0; BYTES])).await.unwrap();
}

#[tokio::test]
async fn nested_transactions_have_a_limit_together() {
    let server = Server::start();
    let around = |count: usize, txn: pb::TxnRequest| {
        let request = Some(request_op::Request::RequestTxn(txn));
        let operations = vec![pb::RequestOp { request }; count];
        pb::TxnRequest {
            compare: Vec::new(),
            success: operations.clone(),
            failure: operations,
        }
    };
    let square = |side| around(side, around(side, pb::TxnRequest::default()));
    client(&server).await.txn(square(56)).await.unwrap();
    let refusal = client(&server).await.txn(square(57)).await.unwrap_err();
    assert_eq!(
        refusal.message(),
        "etcdserver: too many operations in txn request"
    );
    assert_eq!(Outcome::of(&refusal), Some(Outcome::NotApplied));
}

#[tokio::test]
async fn a_413_names_the_limit_that_applies() {
    let server = Server::with(Setting {
        request_bytes_max: 1000,
        ..Setting::default()
    });
    let txn = |bytes| {
        format!(
            r#"{{"then":[{{"put":{{"key":"k","value":"{}"}}}}]}}"#,
            "x".repeat(bytes)
        )
    };
    let of_writes = "1000 bytes together; send less data, or raise --request-bytes-max";
    for (line, body, words) in [
        ("PUT /v1/keys/a", "x".repeat(1000), of_writes),
        ("PUT /v1/keys/a", "x".repeat(600_000), of_writes),
        ("POST /v1/txn", txn(1000), of_writes),
        ("POST /v1/txn", txn(1_100_000), "JSON has more than 1050576 bytes"),
        (
            "POST /v1/login",
            "x".repeat(20_000),
            "login has more than 16384 bytes",
        ),
    ] {
        let answer = call(&server, line, "", &body).await;
        check_failure(&answer, 413, "too-large");
        assert!(answer.body.contains(words), "{line}: {}", answer.body);
    }
}

#[tokio::test]
async fn a_transfer_coding_other_than_chunked_is_refused() {
    let server = Server::start();
    for codings in [
        "gzip, chunked",
        "gzip\r\ntransfer-encoding: chunked",
        "chunked, chunked",
    ] {
        for (line, body) in WRITES {
            let mut stream = begin(&server, line, &format!("transfer-encoding: {codings}")).await;
            let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
            stream.write_all(chunks.as_bytes()).await.unwrap();
            let response = response(stream).await;
            assert!(response.starts_with("HTTP/1.1 501"), "{line}: {response}");
        }
    }
    assert_eq!(server.handle.state().facts().keys, 0);
}

#[tokio::test]
async fn a_websocket_says_that_a_message_is_too_large() {
    let server = Server::start();
    let stream = TcpStream::connect(server.address).await.unwrap();
    let opened = tokio_tungstenite::client_async("ws://localhost/v3/watch", stream).await;
    let (mut socket, _) = opened.unwrap();
    // The member does not wait for the end of the message.
    let _ = socket.send(Message::text(" ".repeat(132_000))).await;
    let closed = socket.next().await.unwrap().unwrap();
    assert!(
        matches!(&closed, Message::Close(Some(close)) if close.code == CloseCode::Size),
        "{closed:?}"
    );
}
