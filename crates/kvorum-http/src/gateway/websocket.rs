//! gRPC calls over a websocket, usually streaming ones. Each message of the client contains one or more requests. Each
//! response is a text message.
//!
//! An authentication token is sent as `Sec-WebSocket-Protocol: Bearer, TOKEN`, because a web page cannot set other
//! headers when it opens a websocket. [`crate::rest`] checks the `Origin` header before a request reaches this module.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kvorum_api::activity::for_same_client;
use kvorum_api::context::credentials::BEARER;
use kvorum_api::memory::PIECE_BYTES;
use kvorum_api::memory::stream_buffers::StreamBuffers;
use kvorum_api::methods::request_limits::STREAMED_BYTES_MAX;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error as SocketError;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};
use tokio_util::io::InspectReader;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataValue;

use super::stream::{Source, error_line, is_of_client};
use super::{Caller, Gateway, Method};

/// A longer message is sent in fragments, because the websocket library keeps a buffer of its largest frame.
const FRAGMENT_BYTES: usize = 16 * 1024;
/// The largest message of a client. The library reads it whole before its sender is checked.
const MESSAGE_BYTES_MAX: usize = 2 * STREAMED_BYTES_MAX;
/// Opcode, length and mask of a client's ping or pong.
const CONTROL_HEADER_BYTES: usize = 6;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A valid request to open a websocket.
pub(super) struct Upgrade {
    accept: HeaderValue,
    upgraded: OnUpgrade,
    token: Option<HeaderValue>,
}

impl Upgrade {
    /// Parses a websocket handshake. Returns `None` for an ordinary HTTP request, and `Err` for an invalid handshake.
    pub(super) fn of(request: &mut Request<Incoming>) -> Option<Result<Upgrade, Status>> {
        if !asks_for_websocket(request.headers()) {
            return None;
        }
        let headers = request.headers();
        let key = headers.get(SEC_WEBSOCKET_KEY).filter(|key| key.len() == 24);
        let is_known = headers
            .get(SEC_WEBSOCKET_VERSION)
            .is_some_and(|version| version == "13");
        let (Some(key), true) = (key, is_known) else {
            let text = "a websocket needs Sec-WebSocket-Version 13 and a valid Sec-WebSocket-Key";
            return Some(Err(Status::invalid_argument(text)));
        };
        let accept = derive_accept_key(key.as_bytes());
        let token = headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(token_of);
        Some(Ok(Upgrade {
            accept: accept.parse().expect("base64 is ASCII"),
            token,
            upgraded: hyper::upgrade::on(request),
        }))
    }

    /// Accepts the websocket and spawns a task to serve it.
    pub(super) fn answer(self, gateway: Gateway, method: Method, mut caller: Caller) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let mut set = |name: HeaderName, value| response.headers_mut().insert(name, value);
        set(CONNECTION, HeaderValue::from_static("Upgrade"));
        set(UPGRADE, HeaderValue::from_static("websocket"));
        set(SEC_WEBSOCKET_ACCEPT, self.accept);
        if let Some(token) = self.token {
            set(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
            if let Ok(token) = MetadataValue::try_from(token.as_bytes()) {
                caller.of_service.metadata.insert("authorization", token);
            }
        }
        let upgraded = self.upgraded;
        tokio::spawn(for_same_client(async move {
            // An error means that the client has closed the connection.
            if let Ok(upgraded) = upgraded.await {
                let bytes_max = method.body_bytes_max.min(MESSAGE_BYTES_MAX);
                let config = WebSocketConfig::default()
                    .read_buffer_size(PIECE_BYTES)
                    .max_message_size(Some(bytes_max))
                    .max_frame_size(Some(bytes_max));
                let arrived = Arc::<AtomicUsize>::default();
                let counter = arrived.clone();
                let count: Count =
                    Box::new(move |bytes| _ = counter.fetch_add(bytes.len(), Ordering::Relaxed));
                let counted = InspectReader::new(TokioIo::new(upgraded), count);
                let socket = WebSocketStream::from_raw_socket(counted, Role::Server, Some(config)).await;
                serve_websocket(&gateway, &method, caller, socket, &arrived).await;
            }
        }));
        response
    }
}

