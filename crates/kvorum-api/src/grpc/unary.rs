//! gRPC's framing for single requests, and for responses.
//!
//! tonic treats a unary call as two buffered streams, and encodes the whole response before sending the first byte.
//! This module avoids copying a single-frame request, and encodes a large response in pieces while the client reads.
//! It also encodes streams of responses, because tonic keeps a buffer of the largest message for each stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use kvorum_proto::Outcome;
use kvorum_proto::codec::{PREFIX_BYTES, announced_bytes};
use prost::Message;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap, MetadataValue};
use tonic::{Request, Response, Status};

use crate::answering::too_large;
use crate::context::header;
use crate::excerpt::bounded_status;
use crate::grpc::intake::Intake;
use crate::grpc::received::Received;
use crate::memory::PIECE_BYTES;
use crate::memory::budget::Reserved;
use crate::memory::write_budget::discard_if_refused;
use crate::methods::request_limits::ANONYMOUS_BYTES_MAX;

/// Reads the only message of a request. The caller keeps the reservation for as long as the decoded message.
pub(crate) async fn receive(
    request: http::Request<Received>,
    intake: &Intake,
) -> Result<(Request<Bytes>, Option<Reserved>), Status> {
    let (head, mut body) = request.into_parts();
    let (mut received, reserved) = read_framed(&head, &mut body, intake).await.map_err(unreceived)?;
    received.advance(PREFIX_BYTES);
    let metadata = MetadataMap::from_headers(head.headers);
    Ok((Request::from_parts(metadata, head.extensions, received), reserved))
}

/// The error for a request whose message cannot be read or decoded, so that no handler has seen it.
#[cold]
pub(crate) fn unreceived(status: Status) -> Status {
    Outcome::NotApplied.mark(status)
}

/// Reads a body that is one message, and returns it with its prefix, and with the memory to decode it.
///
/// The checks are boxed, so that the future of a put stays small.
#[inline]
pub(crate) async fn read_framed(
    head: &Parts,
    body: &mut Received,
    intake: &Intake,
) -> Result<(Bytes, Option<Reserved>), Status> {
    refuse_compression(&head.headers)?;
    let (mut received, mut is_complete) = (Bytes::new(), false);
    let error = loop {
        let frame = match body.frame().await {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => break error,
            None if is_complete && intake.may_have_long_lists(&received[PREFIX_BYTES..]) => {
                let reserved = Box::pin(intake.check_lists(head, &received[PREFIX_BYTES..])).await?;
                return Ok((received, reserved));
            }
            None if is_complete => return Ok((received, None)),
            None => {
                return Err(Status::internal(
                    "grpc: the request ends before its message is complete",
                ));
            }
        };
        let Ok(data) = frame.into_data() else {
            continue;
        };
        let had_prefix = received.len() >= PREFIX_BYTES;
        if received.is_empty() {
            received = data;
        } else {
            let mut joined = BytesMut::from(received);
            // `is_whole_message` has checked the announced size.
            joined.reserve(announced_bytes(&joined).unwrap_or(0).saturating_sub(joined.len()));
            joined.extend_from_slice(&data);
            received = joined.freeze();
        }
        is_complete = is_whole_message(&received, intake.bytes_max)?;
        if !had_prefix && announced_bytes(&received) > Some(PREFIX_BYTES + ANONYMOUS_BYTES_MAX) {
            Box::pin(intake.check_sender(head)).await?;
        }
    };
    drop(received);
    let failure = Status::from_error(error);
    Box::pin(discard_if_refused(body, failure.code())).await;
    Err(failure)
}

pub(crate) fn refuse_compression(headers: &HeaderMap) -> Result<(), Status> {
    let Some(encoding) = header(headers, "grpc-encoding").filter(|encoding| *encoding != "identity") else {
        return Ok(());
    };
    let mut status = Status::unimplemented(format!("grpc: compression with {encoding:?} is not supported"));
    status
        .metadata_mut()
        .insert("grpc-accept-encoding", MetadataValue::from_static("identity"));
    Err(status)
}

