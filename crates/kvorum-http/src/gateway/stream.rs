//! Streaming calls: requests come from a body or a websocket, responses are lines of JSON.
//!
//! Over HTTP/1.1 each line is one chunk, as in etcd, because some clients parse chunks instead of lines. Only a response
//! that exceeds the whole budget for chunks leaves in pieces. Watch streams that have the same response share its line.

use bytes::{Buf, Bytes};
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kvorum_api::memory::budget::{Budget, Held, Reserved};
use kvorum_api::memory::stream_buffers::StreamBuffers;
use kvorum_api::memory::{ClientMemory, PIECE_BYTES, encodings};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::{Code, Status};

use super::codec::{Responses, reserve};
use super::json::Objects;
use super::{Caller, Gateway, Method, error_body, gateway_status, in_json, in_pieces, note_status};
use crate::answers::holding;

/// Maximum number of buffered requests per stream.
const REQUESTS_WAITING_MAX: usize = 4;
/// A response up to this size can be shared, for which it is received as a whole. A larger one is converted while it arrives.
const SHARED_BYTES_MAX: usize = 4 << 20;
/// What stands around a response in its line.
const LINE_START: &[u8] = b"{\"result\":";
const LINE_END: &[u8] = b"}\n";

/// The source of a stream's requests.
pub(super) enum Source {
    /// The frame of a single request.
    One(Bytes),
    /// An HTTP body.
    Body(Incoming),
    /// The messages of a websocket.
    Pieces(mpsc::Receiver<Bytes>),
}

/// The responses of a stream, each as one line of JSON.
struct Lines {
    responses: Responses,
    /// Receives an error if the client sends an invalid request. `None` once all requests have been read successfully.
    failed: Option<oneshot::Receiver<Status>>,
    is_within_line: bool,
    memory: ClientMemory,
    /// Whether each line is to be one chunk.
    is_in_chunks: bool,
    /// Whether other streams are likely to have the same responses.
    is_shared: bool,
    /// What remains of a shared line that leaves in pieces.
    shared_rest: Bytes,
}

/// A long line, which keeps its memory reserved until the connection has written it.
struct Chunk {
    line: Vec<u8>,
    _estimate: Reserved,
    _excess: Reserved,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

impl Lines {
    /// The next line, or the next piece of a line that leaves in pieces.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.shared_rest.is_empty() {
            return Ok(Some(self.shared_piece()));
        }
        if !self.is_within_line {
            let Some(bytes) = self.next_response().await? else {
                return Ok(None);
            };
            if self.is_shared && bytes <= SHARED_BYTES_MAX {
                let line = self.shared_line(bytes).await?;
                if self.is_in_chunks {
                    return Ok(Some(line));
                }
                self.shared_rest = line;
                return Ok(Some(self.shared_piece()));
            }
            // A short response is converted in one piece anyway.
            if self.is_in_chunks && (PIECE_BYTES..=self.memory.chunks().max()).contains(&bytes) {
                let budget = self.memory.chunks().clone();
                let line = self.whole_line(&budget, bytes).await;
                // After a failure nothing of the line has left, so the error can take its place.
                self.is_within_line = false;
                return line.map(Some);
            }
        }
        Ok(self.piece().await?.map(Bytes::from))
    }

    /// Waits for a response or an invalid request. Returns the encoded size of the response.
    async fn next_response(&mut self) -> Result<Option<usize>, Status> {
        let failed = async {
            if let Some(failed) = self.failed.as_mut() {
                let status = failed.await;
                self.failed = None;
                if let Ok(status) = status {
                    return status;
                }
            }
            // The client has finished sending requests. The service may still send more responses.
            std::future::pending().await
        };
        tokio::select! {
            biased;
            status = failed => Err(status),
            bytes = self.responses.next_bytes() => bytes,
        }
    }

    async fn shared_line(&mut self, encoded_bytes: usize) -> Result<Bytes, Status> {
        let (encodings, budget) = (self.memory.encodings(), self.memory.chunks());
        // For the response and its line, until the line counts itself.
        let _estimate = match encoded_bytes {
            ..PIECE_BYTES => None,
            _ => Some(reserve(budget, 3 * encoded_bytes).await?),
        };
        let response = self.responses.next_whole(encoded_bytes).await?;
        let source = encodings::Source::Response(response[..].into());
        if let Some(line) = encodings.get(&source, budget) {
            return Ok(line);
        }
        let mut line = LINE_START.to_vec();
        self.responses
            .write_whole(&response, &mut line, Some(&self.memory))?;
        line.extend_from_slice(LINE_END);
        Ok(encodings.insert(&source, line, budget))
    }

    /// A copy: a slice in the HTTP library would keep the whole line in memory, even after its stream was ended.
    fn shared_piece(&mut self) -> Bytes {
        let piece = Bytes::copy_from_slice(&self.shared_rest[..self.shared_rest.len().min(PIECE_BYTES)]);
        self.shared_rest.advance(piece.len());
        if self.shared_rest.is_empty() {
            // An empty slice still has the line.
            self.shared_rest = Bytes::new();
        }
        piece
    }

    async fn whole_line(&mut self, budget: &Budget, encoded_bytes: usize) -> Result<Bytes, Status> {
        // One reservation in advance: streams that grew theirs step by step would wait for each other.
        let estimated_bytes = (2 * encoded_bytes).min(budget.max());
        let estimate = reserve(budget, estimated_bytes).await?;
        let mut line = self.piece().await?.unwrap_or_default();
        while self.is_within_line {
            line.extend(self.piece().await?.unwrap_or_default());
        }
        Ok(Bytes::from_owner(Chunk {
            _estimate: estimate,
            _excess: budget.charge(line.len().saturating_sub(estimated_bytes)),
            line,
        }))
    }

    async fn piece(&mut self) -> Result<Option<Vec<u8>>, Status> {
        Ok(self.responses.next().await?.map(|mut text| {
            self.is_within_line = !text.is_last;
            if text.is_first {
                text.json.splice(..0, LINE_START.iter().copied());
            }
            if text.is_last {
                text.json.extend_from_slice(LINE_END);
            }
            text.json
        }))
    }
}

