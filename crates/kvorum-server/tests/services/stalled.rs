//! What streams cost whose clients do not read: in the member, and in the kernel.

use std::io::ErrorKind;

use kvorum_api::port::HttpLimits;
use kvorum_api::prometheus::Exposition;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::etcd_kv::{client, put};
use crate::replica::{Server, Setting, wait_until};

const VALUE_BYTES: usize = 600_000;

/// Sends a request, and reads until the response has `sign`.
async fn open(server: &Server, request: &[u8], sign: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut stream = socket.connect(server.address).await.unwrap();
    stream.write_all(request).await.unwrap();
    read_until(&mut stream, sign).await;
    stream
}

async fn read_until(stream: &mut TcpStream, sign: &str) {
    let mut read = Vec::new();
    while !String::from_utf8_lossy(&read).contains(sign) {
        read.drain(..read.len().saturating_sub(sign.len()));
        read.reserve(8192);
        assert!(stream.read_buf(&mut read).await.unwrap() > 0, "no {sign}");
    }
}

/// Over HTTP/1.1 a change leaves as one frame, and otherwise in pieces.
async fn v1_stream(server: &Server, minor_version: usize) -> TcpStream {
    let request = format!("GET /v1/watch?key=a HTTP/1.{minor_version}\r\nhost: localhost\r\n\r\n");
    open(server, request.as_bytes(), "ready").await
}

const CREATE: &str = r#"{"create_request":{"key":"YQ=="}}"#;

async fn gateway_watch(server: &Server) -> TcpStream {
    let head = "POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length";
    let request = format!("{head}: {}\r\n\r\n{CREATE}", CREATE.len());
    open(server, request.as_bytes(), "created").await
}

async fn websocket_watch(server: &Server) -> TcpStream {
    let head = "GET /v3/watch HTTP/1.1\r\nhost: localhost\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
                sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let mut stream = open(server, head.as_bytes(), "\r\n\r\n").await;
    // A text frame whose mask is zero.
    let frame = [&[0x81, 0x80 | CREATE.len() as u8, 0, 0, 0, 0], CREATE.as_bytes()].concat();
    stream.write_all(&frame).await.unwrap();
    read_until(&mut stream, "created").await;
    stream
}

async fn change(server: &Server) {
    let value = vec![b'x'; VALUE_BYTES];
    client(server).await.put(put("a", value)).await.unwrap();
}

#[tokio::test]
async fn streams_share_one_copy_of_a_change_in_each_format() {
    // Two workers might both encode the change before either has offered its text.
    let server = Server::with(Setting {
        workers: 1,
        ..Setting::default()
    });
    let (mut streams, mut watches) = (Vec::new(), Vec::new());
    for number in 0..8 {
        streams.push(v1_stream(&server, number % 2).await);
        watches.extend([gateway_watch(&server).await, websocket_watch(&server).await]);
    }
    change(&server).await;
    for stream in &mut streams {
        read_until(stream, "xxxx").await;
    }
    for watch in &mut watches {
        read_until(watch, "eHh4").await;
    }

    let memory = server.api.reads.memory();
    // The value for the hub, and the value with its JSON.
    assert_eq!(memory.events().used() / VALUE_BYTES, 3);
    // The response in protobuf and its JSON, with the value in base64.
    assert_eq!(memory.chunks().used() / VALUE_BYTES, 2);
    assert_eq!(memory.responses().used(), 0);
    drop((streams, watches));
    wait_until("the texts count no longer", || {
        memory.events().used() + memory.chunks().used() == 0
    })
    .await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn stalled_clients_are_reset_until_the_kernels_memory_is_within_its_limit() {
    const LIMIT: usize = 100_000;
    let server = Server::with(Setting {
        limits: HttpLimits {
            queued_bytes_max: LIMIT,
            ..HttpLimits::default()
        },
        workers: 1,
        ..Setting::default()
    });
    let traffic = server.http.as_ref().unwrap().traffic();
    let metric = |name: &str| -> usize {
        let mut page = Exposition::default();
        traffic.render(&mut page);
        let page = page.into_text();
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap().parse().unwrap()
    };
    let dropped = || metric(r#"kvorum_client_connections_dropped_total{reason="stalled"}"#);

    let mut stalled = Vec::new();
    for number in 0..8 {
        stalled.push(v1_stream(&server, number % 2).await);
        stalled.extend([gateway_watch(&server).await, websocket_watch(&server).await]);
    }
    let mut reader = v1_stream(&server, 1).await;
    change(&server).await;
    read_until(&mut reader, "mod_revision").await;
    wait_until("the kernel's memory is within its limit again", || {
        dropped() > 0 && metric("kvorum_client_socket_memory_bytes") <= LIMIT
    })
    .await;
    assert!((12..24).contains(&dropped()), "{}", dropped());

    let mut resets = 0;
    wait_until("each dropped client is reset", || {
        let errors = stalled.iter().filter_map(|stream| stream.take_error().unwrap());
        resets += errors
            .filter(|error| error.kind() == ErrorKind::ConnectionReset)
            .count();
        resets == dropped()
    })
    .await;
    change(&server).await;
    read_until(&mut reader, "mod_revision").await;
    drop(stalled);
    wait_until("no memory is counted", || {
        metric("kvorum_client_socket_memory_bytes") == 0
    })
    .await;
}
