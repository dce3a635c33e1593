//! Timeouts against servers that are slow, or that freeze. The clock is simulated, so the machine's load does not matter.

#![allow(clippy::disallowed_methods, reason = "tests use sockets")]
#![allow(clippy::unwrap_used)]

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use kvorum_client::proto::{etcd, v1};
use kvorum_client::words::STILL_TRANSFERRING;
use kvorum_client::{Client, Credentials, KeyValue, Options};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::http::{HeaderMap, Request, Response};

const SECOND: Duration = Duration::from_secs(1);
/// 1 Mbit/s.
const NARROW: Duration = Duration::from_micros(8);
const NEVER: Duration = Duration::from_secs(1000);
static VALUE: [u8; 1_500_000] = [0; 1_500_000];

#[derive(Clone, Default)]
struct Server {
    time_per_byte: Duration,
    /// How long a put or a login takes after it has arrived.
    sync_time: Duration,
    /// A response stops after so many pieces.
    freezes_after: Option<usize>,
    /// Whether `grpc-timeout` also ends a response that is flowing, as in etcd.
    enforces_timeout: bool,
    /// The method and the time of each request.
    requests: Arc<Mutex<Vec<(String, Instant)>>>,
}

impl Server {
    fn narrow() -> Server {
        Server {
            time_per_byte: NARROW,
            ..Server::default()
        }
    }

    async fn listen(&self, endpoints: usize) -> Options {
        // A paused clock jumps to the next timer although a socket is ready. This timer keeps the jumps short.
        tokio::spawn(async {
            loop {
                sleep(Duration::from_millis(1)).await;
            }
        });
        let mut addresses = Vec::new();
        for _ in 0..endpoints {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let server = self.clone();
            tokio::spawn(async move {
                while let Ok((socket, _)) = listener.accept().await {
                    tokio::spawn(server.clone().serve(socket));
                }
            });
        }
        Options {
            endpoints: addresses,
            timeout: 30 * SECOND,
            ..Options::default()
        }
    }

    async fn client(&self) -> Client {
        Client::new(self.listen(1).await).unwrap()
    }

    async fn serve(self, socket: TcpStream) -> Result<(), h2::Error> {
        socket.set_nodelay(true).unwrap();
        let mut builder = h2::server::Builder::new();
        builder
            .initial_window_size(256 << 10)
            .initial_connection_window_size(9 << 20);
        let mut connection = builder.handshake(socket).await?;
        while let Some((request, reply)) = connection.accept().await.transpose()? {
            let stated = request
                .headers()
                .get("grpc-timeout")
                .filter(|_| self.enforces_timeout);
            let micros = stated.map(|text| text.to_str().unwrap().trim_end_matches('u').parse().unwrap());
            let limit = micros.map_or(NEVER, Duration::from_micros);
            tokio::spawn(timeout(limit, self.clone().respond(request, reply)));
        }
        Ok(())
    }