/// Whether a request with these headers opens a websocket.
pub(crate) fn asks_for_websocket(headers: &HeaderMap) -> bool {
    let has = |name: HeaderName, word: &str| {
        headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .any(|part| part.trim().eq_ignore_ascii_case(word))
    };
    has(CONNECTION, "upgrade") && has(UPGRADE, "websocket")
}

/// Extracts `TOKEN` from `Bearer, TOKEN`.
fn token_of(protocols: &HeaderValue) -> Option<HeaderValue> {
    let (first, token) = protocols.to_str().ok()?.split_once(',')?;
    if first.trim() != BEARER {
        return None;
    }
    token.trim().parse().ok()
}

type Count = Box<dyn FnMut(&[u8]) + Send>;
type Socket = WebSocketStream<InspectReader<TokioIo<hyper::upgrade::Upgraded>, Count>>;

/// Why a member stops reading a websocket.
enum Unread {
    Socket(SocketError),
    /// The buffers for a message have found no memory.
    Refused(Status),
}

/// Passes the client's messages on until it closes the websocket. `arrived` counts the bytes that the socket reads.
async fn listen(
    mut from_client: SplitStream<Socket>,
    arrived: &AtomicUsize,
    mut buffers: StreamBuffers,
    pieces: mpsc::Sender<Bytes>,
) -> Result<(), Unread> {
    loop {
        // The library shows nothing of a message until it is complete, so its size is known only from the socket.
        let next = poll_fn(|context| {
            let polled = from_client.poll_next_unpin(context);
            match buffers.fit(arrived.load(Ordering::Relaxed)) {
                Ok(()) => polled.map(|message| message.transpose().map_err(Unread::Socket)),
                Err(status) => Poll::Ready(Err(Unread::Refused(status))),
            }
        });
        let piece: Bytes = match next.await? {
            Some(Message::Text(text)) => text.into(),
            Some(Message::Binary(bytes)) => bytes,
            Some(Message::Close(_)) | None => return Ok(()),
            // The library answers pings. They can stand between the fragments of a message.
            Some(control) => {
                let others = arrived
                    .load(Ordering::Relaxed)
                    .saturating_sub(CONTROL_HEADER_BYTES + control.len());
                arrived.store(others, Ordering::Relaxed);
                continue;
            }
        };
        arrived.store(0, Ordering::Relaxed);
        // An error means that the call accepts no more requests. Keep reading, so that a close still ends the call.
        let _ = pieces.send(piece).await;
    }
}

/// Runs one gRPC call over a websocket. Closing the websocket ends the call, and vice versa.
async fn serve_websocket(
    gateway: &Gateway,
    method: &Method,
    caller: Caller,
    socket: Socket,
    arrived: &AtomicUsize,
) {
    let (to_client, from_client) = socket.split();
    let (pieces, source) = mpsc::channel(1);
    let buffers = StreamBuffers::new(gateway.0.api.reads.memory());
    let listening = listen(from_client, arrived, buffers, pieces);
    let mut client = Client(to_client);
    let answering = async {
        if let Err(status) = client.answer(gateway, method, caller, source).await
            && !is_of_client(&status)
        {
            client.send(error_line(&status)).await;
        }
        let close = CloseFrame {
            code: CloseCode::Normal,
            reason: "".into(),
        };
        // The call has already ended, so a failure to send the close frame is harmless.
        let _ = client.0.send(Message::Close(Some(close))).await;
    };
    let heard = tokio::select! {
        heard = listening => heard,
        () = answering => return,
    };
    let (code, reason) = match heard {
        Err(Unread::Socket(SocketError::Capacity(error))) => (
            CloseCode::Size,
            format!("{error}; send a large request with POST"),
        ),
        Err(Unread::Refused(status)) => (CloseCode::Again, status.message().to_owned()),
        Ok(()) | Err(Unread::Socket(_)) => return,
    };
    let close = CloseFrame {
        code,
        reason: reason.into(),
    };
    // The connection ends anyway, also if the client does not read.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, client.0.send(Message::Close(Some(close)))).await;
}

