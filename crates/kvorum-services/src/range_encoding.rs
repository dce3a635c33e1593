//! Encodes a large `RangeResponse` in pieces, so that its records are never in memory twice.

use kvorum_api::unary::Encoded;
use kvorum_proto::etcdserverpb::RangeResponse;
use kvorum_proto::mvccpb::KeyValue;
use prost::Message;

/// Target size of an encoded piece, in bytes. The last record of a piece may exceed the target.
const PIECE_BYTES: usize = 128 * 1024;

pub(crate) fn encode(response: RangeResponse) -> Encoded {
    match fitting(&response.kvs) == response.kvs.len() {
        true => Encoded::whole(response),
        false => Encoded::in_pieces(response.encoded_len(), pieces(response)),
    }
}

/// The number of records in the next piece.
fn fitting(records: &[KeyValue]) -> usize {
    let mut bytes = 0;
    let last = records.iter().position(|kv| {
        bytes += kv.key.len() + kv.value.len();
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
}
