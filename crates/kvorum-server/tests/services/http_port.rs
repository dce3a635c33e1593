use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_api::port::http::{HttpLimits, listen};
use kvorum_options::Address;
use kvorum_proto::etcdserverpb::kv_client::KvClient;

use crate::etcd_kv::{get, put};
use crate::etcd_watch::Watching;
use crate::replica::{Server, Setting, Trouble, wait_until};

/// One request over HTTP/2 without TLS; its header and trailers together.
pub async fn over_http2(server: &Server, request: Request<Full<Bytes>>) -> (u16, HeaderMap, Bytes) {
    let stream = tokio::net::TcpStream::connect(server.address).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    let (parts, body) = sender.send_request(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap();
    let mut headers = parts.headers;
    headers.extend(body.trailers().cloned().unwrap_or_default());
    (parts.status.as_u16(), headers, body.to_bytes())
}

/// One gRPC request whose frame is given as it is; the answer's header and trailers.
pub async fn grpc_raw(server: &Server, path: &str, body: Vec<u8>) -> HeaderMap {
    grpc_with(server, path, &[], body).await
}

pub async fn grpc_with(server: &Server, path: &str, metadata: &[(&str, &str)], body: Vec<u8>) -> HeaderMap {
    let mut request = Request::post(format!("http://{}{path}", server.address))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in metadata {
        request = request.header(*name, *value);
    }
    over_http2(server, request.body(Full::from(body)).unwrap())
        .await
        .1
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
}

/// Whatever comes until the other side closes.
fn rest(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    // A reset is an end, too.
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert_eq!(
            error.kind(),
            std::io::ErrorKind::ConnectionReset,
            "the server does not close: {error}"
        );
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn quick(change: impl FnOnce(&mut HttpLimits)) -> Server {
    let mut limits = HttpLimits {
        header_timeout: Duration::from_millis(200),
        ..HttpLimits::default()
    };
    change(&mut limits);
    Server::with(Setting {
        limits,
        ..Setting::default()
    })
}

#[test]
fn a_port_in_use_is_told_in_one_line() {
    let server = Server::start();
    let address = Address::new("127.0.0.1", server.address.port());
    let refusal = |address: &Address| {
        listen(address)
            .unwrap_err()
            .explain("listen-client", "--listen-client")
    };
    let error = refusal(&address);
    let port = server.address.port();
    let expected = format!(
        "listen-client 127.0.0.1:{port} is in use by another process; stop it, or choose another port with --listen-client"
    );
    assert_eq!(error, expected);
    let error = refusal(&Address::new("192.0.2.1", 1));
    assert!(error.contains("not an address of this machine"), "{error}");
}

#[test]
fn an_incomplete_header_closes_its_connection() {
    let server = quick(|_| {});
    for start in [
        "G",
        "GET /version HTTP/1.1\r\nhost: x\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM",
    ] {
        let mut stream = connect(&server);
        stream.write_all(start.as_bytes()).unwrap();
        let started = Instant::now();
        let answer = rest(&mut stream);
        assert!(!answer.contains("200 OK"), "{answer}");
        assert!(started.elapsed() < Duration::from_secs(10), "after {start:?}");
    }
}

#[test]
fn a_header_may_come_in_pieces() {
    let server = Server::start();
    let mut stream = connect(&server);
    // `P` could begin the preface of HTTP/2 as well.
    for piece in [
        "P",
        "OST /kv HTTP/1.1\r\nhost: x\r\nconnection: close\r\n",
        "content-length: 2\r\n\r\n",
        "{}",
    ] {
        stream.write_all(piece.as_bytes()).unwrap();
        stream.flush().unwrap();
    }
    let answer = rest(&mut stream);
    assert!(
        answer.starts_with("HTTP/1.1 400") && answer.contains("empty key"),
        "{answer}"
    );
}

#[test]
fn a_silent_peer_is_pinged_and_closed() {
    let server = quick(|limits| {
        (limits.ping_interval, limits.ping_timeout) =
            (Duration::from_millis(100), Duration::from_millis(100));
    });
    let mut stream = connect(&server);
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).unwrap();
    let started = Instant::now();
    rest(&mut stream);
    assert!(started.elapsed() < Duration::from_secs(10));
}

#[test]
fn one_connection_more_than_allowed_is_closed() {
    let server = quick(|limits| {
        (limits.connections_max, limits.header_timeout) = (2, Duration::from_secs(60));
        limits.idle_min = Duration::from_secs(3600);
    });
    let request = b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut open: Vec<TcpStream> = (0..2).map(|_| connect(&server)).collect();
    for stream in &mut open {
        stream.write_all(request).unwrap();
        assert!(stream.read(&mut [0; 512]).unwrap() > 0);
    }
    assert_eq!(rest(&mut connect(&server)), "");
    drop(open.pop());
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let mut stream = connect(&server);
        stream
            .write_all(b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            .unwrap();
        if rest(&mut stream).contains("200 OK") {
            break;
        }
        assert!(
            Instant::now() < deadline,
            "the place of a closed connection is never free"
        );
    }
}

/// A member that has much to do is no dead one.
#[test]
fn a_probe_is_answered_when_all_connections_are_busy() {
    let server = quick(|limits| {
        (limits.connections_max, limits.idle_min) = (1, Duration::from_secs(3600));
    });
    let mut busy = connect(&server);
    assert!(is_served(&mut busy));
    for (path, expected) in [
        ("/livez", "HTTP/1.1 200 OK"),
        ("/kv/k", "HTTP/1.1 503 Service Unavailable"),
        ("/metrics", "HTTP/1.1 200 OK"),
    ] {
        let mut probe = connect(&server);
        // One write: the header timeout could expire between two.
        let head = format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
        probe.write_all(head.as_bytes()).unwrap();
        let answer = rest(&mut probe);
        assert!(answer.starts_with(expected), "{path}: {answer}");
    }
    assert!(is_served(&mut busy));
}

/// Idle connections once kept everybody else out: a client with a pool of them needs nothing, and took all places.
#[tokio::test]
async fn an_idle_connection_makes_room_and_a_busy_one_does_not() {
    let server = quick(|limits| {
        (limits.connections_max, limits.idle_min) = (3, Duration::ZERO);
    });
    let mut watching = Watching::open(&server, &[]).await;
    watching.create(|_| {}).await;
    assert!(watching.next().await.created);
    let mut idle: Vec<TcpStream> = (0..2).map(|_| connect(&server)).collect();
    for stream in &mut idle {
        assert!(is_served(stream));
    }
    for _ in 0..5 {
        let mut newcomer = connect(&server);
        assert!(is_served(&mut newcomer));
        assert_eq!(rest(&mut idle.remove(0)), "", "the oldest is closed");
        idle.push(newcomer);
    }
    watching.create(|_| {}).await;
    assert!(watching.next().await.created, "a watch is no idle connection");
}

/// One request on a connection that stays open.
fn is_served(stream: &mut TcpStream) -> bool {
    let sent = stream.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n");
    let mut answer = [0; 512];
    sent.is_ok()
        && matches!(stream.read(&mut answer), Ok(read) if answer[..read].starts_with(b"HTTP/1.1 200"))
}

/// The time for a header once began with the connection, and with the end of each request: pools found theirs closed.
#[test]
fn an_idle_connection_stays_open_and_half_a_header_does_not() {
    let server = quick(|_| {});
    let mut unused = connect(&server);
    let mut idle = connect(&server);
    assert!(is_served(&mut idle));
    let mut slow = connect(&server);
    assert!(is_served(&mut slow));
    // When the server has lost its patience with this one, the first was silent for longer.
    slow.write_all(b"GET /livez HTTP/1.1\r\nhost:").unwrap();
    assert_eq!(rest(&mut slow), "");
    assert!(is_served(&mut idle));
    assert!(is_served(&mut unused));
}

/// The standard library lets 128 connections wait. What comes beyond that is dropped, and tries again after a second.
/// Once, the connection closed because nobody had read the body.
#[test]
fn a_refused_request_does_not_break_its_connection() {
    let server = Server::start();
    let mut stream = connect(&server);
    for path in ["/nowhere", "/v3/nowhere", "/hello"] {
        let head = format!("POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: 5\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        stream.write_all(b"hello").unwrap();
        let mut answer = [0; 4096];
        let length = stream.read(&mut answer).unwrap();
        let answer = String::from_utf8_lossy(&answer[..length]);
        assert!(answer.starts_with("HTTP/1.1 40"), "{path}: {answer}");
    }
    assert!(is_served(&mut stream));
}

#[test]
fn hundreds_of_clients_can_connect_at_the_same_time() {
    let listener = listen(&Address::new("127.0.0.1", 0)).unwrap();
    let address = listener.local_addr().unwrap();
    // Nobody accepts: without a place in the queue the last one is never connected.
    let connected: Vec<TcpStream> = (0..400)
        .map(|_| TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap())
        .collect();
    assert_eq!(connected.len(), 400);
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Sends so many calls that are cancelled at once, and one that is not; the kind of the frame that answers: 1 for the
/// header of that one, 7 for the end of the connection.
fn answer_after_resets(server: &Server, count: u32) -> u8 {
    let path = "/version";
    // GET, http, and the path with a name of HPACK's static table.
    let mut headers = vec![0x82, 0x86, 0x44, u8::try_from(path.len()).unwrap()];
    headers.extend(path.bytes());
    headers.extend([0x41, 1, b'x']);
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, &[]));
    for n in 0..count {
        bytes.extend(frame(1, 0x5, 2 * n + 1, &headers));
        bytes.extend(frame(3, 0, 2 * n + 1, &8u32.to_be_bytes()));
    }
    let last = 2 * count + 1;
    bytes.extend(frame(1, 0x5, last, &headers));
    let mut stream = connect(server);
    stream.write_all(&bytes).unwrap();
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let mut payload = vec![0; usize::from(head[1]) * 256 + usize::from(head[2])];
        stream.read_exact(&mut payload).unwrap();
        let of = u32::from_be_bytes(head[5..].try_into().unwrap());
        if head[3] == 7 || (head[3], of) == (1, last) {
            return head[3];
        }
    }
}

