//! Streaming calls: requests come from a body or a websocket, responses are lines of JSON.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::{Code, Status, Streaming};

use super::codec::ByDescriptor;
use super::json::{self, Objects};
use super::{Caller, Gateway, Method, error_body, gateway_status, in_json, note_status};

/// Maximum number of buffered requests per stream.
const REQUESTS_WAITING_MAX: usize = 4;

/// The source of a stream's requests.
pub(super) enum Source {
    /// A single request.
    One(DynamicMessage),
    /// An HTTP body.
    Body(Incoming),
    /// The messages of a websocket.
    Pieces(mpsc::Receiver<Bytes>),
}

/// The responses of a stream, each as one line of JSON without a trailing newline.
pub(super) struct Lines {
    answers: Streaming<DynamicMessage>,
    /// Receives an error if the client sends an invalid request. `None` once all requests have been read successfully.
    failed: Option<oneshot::Receiver<Status>>,
    is_over: bool,
}

impl Stream for Lines {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let failed = self.failed.as_mut().map(|failed| Pin::new(failed).poll(context));
        let next = match failed {
            Some(Poll::Ready(Ok(status))) => Some(Err(status)),
            failed => {
                if failed.is_some_and(|failed| failed.is_ready()) {
                    // The client has finished sending requests. The service may still send more responses.
                    self.failed = None;
                }
                match Pin::new(&mut self.answers).poll_next(context) {
                    Poll::Ready(next) => next,
                    Poll::Pending => return Poll::Pending,
                }
            }
        };
        let line = next.map(|answer| answer.map(|message| json::write(&message, "{\"result\":", "}")));
        self.is_over = !matches!(line, Some(Ok(_)));
        Poll::Ready(line)
    }
}

/// The last line of a stream that failed.
pub(super) fn error_line(status: &Status) -> Bytes {
    json!({ "error": error_body(status) }).to_string().into()
}

impl Gateway {
    /// Starts a streaming call and waits for the first response or error, which determines the HTTP status. Returns the
    /// first response as a line of JSON, and a stream of the remaining responses.
    pub(super) async fn stream(
        &self,
        method: &Method,
        caller: Caller,
        source: Source,
    ) -> Result<(Option<Bytes>, Lines), Status> {
        let (fail, failed) = oneshot::channel();
        let codec = ByDescriptor(method.descriptor.output());
        let mut client = self.client();
        let path = method.path.clone();
        let answers = match source {
            Source::One(message) => {
                client
                    .server_streaming(caller.request(message), path, codec)
                    .await
            }
            source => {
                let (requests, receiver) = mpsc::channel(REQUESTS_WAITING_MAX);
                let (input, bytes_max) = (method.descriptor.input(), self.body_bytes_max());
                tokio::spawn(async move {
                    let read = read(source, &input, bytes_max, &requests);
                    tokio::select! {
                        result = read => if let Err(status) = result {
                            // Sending fails only if the response stream has already ended.
                            let _ = fail.send(status);
                        },
                        () = requests.closed() => {}
                    }
                });
                let requests = caller.request(ReceiverStream::new(receiver));
                client.streaming(requests, path, codec).await
            }
        };
        let mut lines = Lines {
            answers: answers?.into_inner(),
            failed: Some(failed),
            is_over: false,
        };
        let first = lines.next().await.transpose()?;
        Ok((first, lines))
    }
}

/// Parses requests and passes them to the service until the source ends.
async fn read(
    source: Source,
    input: &MessageDescriptor,
    bytes_max: usize,
    requests: &mpsc::Sender<DynamicMessage>,
) -> Result<(), Status> {
    let mut objects = Objects::new(bytes_max);
    let mut source = source;
    while let Some(piece) = next_piece(&mut source).await? {
        objects.push(&piece);
        while let Some(object) = objects.next()? {
            if requests.send(json::read(input, &object)?).await.is_err() {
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
pub(super) fn respond(started: Result<(Option<Bytes>, Lines), Status>) -> Response<Body> {
    let (first, lines) = match started {
        Ok(started) => started,
        Err(status) => {
            let mut response = in_json(gateway_status(status.code()), with_end(error_line(&status)));
            note_status(&mut response, &status);
            return response;
        }
    };
    let lines = lines.map(|line| line.unwrap_or_else(|status| error_line(&status)));
    let all = tokio_stream::iter(first).chain(lines);
    let frames = all.map(|line| Ok::<_, Status>(Frame::data(with_end(line))));
    let mut response = in_json(StatusCode::OK, Bytes::new());
    *response.body_mut() = Body::new(StreamBody::new(frames));
    response
}

fn with_end(line: Bytes) -> Bytes {
    [line.as_ref(), b"\n"].concat().into()
}

/// Whether a stream ended because its client cancelled it.
pub(super) fn is_of_client(status: &Status) -> bool {
    status.code() == Code::Cancelled
}
