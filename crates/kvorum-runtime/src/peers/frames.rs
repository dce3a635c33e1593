//! The stream of [`Frame`]s that a member sends to a peer.
//!
//! tonic would copy each encoded message, with all its entries, into a buffer of its own. Here a message is encoded once, behind the
//! room for its gRPC prefix and its protobuf field, and those bytes go to the connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, TE};
use kvorum_proto::codec::{PREFIX_BYTES, Received};
use kvorum_proto::kvorum::v1::Frame;
use kvorum_replica::peers::Hello;
use kvorum_replica::{Lane, PeerMessage};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::peers::handshake::encode;

/// Maximum size of a gRPC message between members. Only an append with one very large entry approaches this limit.
pub const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The number of the field [`Frame::payload`].
const PAYLOAD_FIELD: u32 = 2;
/// Maximum size of what precedes a payload: gRPC's prefix, the field's key and its length.
const HEAD_BYTES_MAX: usize = PREFIX_BYTES + 1 + 5;
/// Frames below this size are copied into one write if they wait together. For larger ones, a system call is cheaper.
const SMALL_BYTES: usize = 8 * 1024;
/// No further frame joins a write of this size.
const JOINED_BYTES: usize = 32 * 1024;

/// A [`Frame`] with its gRPC prefix.
pub(super) struct EncodedFrame {
    bytes: Bytes,
    pub(super) payload_bytes: usize,
}

impl EncodedFrame {
    /// The first frame of a stream.
    pub(super) fn hello(hello: Hello) -> EncodedFrame {
        let frame = Frame {
            hello: Some(encode(hello)),
            ..Frame::default()
        };
        let mut bytes = Vec::new();
        put_prefix(frame.encoded_len(), &mut bytes);
        frame.encode_raw(&mut bytes);
        EncodedFrame {
            bytes: bytes.into(),
            payload_bytes: 0,
        }
    }

    pub(super) fn message(message: &PeerMessage) -> EncodedFrame {
        let mut buffer = message.encode_behind(HEAD_BYTES_MAX);
        let payload_bytes = buffer.len() - HEAD_BYTES_MAX;
        let field_bytes = key_len(PAYLOAD_FIELD) + encoded_len_varint(payload_bytes as u64);
        let start = HEAD_BYTES_MAX - PREFIX_BYTES - field_bytes;

        let mut head = &mut buffer[start..HEAD_BYTES_MAX];
        put_prefix(field_bytes + payload_bytes, &mut head);
        encode_key(PAYLOAD_FIELD, WireType::LengthDelimited, &mut head);
        encode_varint(payload_bytes as u64, &mut head);

        let mut bytes = Bytes::from(buffer);
        bytes.advance(start);
        EncodedFrame { bytes, payload_bytes }
    }
}

/// Writes gRPC's prefix for an uncompressed message.
fn put_prefix(length: usize, out: &mut impl BufMut) {
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("a message is limited far below 4 GiB"));
}

/// Calls the method of `lane`, which sends `frames` until their sender is dropped. Returns the frames of the peer.
pub(super) async fn stream(
    mut channel: Channel,
    lane: Lane,
    frames: mpsc::Receiver<EncodedFrame>,
) -> Result<Streaming<Frame>, Status> {
    let path = match lane {
        Lane::Control => "/kvorum.v1.Peer/Votes",
        Lane::Bulk => "/kvorum.v1.Peer/Appends",
    };
    let request = http::Request::post(path)
        .version(http::Version::HTTP_2)
        .header(TE, "trailers")
        .header(CONTENT_TYPE, GRPC_CONTENT_TYPE)
        .body(Body::new(RequestBody { frames, large: None }))
        .expect("the path and the headers are valid");
    let call = async {
        poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(request).await
    };
    let response = call.await.map_err(|error| Status::from_error(error.into()))?;

    let (head, body) = response.into_parts();
    match Status::from_header_map(&head.headers) {
        Some(refusal) if refusal.code() != Code::Ok => Err(refusal),
        _ => Ok(Streaming::new_response(
            Received::<Frame>::default(),
            body,
            head.status,
            None,
            Some(FRAME_BYTES_MAX),
        )),
    }
}

struct RequestBody {
    frames: mpsc::Receiver<EncodedFrame>,
    /// The next frame, which was too large to join those before it.
    large: Option<Bytes>,
}

impl RequestBody {
    /// The bytes of the next write: a frame, and the small ones that wait behind it.
    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let first = match self.large.take() {
            Some(large) => Some(large),
            None => ready!(self.frames.poll_recv(context)).map(|frame| frame.bytes),
        };
        Poll::Ready(first.map(|first| self.join_waiting(first)))
    }

    fn join_waiting(&mut self, first: Bytes) -> Bytes {
        if self.frames.is_empty() {
            return first;
        }
        let mut joined = BytesMut::from(first);
        while joined.len() < JOINED_BYTES
            && let Ok(next) = self.frames.try_recv()
        {
            if next.bytes.len() >= SMALL_BYTES {
                self.large = Some(next.bytes);
                break;
            }
            joined.extend_from_slice(&next.bytes);
        }
        joined.freeze()
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        let bytes = ready!(self.poll_bytes(context));
        Poll::Ready(bytes.map(|bytes| Ok(http_body::Frame::data(bytes))))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_replica::PeerBody;

    use super::*;

    fn forward(id: u64, bytes: usize) -> PeerMessage {
        let commands = vec![Bytes::from(vec![7; bytes])];
        PeerMessage {
            from: 1,
            to: 2,
            body: PeerBody::Forward { id, commands },
        }
    }

    #[test]
    fn frame_has_the_bytes_that_prost_gives_it() {
        for size in (90..110).chain(16_340..16_360).chain([3 << 20]) {
            let message = forward(1, size);
            let frame = Frame {
                payload: message.encode(),
                ..Frame::default()
            };
            let length = (frame.encoded_len() as u32).to_be_bytes();
            let expected = [&[0][..], &length, &frame.encode_to_vec()].concat();
            let encoded = EncodedFrame::message(&message);
            assert!(encoded.bytes == expected, "with {size} bytes");
            assert_eq!(encoded.payload_bytes, frame.payload.len());
        }
    }

    #[tokio::test]
    async fn waiting_frames_keep_their_order_and_only_small_ones_are_joined() {
        let sizes = [10, 10, SMALL_BYTES, JOINED_BYTES, 10, 10];
        let (sender, frames) = mpsc::channel(sizes.len());
        let mut sent = Vec::new();
        for (id, size) in (1..).zip(sizes) {
            let frame = EncodedFrame::message(&forward(id, size));
            sent.push(frame.bytes.to_vec());
            sender.send(frame).await.unwrap();
        }
        drop(sender);

        let mut body = RequestBody { frames, large: None };
        for expected in [&sent[..2], &sent[2..3], &sent[3..4], &sent[4..]] {
            let written = poll_fn(|context| body.poll_bytes(context)).await;
            assert!(written.unwrap() == expected.concat());
        }
        assert_eq!(poll_fn(|context| body.poll_bytes(context)).await, None);
    }
}