/// Returns true if `received` is exactly one message, and false if more bytes are needed. Fails for a compressed or
/// oversized message, and for trailing bytes.
fn is_whole_message(received: &[u8], bytes_max: usize) -> Result<bool, Status> {
    let Some(([flag, length @ ..], message)) = received.split_first_chunk::<PREFIX_BYTES>() else {
        return Ok(false);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if *flag != 0 {
        Err(Status::internal(
            "grpc: the message is compressed, but the request has no grpc-encoding",
        ))
    } else if length > bytes_max {
        Err(too_large(length, bytes_max))
    } else if message.len() > length {
        Err(Status::internal("grpc: this method takes only one message"))
    } else {
        Ok(message.len() == length)
    }
}

/// Converts the result of a method to an HTTP response.
pub(crate) fn respond(result: Result<Response<Encoded>, Status>) -> http::Response<Body> {
    respond_with(result, |encoded| encoded.with_prefix().map(Body::new))
}

/// Converts the result of a method with a stream of responses to an HTTP response.
pub(crate) fn respond_stream(result: Result<Response<EncodedStream>, Status>) -> http::Response<Body> {
    respond_with(result, |messages| {
        Ok(Body::new(Messages {
            messages: Some(messages),
            current: None,
            large: None,
            end: None,
        }))
    })
}

fn respond_with<T>(
    result: Result<Response<T>, Status>,
    body: impl FnOnce(T) -> Result<Body, Status>,
) -> http::Response<Body> {
    let (metadata, message, extensions) = match result {
        Ok(response) => response.into_parts(),
        Err(status) => return bounded_status(status).into_http(),
    };
    let mut response = match body(message) {
        Ok(body) => http::Response::new(body),
        Err(status) => return status.into_http(),
    };
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    *response.extensions_mut() = extensions;
    response
}

/// The body of a successful response: its message, then the trailers.
pub struct Encoded {
    /// Size of the whole message in bytes, without gRPC's five-byte prefix.
    length: usize,
    /// Number of bytes sent, including gRPC's five-byte prefix.
    sent: usize,
    /// gRPC's five-byte prefix and the first bytes of the message. Empty once they are sent.
    first: Vec<u8>,
    /// The remaining pieces of the message. `None` once the trailers are sent.
    rest: Option<Pin<Box<Pieces>>>,
}

type Pieces = dyn Stream<Item = Result<Vec<u8>, Status>> + Send;

impl Encoded {
    /// Encodes a message into a single buffer.
    pub fn whole(message: impl Message) -> Self {
        let mut encoded = Encoded::streamed(message.encoded_len(), tokio_stream::empty());
        encoded.first.reserve_exact(encoded.length);
        message.encode_raw(&mut encoded.first);
        encoded
    }

    /// A message of `length` bytes that is encoded lazily. `pieces` is advanced when the connection can take more data.
    pub fn in_pieces(length: usize, pieces: impl Iterator<Item = Vec<u8>> + Send + 'static) -> Self {
        Encoded::streamed(length, tokio_stream::iter(pieces.map(Ok)))
    }

    /// A message of `length` bytes whose pieces come from a stream. An error in the stream becomes the call's status.
    pub fn streamed(
        length: usize,
        pieces: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
    ) -> Self {
        Encoded {
            length,
            sent: 0,
            first: vec![0; PREFIX_BYTES],
            rest: Some(Box::pin(pieces)),
        }
    }
}

impl Encoded {
    fn with_prefix(mut self) -> Result<Self, Status> {
        let too_large = |_| Status::resource_exhausted("grpc: the response is larger than 4 GiB");
        let length = u32::try_from(self.length).map_err(too_large)?;
        self.first[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(self)
    }

    /// The next piece of the message; `None` if the message is complete.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Vec<u8>>, Status>> {
        let piece = match &mut self.rest {
            Some(rest) if self.first.is_empty() => ready!(rest.as_mut().poll_next(context)).transpose()?,
            _ => Some(std::mem::take(&mut self.first)),
        };
        self.sent += piece.as_ref().map_or(0, Vec::len);
        if piece.is_none() && self.sent != PREFIX_BYTES + self.length {
            return Poll::Ready(Err(Status::internal(
                "kvorum: the response does not have its announced size",
            )));
        }
        Poll::Ready(Ok(piece))
    }
}

/// The last frame of a response.
fn trailers(end: Result<(), Status>) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::with_capacity(1);
    match end {
        Ok(()) => drop(trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"))),
        Err(status) => bounded_status(status).add_header(&mut trailers)?,
    }
    Ok(Frame::trailers(trailers))
}

impl HttpBody for Encoded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_none() {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(match ready!(self.poll_piece(context)) {
            Ok(Some(piece)) => Ok(Frame::data(piece.into())),
            end => {
                self.rest = None;
                trailers(end.map(drop))
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none()
    }

    /// Only an upper bound, because an exact size would become the header `content-length`.
    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::new();
        hint.set_upper((PREFIX_BYTES + self.length) as u64);
        hint
    }
}

pub(crate) type EncodedStream = Pin<Box<dyn Stream<Item = Result<Encoded, Status>> + Send>>;

/// The body of a stream of responses. Small messages that are ready together share a frame.
struct Messages {
    /// `None` once the stream has ended.
    messages: Option<EncodedStream>,
    current: Option<Encoded>,
    /// The next piece, which is too large to be copied into the frame before it.
    large: Option<Vec<u8>>,
    /// How the stream ended, until the trailers are sent.
    end: Option<Result<(), Status>>,
}

impl Messages {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Vec<u8>>, Status>> {
        while let Some(messages) = &mut self.messages {
            if let Some(current) = &mut self.current
                && let Some(piece) = ready!(current.poll_piece(context))?
            {
                return Poll::Ready(Ok(Some(piece)));
            }
            self.current = None;
            match ready!(messages.as_mut().poll_next(context)) {
                Some(message) => self.current = Some(message?.with_prefix()?),
                None => break,
            }
        }
        Poll::Ready(Ok(None))
    }
}

impl HttpBody for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut data = self.large.take().unwrap_or_default();
        while self.messages.is_some() && self.large.is_none() && data.len() < PIECE_BYTES {
            match self.poll_piece(context) {
                Poll::Ready(Ok(Some(piece))) if data.is_empty() => data = piece,
                Poll::Ready(Ok(Some(piece))) if piece.len() >= PIECE_BYTES => self.large = Some(piece),
                Poll::Ready(Ok(Some(piece))) => data.extend_from_slice(&piece),
                Poll::Ready(end) => {
                    (self.messages, self.current, self.end) = (None, None, Some(end.map(drop)))
                }
                Poll::Pending if data.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(match data.is_empty() {
            true => self.end.take().map(trailers),
            false => Some(Ok(Frame::data(data.into()))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.end.is_none()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    async fn received(body: &'static [u8], frame_bytes: usize, encoding: &str) -> Result<Bytes, Code> {
        let frames = body
            .chunks(frame_bytes)
            .map(|data| Ok::<_, Status>(Frame::data(Bytes::from(data))));
        let body = Body::new(http_body_util::StreamBody::new(tokio_stream::iter(frames)));
        let request = http::Request::builder().header("grpc-encoding", encoding);
        let intake = Intake::new(crate::methods::describe("", ""), Some(3), None);
        match receive(request.body(Received::Within(body)).unwrap(), &intake).await {
            Ok((request, _)) => Ok(request.into_inner()),
            Err(status) => Err(status.code()),
        }
    }

    #[tokio::test]
    async fn a_request_is_one_whole_message_in_frames_of_any_size() {
        let cases: [(&[u8], Result<&str, Code>); 9] = [
            (b"\0\0\0\0\0", Ok("")),
            (b"\0\0\0\0\x03abc", Ok("abc")),
            (b"\0\0\0\0\x04abcd", Err(Code::ResourceExhausted)),
            (b"\0\xff\xff\xff\xff", Err(Code::ResourceExhausted)),
            (b"", Err(Code::Internal)),
            (b"\0\0\0", Err(Code::Internal)),
            (b"\0\0\0\0\x03ab", Err(Code::Internal)),
            (b"\x01\0\0\0\x01a", Err(Code::Internal)),
            (b"\0\0\0\0\x01a\0\0\0\0\0", Err(Code::Internal)),
        ];
        for (body, expected) in cases {
            for frame_bytes in 1..12 {
                let expected = expected.map(Bytes::from);
                assert_eq!(
                    received(body, frame_bytes, "identity").await,
                    expected,
                    "{body:?}"
                );
            }
        }
        assert_eq!(
            received(b"\x01\0\0\0\0", 5, "gzip").await,
            Err(Code::Unimplemented)
        );
    }

    #[tokio::test]
    async fn an_error_between_two_pieces_becomes_the_status() {
        let pieces = tokio_stream::iter([Ok(vec![1]), Err(Status::unavailable("no")), Ok(vec![2])]);
        let body = Encoded::streamed(2, pieces).collect().await.unwrap();
        let status = Status::from_header_map(body.trailers().unwrap()).unwrap();
        assert_eq!(
            (status.code(), body.to_bytes().len()),
            (tonic::Code::Unavailable, PREFIX_BYTES + 1)
        );
    }

    #[tokio::test]
    async fn small_messages_share_a_frame_and_a_large_piece_has_its_own() {
        let message = |bytes| Ok(Encoded::in_pieces(bytes, std::iter::once(vec![7; bytes])));
        let messages = tokio_stream::iter([1, 2, PIECE_BYTES, 3].map(message));
        let mut body = respond_stream(Ok(Response::new(Box::pin(messages)))).into_body();
        let mut frames = Vec::new();
        while let Some(frame) = body.frame().await {
            frames.extend(frame.unwrap().data_ref().map(Bytes::len));
        }
        assert_eq!(frames, [3 * PREFIX_BYTES + 3, PIECE_BYTES, PREFIX_BYTES + 3]);
    }

    #[tokio::test]
    async fn a_message_that_ends_early_is_an_error() {
        let body = Encoded::streamed(2, tokio_stream::once(Ok(vec![1])))
            .collect()
            .await
            .unwrap();
        let status = Status::from_header_map(body.trailers().unwrap()).unwrap();
        assert_eq!(status.code(), tonic::Code::Internal);
    }
}