/// More than twenty calls that ran out of time while the server stood still once closed the connection, with all its
/// watches.
#[test]
fn cancelled_calls_do_not_end_the_connection_unless_they_are_a_flood() {
    let server = quick(|_| {});
    assert_eq!(answer_after_resets(&server, 1000), 1);
    let strict = quick(|limits| limits.resets_max = 100);
    assert_eq!(answer_after_resets(&strict, 1000), 7);
}

#[tokio::test]
async fn headers_have_a_limit() {
    let server = quick(|_| {});
    let long = "x".repeat(17 * 1024);
    let mut stream = connect(&server);
    // One write: the header timeout could expire between two.
    let head = format!("GET /version HTTP/1.1\r\nhost: x\r\nx: {long}\r\n\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    let answer = rest(&mut stream);
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");

    let request = |bytes: usize| {
        let uri = format!("http://{}/version", server.address);
        Request::get(uri)
            .header("x", "x".repeat(bytes))
            .body(Full::default())
            .unwrap()
    };
    assert_eq!(over_http2(&server, request(1024)).await.0, 200);
    assert_eq!(over_http2(&server, request(17 * 1024)).await.0, 431);
}

#[tokio::test]
async fn one_port_serves_rest_over_both_versions() {
    let server = Server::start();
    let request = Request::get(format!("http://{}/version", server.address))
        .body(Full::default())
        .unwrap();
    let (status, headers, body) = over_http2(&server, request).await;
    assert_eq!(
        (status, headers["content-type"].to_str().unwrap()),
        (200, "application/json")
    );
    assert!(
        std::str::from_utf8(&body)
            .unwrap()
            .contains("\"etcdserver\":\"3.6.12\"")
    );
    let mut stream = connect(&server);
    // Kept alive between two requests, and two at once.
    stream
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\nGET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        .unwrap();
    stream
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
        .unwrap();
    assert_eq!(rest(&mut stream).matches("200 OK").count(), 3);
}

#[tokio::test]
async fn streams_of_a_connection_have_a_limit() {
    let limits = HttpLimits {
        streams_max: 2,
        ..HttpLimits::default()
    };
    let server = Server::with(Setting {
        limits,
        workers: 1,
        ..Setting::default()
    });
    let kv = KvClient::new(server.channel().await);
    server.set(|b| b.writes = Some(Trouble::Silence));
    let tasks: Vec<_> = (0..4)
        .map(|n| {
            let mut kv = kv.clone();
            tokio::spawn(async move { kv.put(put(format!("k{n}"), "")).await })
        })
        .collect();
    wait_until("two writes wait", || server.handle.pending().len() >= 2).await;
    // A second connection has its own streams; its answer comes after the others had their chance.
    let mut other = KvClient::new(server.channel().await);
    other.range(get("a")).await.unwrap();
    assert_eq!(server.handle.pending().len(), 2);
    tasks.into_iter().for_each(|task| task.abort());
}

#[tokio::test]
async fn a_drain_lets_requests_finish_and_takes_no_new_ones() {
    let mut server = Server::with(Setting {
        request_timeout: Duration::from_secs(2),
        ..Setting::default()
    });
    let kv = KvClient::new(server.channel().await);
    let mut idle = connect(&server);
    server.set(|b| b.writes = Some(Trouble::Silence));
    let mut first = kv.clone();
    let under_way = tokio::spawn(async move { first.put(put("a", "1")).await });
    wait_until("the write waits", || !server.handle.pending().is_empty()).await;
    let http = server.http.take().unwrap();
    let draining = tokio::task::spawn_blocking(move || http.drain(Duration::from_secs(20)));
    assert_eq!(rest(&mut idle), "");
    let deadline = Instant::now() + Duration::from_secs(10);
    while TcpStream::connect(server.address).is_ok() {
        assert!(Instant::now() < deadline, "new connections are still taken");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let status = under_way.await.unwrap().unwrap_err();
    assert_eq!(status.message(), "etcdserver: request timed out");
    drop(kv);
    draining.await.unwrap();
}

#[tokio::test]
async fn a_drain_ends_when_its_time_is_over() {
    let mut server = Server::start();
    let mut kv = KvClient::new(server.channel().await);
    server.set(|b| b.writes = Some(Trouble::Silence));
    let under_way = tokio::spawn(async move { kv.put(put("a", "1")).await });
    wait_until("the write waits", || !server.handle.pending().is_empty()).await;
    let http = server.http.take().unwrap();
    let started = Instant::now();
    tokio::task::spawn_blocking(move || http.drain(Duration::from_millis(100)))
        .await
        .unwrap();
    assert!(started.elapsed() < Duration::from_secs(10));
    assert!(under_way.await.unwrap().is_err());
}

/// `etcdctl` 3.4 names an endpoint that is written `http://host:port` as the authority of `endpoint status` and of three
/// other commands: the stream was refused as malformed.
#[test]
fn an_authority_that_is_a_url_is_served() {
    let server = Server::start();
    let mut stream = connect(&server);
    let authority = format!("http://{}", server.address);
    let path = "/version";
    let length = |text: &str| u8::try_from(text.len()).unwrap();
    // GET, http, the path, and the authority as a name of HPACK's static table with a value as it is.
    let mut headers = vec![0x82, 0x86, 0x44, length(path)];
    headers.extend_from_slice(path.as_bytes());
    headers.extend_from_slice(&[0x41, length(&authority)]);
    headers.extend_from_slice(authority.as_bytes());
    let head = [0, 0, u8::try_from(headers.len()).unwrap(), 1, 0x5, 0, 0, 0, 1];
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).unwrap();
    stream.write_all(&head).unwrap();
    stream.write_all(&headers).unwrap();
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let mut payload = vec![0; usize::from(head[1]) * 256 + usize::from(head[2])];
        stream.read_exact(&mut payload).unwrap();
        let (kind, stream_id) = (head[3], head[8]);
        assert_ne!(kind, 3, "the stream is refused: {payload:?}");
        if (kind, stream_id) == (1, 1) {
            assert_eq!(payload[0], 0x88, "status 200");
            return;
        }
    }
}

