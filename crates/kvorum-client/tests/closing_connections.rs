//! A write without a session is sent again only if the transport proves that the server has not processed it.

#![allow(clippy::disallowed_methods, reason = "tests use sockets")]
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use h2::Reason;
use kvorum_client::{Client, Error, Options};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
/// The stream of a connection's first call.
const FIRST: u32 = 1;

/// A server that has received one put, and accepts no further connection. So a write that is retried ends as unavailable.
struct Server(TcpStream);

impl Server {
    async fn with_a_put() -> (Server, Client, JoinHandle<Error>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(Options {
            endpoints: vec![listener.local_addr().unwrap().to_string()],
            timeout: Duration::from_secs(3),
            sessions: false,
            ..Options::default()
        })
        .unwrap();
        let put = failing_put(client.clone());

        let mut server = Server(listener.accept().await.unwrap().0);
        let mut preface = [0; 24];
        server.0.read_exact(&mut preface).await.unwrap();
        server.send(SETTINGS, 0, &[]).await;
        server.wait_for(DATA).await;
        (server, client, put)
    }

    async fn send(&mut self, kind: u8, stream: u32, words: &[u32]) {
        let mut frame = vec![0, 0, u8::try_from(4 * words.len()).unwrap(), kind, 0];
        frame.extend([stream].iter().chain(words).flat_map(|word| word.to_be_bytes()));
        self.0.write_all(&frame).await.unwrap();
    }

    async fn wait_for(&mut self, kind: u8) {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            self.0.read_exact(&mut payload).await.unwrap();
            if head[3] == kind {
                return;
            }
        }
    }

    /// Accepts no call after the first one, and waits until the client knows that.
    async fn drain(&mut self) {
        self.send(GOAWAY, 0, &[FIRST, Reason::NO_ERROR.into()]).await;
        self.send(PING, 0, &[0, 0]).await;
        self.wait_for(PING).await;
    }
}

fn failing_put(client: Client) -> JoinHandle<Error> {
    tokio::spawn(async move { client.put("key", "value").await.unwrap_err() })
}

async fn assert_retried(put: JoinHandle<Error>) {
    let error = put.await.unwrap();
    assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
}

async fn assert_unknown(put: JoinHandle<Error>) {
    let error = put.await.unwrap();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
}

#[tokio::test]
async fn write_that_a_goaway_excludes_is_retried() {
    let (mut server, _, put) = Server::with_a_put().await;
    server.send(GOAWAY, 0, &[0, Reason::NO_ERROR.into()]).await;
    assert_retried(put).await;
}

#[tokio::test]
async fn write_on_a_refused_stream_is_retried() {
    let (mut server, _, put) = Server::with_a_put().await;
    server
        .send(RST_STREAM, FIRST, &[Reason::REFUSED_STREAM.into()])
        .await;
    assert_retried(put).await;
}

#[tokio::test]
async fn writes_that_begin_after_a_goaway_are_retried() {
    let (mut server, client, _) = Server::with_a_put().await;
    server.drain().await;
    for put in [failing_put(client.clone()), failing_put(client)] {
        assert_retried(put).await;
    }
}

#[tokio::test]
async fn write_for_which_the_channel_cannot_reconnect_is_retried() {
    let (mut server, client, put) = Server::with_a_put().await;
    // A call that saw the connection end would make the client forget its channel.
    put.abort();
    server.wait_for(RST_STREAM).await;
    server.0.shutdown().await.unwrap();
    server.0.read_to_end(&mut Vec::new()).await.unwrap();
    assert_retried(failing_put(client)).await;
}

#[tokio::test]
async fn write_that_a_goaway_includes_stays_unknown() {
    let (mut server, _, put) = Server::with_a_put().await;
    server.drain().await;
    drop(server);
    assert_unknown(put).await;
}

#[tokio::test]
async fn write_whose_stream_is_reset_for_another_reason_stays_unknown() {
    for reason in [Reason::NO_ERROR, Reason::CANCEL, Reason::INTERNAL_ERROR] {
        let (mut server, _, put) = Server::with_a_put().await;
        server.send(RST_STREAM, FIRST, &[reason.into()]).await;
        assert_unknown(put).await;
    }
}