/// The sending half of the websocket.
struct Client(SplitSink<Socket, Message>);

impl Client {
    /// Sends one line of JSON as a text message. Returns whether the connection is still open.
    async fn send(&mut self, line: Bytes) -> bool {
        let text = String::from_utf8(line.into()).expect("JSON is UTF-8");
        self.0.send(Message::text(text)).await.is_ok()
    }

    /// Calls `method` and sends its responses to the client, until the call ends or the connection closes.
    async fn answer(
        &mut self,
        gateway: &Gateway,
        method: &Method,
        caller: Caller,
        mut source: mpsc::Receiver<Bytes>,
    ) -> Result<(), Status> {
        let descriptor = &method.descriptor;
        let response = if descriptor.is_client_streaming() {
            gateway.stream(method, caller, Source::Pieces(source)).await?
        } else {
            let Some(piece) = source.recv().await else {
                return Ok(());
            };
            // Further messages would fill the channel, and hide a close behind them.
            drop(source);
            let message = method.frame_of(&piece)?;
            match descriptor.is_server_streaming() {
                true => gateway.stream(method, caller, Source::One(message)).await?,
                false => gateway.unary(method, caller, message).await?,
            }
        };
        let mut body = gateway.0.api.reads.memory().send(response).into_body();
        // Each line is a message. A long line is sent in fragments.
        let (mut waiting, mut kind) = (Vec::new(), Data::Text);
        loop {
            let data = match body.frame().await {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                // No other message can follow an incomplete one.
                Some(Err(_)) if kind == Data::Continue => return Ok(()),
                Some(Err(status)) => return Err(status),
                None if waiting.is_empty() && kind == Data::Text => return Ok(()),
                None => {
                    self.send_fragment(waiting, kind, true).await;
                    return Ok(());
                }
            };
            for piece in data.chunks(FRAGMENT_BYTES) {
                let (text, is_end) = piece
                    .strip_suffix(b"\n")
                    .map_or((piece, false), |text| (text, true));
                waiting.extend_from_slice(text);
                if is_end || waiting.len() >= FRAGMENT_BYTES {
                    if !self
                        .send_fragment(std::mem::take(&mut waiting), kind, is_end)
                        .await
                    {
                        return Ok(());
                    }
                    kind = if is_end { Data::Text } else { Data::Continue };
                }
            }
        }
    }

    /// Returns whether the connection is still open.
    async fn send_fragment(&mut self, text: Vec<u8>, kind: Data, is_end: bool) -> bool {
        let frame = Frame::message(text, OpCode::Data(kind), is_end);
        self.0.send(Message::Frame(frame)).await.is_ok()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tokens_of_pages() {
        let check = |text: &str, expected: Option<&str>| {
            let found = token_of(&text.parse().unwrap());
            assert_eq!(
                found.as_ref().map(|token| token.to_str().unwrap()),
                expected,
                "{text}"
            );
        };
        check("Bearer, t.1", Some("t.1"));
        check("Bearer,t.1", Some("t.1"));
        check("Bearer", None);
        check("chat, t.1", None);
    }

    #[test]
    fn who_asks_for_a_websocket() {
        let check = |connection: &str, upgrade: &str, expected: bool| {
            let mut headers = HeaderMap::new();
            headers.insert(CONNECTION, connection.parse().unwrap());
            headers.insert(UPGRADE, upgrade.parse().unwrap());
            assert_eq!(asks_for_websocket(&headers), expected, "{connection} {upgrade}");
        };
        check("Upgrade", "websocket", true);
        check("keep-alive, upgrade", "WebSocket", true);
        check("close", "websocket", false);
        check("upgrade", "h2c", false);
    }
}