/// A proxy passes on the authorities of all its clients over one connection. They push each other out of HPACK's table.
#[test]
fn any_authority_is_served_in_any_request() {
    let server = Server::start();
    let mut stream = connect(&server);
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    stream.write_all(&frame(4, 0, 0, &[])).unwrap();
    let authorities = ["a:1", "a:1,b:2", "#initially=[a:1]", "run%2Fetcd.sock", ""];
    let blocks = authorities.iter().cycle().take(60).flat_map(|authority| {
        let length = [u8::try_from(authority.len()).unwrap()];
        let literal = [
            &b"\x82\x86\x44\x08/version\x41"[..],
            &length,
            authority.as_bytes(),
        ]
        .concat();
        // The second request takes the path and the authority from the table.
        [literal, b"\x82\x86\xbf\xbe".to_vec()]
    });
    for (id, block) in (1..).step_by(2).zip(blocks) {
        stream.write_all(&frame(1, 0x5, id, &block)).unwrap();
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).unwrap();
            let mut payload = vec![0; usize::from(head[1]) * 256 + usize::from(head[2])];
            stream.read_exact(&mut payload).unwrap();
            assert!(!matches!(head[3], 3 | 7), "{block:?} is refused: {payload:?}");
            if head[3] == 1 {
                assert_eq!(payload[0], 0x88, "status 200");
                break;
            }
        }
    }
}
