//! The tests occupy the handshake thread, as a storm of handshakes does, so that no result depends on timing.

#![allow(clippy::unwrap_used)]

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use hyper::service::service_fn;
use kvorum_options::Address;
use kvorum_tls::{ClientOptions, HTTP_1, ServerOptions, ServerTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::port::{HttpLimits, HttpServer, Phase, Socket, listen, plain};

const PATIENCE: Duration = Duration::from_secs(120);

/// A TLS server whose single worker shares the test's thread, as the peer port shares the replica's.
fn server(connections_max: usize, idle_min: Duration) -> HttpServer {
    let options = ServerOptions {
        auto: true,
        ..ServerOptions::default()
    };
    let tls = Arc::new(ServerTls::open(options).unwrap());
    let socket = Socket::Tls(listen(&Address::new("127.0.0.1", 0)).unwrap(), tls);
    let service = service_fn(|_| ready(Ok::<_, Infallible>(plain(200, "."))));
    let limits = HttpLimits {
        connections_max,
        idle_min,
        header_timeout: 10 * PATIENCE,
        ..HttpLimits::default()
    };
    HttpServer::start_on(vec![Handle::current()], vec![(socket, service)], limits).unwrap()
}

async fn connect(address: SocketAddr) -> TlsStream<TcpStream> {
    let options = ClientOptions {
        insecure_skip_verify: true,
        ..ClientOptions::default()
    };
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(options.config(HTTP_1).unwrap());
    let connected = connector.connect(address.ip().into(), stream);
    tokio::time::timeout(PATIENCE, connected).await.unwrap().unwrap()
}

async fn assert_served(stream: &mut TlsStream<TcpStream>) {
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: h\r\n\r\n")
        .await
        .unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n.") {
        let byte = tokio::time::timeout(PATIENCE, stream.read_u8()).await;
        answer.push(byte.unwrap().unwrap());
    }
    assert!(answer.starts_with(b"HTTP/1.1 200"));
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + PATIENCE;
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Blocks the handshake thread until the returned value is dropped.
async fn occupy(handshakes: &Handshakes) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (begin, begun) = oneshot::channel();
    handshakes.runtime.spawn(async move {
        begin.send(()).unwrap();
        released.recv().unwrap_err();
    });
    begun.await.unwrap();
    release
}

#[tokio::test]
async fn open_connection_is_served_while_handshakes_wait() {
    const STORM: usize = 30;
    let server = server(100, Duration::ZERO);
    let (address, traffic) = (server.addresses()[0], server.traffic());
    let waiting = || traffic.handshakes_waiting.load(Ordering::Relaxed) as usize;
    let mut open = connect(address).await;
    assert_served(&mut open).await;

    let occupied = occupy(server.handshakes.as_ref().unwrap()).await;
    let mut storm: JoinSet<_> = (0..STORM).map(|_| connect(address)).collect();
    wait_until("all handshakes are in the queue", || waiting() == STORM).await;
    assert_served(&mut open).await;
    assert!(
        storm.try_join_next().is_none(),
        "a handshake ran on another thread"
    );

    drop(occupied);
    for mut stream in storm.join_all().await {
        assert_served(&mut stream).await;
    }
    assert_eq!(waiting(), 0);
}

#[tokio::test]
async fn half_open_handshakes_displace_neither_new_nor_idle_connections() {
    const PLACES: usize = 8;
    // With the first value every connection is idle long enough to be closed, with the second none.
    for idle_min in [Duration::ZERO, 10 * PATIENCE] {
        let server = server(PLACES, idle_min);
        let (address, traffic) = (server.addresses()[0], server.traffic());
        let mut idle = connect(address).await;
        assert_served(&mut idle).await;
        let mut half_open = Vec::new();
        for count in 1..=5 * PLACES as u64 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream
                .write_all(&[0x16, 3, 1][..count as usize % 4])
                .await
                .unwrap();
            half_open.push(stream);
            wait_until("the connection is accepted and waits for its client", || {
                let open = traffic.connections.load(Ordering::Relaxed);
                open + traffic.handshakes_closed.get() == 1 + count
                    && traffic.handshakes_waiting.load(Ordering::Relaxed) == 0
            })
            .await;
        }
        assert_served(&mut connect(address).await).await;
        assert_served(&mut idle).await;
        assert_eq!((traffic.replaced.get(), traffic.refused.get()), (0, 0));
    }
}

#[tokio::test]
async fn started_handshake_continues_before_the_queue_and_a_cancelled_one_never_runs() {
    const STORM: usize = 50;
    let (stop, mut stopped) = watch::channel(Phase::Serving);
    let traffic = Arc::<Traffic>::default();
    let until_dropped = async move { drop(stopped.changed().await) };
    let (handshakes, thread) = Handshakes::start(traffic.clone(), until_dropped).unwrap();
    let waiting = || traffic.handshakes_waiting.load(Ordering::Relaxed) as usize;
    let order = Arc::new(std::sync::Mutex::new(Vec::new()));
    let mut all = JoinSet::new();
    // Adds a handshake that records its number when its client has answered.
    let mut add = |number: usize, answer: Option<oneshot::Receiver<()>>| {
        let (handshakes, order) = (handshakes.clone(), order.clone());
        let handshake = async move {
            if let Some(answer) = answer {
                answer.await.unwrap();
            }
            order.lock().unwrap().push(number);
            Ok(())
        };
        all.spawn(async move { handshakes.run(None, handshake).await.unwrap() })
    };
    let (answer, answered) = oneshot::channel();
    add(0, Some(answered));
    // This one starts after the first, which then waits for its client without blocking the queue.
    add(1, None);
    wait_until("the second handshake ends", || *order.lock().unwrap() == [1]).await;

    let occupied = occupy(&handshakes).await;
    let storm: Vec<_> = (2..2 + STORM).map(|number| add(number, None)).collect();
    wait_until("all handshakes are in the queue", || waiting() == STORM).await;
    storm[STORM - 1].abort();
    assert!(all.join_next().await.unwrap().is_ok());
    assert!(all.join_next().await.unwrap().unwrap_err().is_cancelled());
    answer.send(()).unwrap();
    drop(occupied);
    all.join_all().await;
    wait_until("the queue is empty", || waiting() == 0).await;

    let mut order = order.lock().unwrap().clone();
    let continued = order.iter().position(|number| *number == 0).unwrap();
    assert!(continued < STORM / 5, "{order:?}");
    order.remove(continued);
    assert_eq!(order, (1..=STORM).collect::<Vec<_>>());
    drop(stop);
    thread.join().unwrap();
}