    async fn respond(
        self,
        request: Request<RecvStream>,
        mut reply: SendResponse<Bytes>,
    ) -> Result<(), h2::Error> {
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        self.requests
            .lock()
            .unwrap()
            .push((method.clone(), Instant::now()));
        let mut body = request.into_body();
        while let Some(piece) = body.data().await.transpose()? {
            sleep(self.time_per_byte * piece.len() as u32).await;
            body.flow_control().release_capacity(piece.len())?;
        }
        if matches!(method.as_str(), "Put" | "Authenticate") {
            sleep(self.sync_time).await;
        }

        let message = response_to(&method);
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let mut stream = reply.send_response(Response::new(()), false)?;
        for (number, piece) in framed.chunks(16 << 10).enumerate() {
            if self.freezes_after == Some(number) {
                pending::<()>().await;
            }
            sleep(self.time_per_byte * piece.len() as u32).await;
            stream.send_data(Bytes::copy_from_slice(piece), false)?;
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        stream.send_trailers(trailers)
    }

    /// When the attempts of a method have arrived, in seconds after the first.
    fn attempts(&self, method: &str) -> Vec<u64> {
        let requests = self.requests.lock().unwrap();
        let times: Vec<_> = requests
            .iter()
            .filter(|(name, _)| name == method)
            .map(|(_, time)| *time)
            .collect();
        times.iter().map(|time| seconds(*time - times[0])).collect()
    }
}

fn seconds(time: Duration) -> u64 {
    (time + SECOND / 4).as_secs()
}

fn response_to(method: &str) -> Vec<u8> {
    let value = Bytes::from_static(&VALUE);
    match method {
        "RegisterSession" => v1::RegisterSessionResponse { session_id: 1 }.encode_to_vec(),
        "Range" => etcd::RangeResponse {
            header: Some(etcd::ResponseHeader {
                revision: 1,
                ..Default::default()
            }),
            kvs: vec![KeyValue {
                value,
                ..Default::default()
            }],
            ..Default::default()
        }
        .encode_to_vec(),
        "Snapshot" => v1::SitePiece {
            bytes: value,
            is_compressed: false,
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn large_value_crosses_a_narrow_link_once() {
    let server = Server {
        sync_time: 2 * SECOND,
        ..Server::narrow()
    };
    let client = server.client().await;
    client.put("a", VALUE.to_vec()).await.unwrap();
    client.get("a").await.unwrap();
    assert_eq!(server.attempts("Put"), [0]);
    assert_eq!(server.attempts("Range"), [0]);
}

#[tokio::test(start_paused = true)]
async fn deadline_ends_a_transfer_that_makes_progress() {
    let client = Server::narrow().client().await.with_timeout(5 * SECOND);
    let began = Instant::now();
    let put = client.put("a", VALUE.to_vec()).await.unwrap_err();
    let get = client.get("a").await.unwrap_err();
    assert_eq!(seconds(began.elapsed()), 10);
    assert!(put.is_unknown());
    for error in [put, get] {
        assert!(error.to_string().contains(STILL_TRANSFERRING), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn response_that_freezes_is_given_up_after_its_last_piece() {
    // Sixteen pieces take two seconds.
    let server = Server {
        freezes_after: Some(16),
        ..Server::narrow()
    };
    server
        .client()
        .await
        .with_timeout(7 * SECOND)
        .get("a")
        .await
        .unwrap_err();
    assert_eq!(server.attempts("Range"), [0, 5]);
}

#[tokio::test(start_paused = true)]
async fn large_write_leaves_a_frozen_or_partitioned_member_after_three_seconds() {
    // A frozen member reads nothing. A partitioned one reads everything, and commits nothing.
    for time_per_byte in [SECOND / 100, Duration::ZERO] {
        let server = Server {
            time_per_byte,
            sync_time: NEVER,
            ..Server::default()
        };
        let client = server.client().await.with_timeout(6 * SECOND);
        client.put("a", VALUE[..400_000].to_vec()).await.unwrap_err();
        assert_eq!(server.attempts("Put"), [0, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_grow_only_after_a_majority_was_silent() {
    let server = Server {
        sync_time: 4 * SECOND,
        ..Server::default()
    };
    let client = Client::new(server.listen(5).await).unwrap();
    client.put("a", "1").await.unwrap();
    assert_eq!(server.attempts("Put"), [0, 3, 6, 9]);
}

#[tokio::test(start_paused = true)]
async fn follow_reads_a_state_that_takes_longer_than_a_call() {
    for (enforces_timeout, attempts) in [(false, 1), (true, 2)] {
        let server = Server {
            enforces_timeout,
            ..Server::narrow()
        };
        let mut updates = server.client().await.with_timeout(5 * SECOND).follow("a");
        timeout(30 * SECOND, updates.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        assert_eq!(server.attempts("Range").len(), attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn standby_receives_a_piece_that_takes_longer_than_its_timeout() {
    let client = Server::narrow().client().await.with_timeout(3 * SECOND);
    let mut pieces = client.pull_site(None, 0).await.unwrap();
    assert_eq!(pieces.next().await.unwrap().unwrap().bytes.len(), VALUE.len());
}

/// A TCP proxy that forwards requests slowly, so that pings wait behind their data.
async fn narrow_proxy(to: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(forward(near, TcpStream::connect(&to).await.unwrap()));
        }
    });
    address
}

async fn forward(near: TcpStream, far: TcpStream) -> std::io::Result<()> {
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut from_client, mut to_client) = near.into_split();
    let (mut from_server, mut to_server) = far.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
    let mut buffer = vec![0; 16 << 10];
    while let length @ 1.. = from_client.read(&mut buffer).await? {
        sleep(NARROW * length as u32).await;
        to_server.write_all(&buffer[..length]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn concurrent_uploads_finish_although_pings_wait_behind_them() {
    let mut options = Server::default().listen(1).await;
    options.endpoints = vec![narrow_proxy(options.endpoints[0].clone()).await];
    let client = Client::new(options).unwrap().with_timeout(90 * SECOND);
    let put = || client.put("a", VALUE.to_vec());
    tokio::try_join!(put(), put()).unwrap();
}

async fn client_with_login(sync_time: Duration) -> Client {
    let server = Server {
        sync_time,
        ..Server::default()
    };
    let options = Options {
        credentials: Some(Credentials::default()),
        sessions: false,
        ..server.listen(1).await
    };
    Client::new(options).unwrap()
}

#[tokio::test(start_paused = true)]
async fn login_may_take_longer_than_an_attempt() {
    client_with_login(4 * SECOND).await.etcd_status().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn login_counts_towards_the_deadline_unless_the_client_is_patient() {
    let client = async || client_with_login(2 * SECOND).await.with_timeout(3 * SECOND);
    client().await.put("a", "1").await.unwrap_err();
    client().await.patient().put("a", "1").await.unwrap();
}
