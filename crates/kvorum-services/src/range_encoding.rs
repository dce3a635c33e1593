//! Encodes a large `RangeResponse` in pieces, so that its records are never in memory twice.

use std::ops::ControlFlow;

use kvorum_api::access::reads::{Listed, state_status};
use kvorum_api::local::StateError;
use kvorum_api::unary::Encoded;
use kvorum_mvcc::{Listing, Metadata};
use kvorum_proto::convert::range_response;
use kvorum_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use kvorum_proto::mvccpb::KeyValue;
use prost::{Message, length_delimiter_len};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// Target size of one piece of a large response, in bytes. Records are never split, so a piece can be larger.
const PIECE_BYTES: usize = 128 * 1024;

/// Size of a record in an encoded `RangeResponse`, in bytes.
pub(crate) fn measure(key_bytes: usize, metadata: &Metadata) -> usize {
    let field = |bytes| match bytes {
        0 => 0,
        _ => 1 + length_delimiter_len(bytes) + bytes,
    };
    let numbers = KeyValue::from(metadata.without_value(Default::default())).encoded_len();
    field(field(key_bytes) + numbers + field(metadata.value_bytes))
}

pub(crate) fn encode((header, listed): (ResponseHeader, Listed)) -> Encoded {
    let response = match listed {
        Listed::Read(answer) => range_response(answer, header),
        Listed::Unread(listing) => return encode_while_reading(header, listing),
    };
    match fitting(&response.kvs) == response.kvs.len() {
        true => Encoded::whole(response),
        false => Encoded::in_pieces(response.encoded_len(), pieces(response)),
    }
}

/// Reads the records on another thread, while the connection encodes and sends them.
///
/// The thread holds a view of the store open, so it must not wait for a slow client. It therefore sends into an
/// unbounded channel. That is safe, because the request has already reserved memory for the whole response.
fn encode_while_reading(header: ResponseHeader, listing: Listing) -> Encoded {
    let mut part = RangeResponse {
        header: Some(header),
        ..RangeResponse::default()
    };
    let end = RangeResponse {
        more: listing.more,
        count: listing.count,
        ..RangeResponse::default()
    };
    let length = part.encoded_len() + listing.bytes + end.encoded_len();
    let (parts, receiver) = tokio::sync::mpsc::unbounded_channel();
    tokio::task::spawn_blocking(move || {
        let mut bytes = 0;
        let read = listing.read(|kv| {
            let kv = KeyValue::from(kv);
            bytes += memory_of(&kv);
            part.kvs.push(kv);
            if bytes >= PIECE_BYTES {
                bytes = 0;
                if parts.send(Ok(std::mem::take(&mut part))).is_err() {
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        });
        (part.more, part.count) = (end.more, end.count);
        // Sending fails only if the client has cancelled the call.
        let _ = parts.send(read.map(|()| part));
    });
    let pieces = UnboundedReceiverStream::new(receiver).map(|part| match part {
        Ok(part) => Ok(part.encode_to_vec()),
        Err(error) => Err(state_status(StateError::Failed(error))),
    });
    Encoded::streamed(length, pieces)
}

/// Size of a record in memory, in bytes. The fixed part counts, so that a piece of small records is ready early, too.
fn memory_of(kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.len() + kv.value.len()
}

/// The number of records in the next piece of the response: just enough to reach [`PIECE_BYTES`], or all that remain.
fn fitting(records: &[KeyValue]) -> usize {
    let mut bytes = 0;
    let last = records.iter().position(|kv| {
        bytes += memory_of(kv);
        bytes >= PIECE_BYTES
    });
    last.map_or(records.len(), |last| last + 1)
}

/// Encodes the response as several partial messages. Protobuf decodes their concatenation as one message.
fn pieces(mut response: RangeResponse) -> impl Iterator<Item = Vec<u8>> {
    let mut header = response.header.take();
    let mut records = std::mem::take(&mut response.kvs).into_iter();
    let parts = std::iter::from_fn(move || {
        let count = fitting(records.as_slice());
        (count > 0).then(|| RangeResponse {
            header: header.take(),
            kvs: records.by_ref().take(count).collect(),
            ..RangeResponse::default()
        })
    });
    parts.chain([response]).map(|part| part.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pieces_are_small_and_have_the_bytes_of_the_whole() {
        let record = |n: u8| KeyValue {
            key: vec![n].into(),
            value: vec![n; 1000 * usize::from(n)].into(),
            ..Default::default()
        };
        let response = RangeResponse {
            header: Some(Default::default()),
            kvs: (0..50).map(record).collect(),
            more: true,
            count: 70,
        };
        let pieces: Vec<_> = pieces(response.clone()).collect();
        assert!(pieces.iter().all(|piece| piece.len() < 2 * PIECE_BYTES));
        assert!(pieces.concat() == response.encode_to_vec());
    }

    #[test]
    fn the_measured_size_is_the_encoded_size() {
        for value_bytes in [0, 1, 110, 127, 128, 16_384] {
            for number in [0, 1, 128, i64::MAX, -1] {
                let kv = kvorum_model::KeyValue {
                    key: vec![1; 1 + value_bytes / 100].into(),
                    value: vec![2; value_bytes].into(),
                    create_revision: number,
                    mod_revision: number,
                    version: number,
                    lease: number,
                };
                let measured = measure(kv.key.len(), &Metadata::of(&kv));
                let response = RangeResponse {
                    kvs: vec![kv.into()],
                    ..RangeResponse::default()
                };
                assert_eq!(measured, response.encoded_len());
            }
        }
    }
}