/// The last line of a stream that failed.
pub(super) fn error_line(status: &Status) -> Bytes {
    json!({ "error": error_body(status) }).to_string().into()
}

impl Gateway {
    /// Starts a streaming call and waits for the first response or error, which determines the HTTP status.
    pub(super) async fn stream(
        &self,
        method: &Method,
        caller: Caller,
        source: Source,
    ) -> Result<Response<Body>, Status> {
        let whole_frames = caller.whole_frames.clone();
        let (fail, failed) = oneshot::channel();
        let mut responses = match source {
            Source::One(message) => self.start(method, caller, tokio_stream::once(message)).await?,
            source => {
                let (requests, receiver) = mpsc::channel(REQUESTS_WAITING_MAX);
                let reading = method.clone();
                let buffers = StreamBuffers::new(self.0.api.reads.memory());
                tokio::spawn(async move {
                    let read = read(source, &reading, &requests, buffers);
                    tokio::select! {
                        result = read => if let Err(status) = result {
                            // Sending fails only if the response stream has already ended.
                            let _ = fail.send(status);
                        },
                        () = requests.closed() => {}
                    }
                });
                self.start(method, caller, ReceiverStream::new(receiver)).await?
            }
        };
        let held = responses.held.take();
        let memory = self.0.api.reads.memory();
        let mut lines = Lines {
            responses,
            failed: Some(failed),
            is_within_line: false,
            memory: memory.clone(),
            is_in_chunks: whole_frames.is_some(),
            is_shared: method.is_watch,
            shared_rest: Bytes::new(),
        };
        let first = lines.next().await?;
        let rest = futures_util::stream::try_unfold(first.is_some().then_some(lines), async |lines| {
            let Some(mut lines) = lines else { return Ok(None) };
            match lines.next().await {
                Ok(piece) => Ok(piece.map(|piece| (piece, Some(lines)))),
                // Half a line cannot be taken back, so the HTTP response breaks off.
                Err(status) if lines.is_within_line => Err(status),
                Err(status) if is_of_client(&status) => Ok(None),
                Err(status) => Ok(Some((with_end(error_line(&status)), None))),
            }
        });
        let mut response = in_pieces(first.unwrap_or_default(), rest);
        if let Some(whole_frames) = whole_frames {
            response.extensions_mut().insert(whole_frames);
        } else if method.is_watch {
            response = holding(response, Some(Held::within(memory.chunks())));
        }
        Ok(holding(response, held))
    }
}

/// Parses requests and passes them to the service until the source ends.
async fn read(
    source: Source,
    method: &Method,
    requests: &mpsc::Sender<Bytes>,
    mut buffers: StreamBuffers,
) -> Result<(), Status> {
    let mut objects = Objects::new(method.body_bytes_max);
    let mut source = source;
    while let Some(piece) = next_piece(&mut source).await? {
        objects.push(&piece);
        buffers.fit(objects.waiting_bytes())?;
        while let Some(object) = objects.next()? {
            if requests.send(method.frame_of(&object)?).await.is_err() {
                return Ok(());
            }
        }
    }
    match objects.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid_argument(
            "the body ends in the middle of a request",
        )),
    }
}

async fn next_piece(source: &mut Source) -> Result<Option<Bytes>, Status> {
    match source {
        Source::One(_) => Ok(None),
        Source::Pieces(pieces) => Ok(pieces.recv().await),
        Source::Body(body) => loop {
            let broken = |error| Status::cancelled(format!("cannot read the body: {error}"));
            let Some(frame) = body.frame().await.transpose().map_err(broken)? else {
                return Ok(None);
            };
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        },
    }
}

/// The HTTP response of a stream.
pub(super) fn respond(started: Result<Response<Body>, Status>) -> Response<Body> {
    started.unwrap_or_else(|status| {
        let mut response = in_json(gateway_status(status.code()), with_end(error_line(&status)));
        note_status(&mut response, &status);
        response
    })
}

fn with_end(line: Bytes) -> Bytes {
    [line.as_ref(), b"\n"].concat().into()
}

/// Whether a stream ended because its client cancelled it.
pub(super) fn is_of_client(status: &Status) -> bool {
    status.code() == Code::Cancelled
}
