//! Encodes a large `RangeResponse` in pieces, so that its records are never in memory twice.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use kvorum_api::grpc::unary::Encoded;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::list::{List, Part};
use kvorum_api::memory::budget::Held;
use kvorum_api::metrics::Call;
use kvorum_mvcc::Metadata;
use kvorum_proto::convert::range_response;
use kvorum_proto::etcdserverpb::RangeResponse;
use kvorum_proto::mvccpb::KeyValue;
use prost::{Message, length_delimiter_len};
use tonic::{Response, Status};

use crate::etcd_kv::holding;
use crate::range_stream::RangeStream;
use crate::watch_encoding::{begin_field, begin_record};

/// The field number of the records in `RangeResponse`.
const KVS: u32 = 2;
/// Target size of one piece of a large response, in bytes. Only values above this size are split, so a piece can be twice as large.
const PIECE_BYTES: usize = 128 * 1024;

/// Size of a record in an encoded `RangeResponse`, in bytes.
fn measure(key_bytes: usize, metadata: &Metadata) -> usize {
    let field = |bytes| match bytes {
        0 => 0,
        _ => 1 + length_delimiter_len(bytes) + bytes,
    };
    let numbers = KeyValue::from(metadata.without_value(Default::default())).encoded_len();
    field(field(key_bytes) + numbers + field(metadata.value_bytes))
}

/// The response for a list whose first part is the whole answer.
pub(crate) fn whole(api: &MemberApi, Part { seen, held }: Part) -> Response<Encoded> {
    let response = range_response(seen.answer, api.header(seen.revision));
    let is_one_piece =
        fitting(&response.kvs) == response.kvs.len() && !response.kvs.last().is_some_and(is_large);
    let encoded = match is_one_piece {
        true => Encoded::whole(response),
        false => Encoded::in_pieces(response.encoded_len(), pieces(response)),
    };
    holding(encoded, held)
}

/// The response for a list that is sent while it is read. `call` ends with the last piece.
pub(crate) async fn in_parts(
    api: &MemberApi,
    mut list: List,
    call: Call<'_>,
) -> Result<Response<Encoded>, Status> {
    let size = match list.size(measure).await {
        Ok(size) => size,
        Err(status) => return call.end(Err(status)),
    };
    let mut header = Some(api.header(list.revision()));
    let without_records = RangeResponse {
        header,
        kvs: Vec::new(),
        more: size.more,
        count: size.count,
    };
    let length = without_records.encoded_len() + size.bytes;
    let pieces = list.into_parts().flat_map(move |part| match part {
        Ok(Part { seen, held }) => {
            let response = RangeResponse {
                header: header.take(),
                ..range_response(seen.answer, Default::default())
            };
            let keeping_memory = move |piece| {
                let _ = &held;
                Ok(piece)
            };
            stream::iter(pieces(response).map(keeping_memory)).left_stream()
        }
        Err(status) => stream::iter([Err(status)]).right_stream(),
    });
    let encoded = Encoded::streamed(length, api.ending_with(call, pieces));
    Ok(holding(
        encoded,
        Some(Held::within(api.reads.memory().responses())),
    ))
}

/// The messages of `RangeStream`. Each is a `RangeResponse` in its first field.
pub(crate) fn of_stream(chunks: RangeStream) -> impl Stream<Item = Result<Encoded, Status>> + Unpin {
    chunks.map_ok(|chunk| {
        let response = chunk.range_response.unwrap_or_default();
        let (length, mut head) = (response.encoded_len(), Vec::new());
        begin_field(1, length, &mut head);
        Encoded::in_pieces(head.len() + length, std::iter::once(head).chain(pieces(response)))
    })
}

/// Size of a record in memory, in bytes. The fixed part counts, so that a piece of small records is ready early, too.
fn memory_of(kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.len() + kv.value.len()
}

fn is_large(kv: &KeyValue) -> bool {
    kv.value.len() > PIECE_BYTES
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
        (count > 0 || header.is_some()).then(|| RangeResponse {
            header: header.take(),
            kvs: records.by_ref().take(count).collect(),
            ..RangeResponse::default()
        })
    });
    parts.chain([response]).flat_map(encode)
}

/// Encodes a partial message, in which only the last value can be large. The connection would copy a piece of that size once more.
fn encode(mut part: RangeResponse) -> impl Iterator<Item = Vec<u8>> {
    let large = part.kvs.pop_if(|kv| is_large(kv));
    let mut head = part.encode_to_vec();
    let mut value = large.map_or_else(Bytes::new, |kv| begin_record(KVS, kv, &mut head));
    let rest = std::iter::from_fn(move || {
        let bytes = value.len().min(PIECE_BYTES);
        (bytes > 0).then(|| value.split_to(bytes).to_vec())
    });
    std::iter::once(head).chain(rest)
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
    fn large_values_are_split_and_decode_as_they_were() {
        let record = |value_bytes: usize| KeyValue {
            key: "key".into(),
            value: (0..value_bytes).map(|at| (at % 251) as u8).collect(),
            lease: 7,
            ..Default::default()
        };
        let sizes = [
            5 * PIECE_BYTES,
            10,
            PIECE_BYTES + 1,
            PIECE_BYTES,
            0,
            3 * PIECE_BYTES - 1,
        ];
        let response = RangeResponse {
            header: Some(Default::default()),
            kvs: sizes.map(record).into(),
            more: true,
            count: 70,
        };
        let pieces: Vec<_> = pieces(response.clone()).collect();
        assert!(pieces.iter().all(|piece| piece.len() < 2 * PIECE_BYTES));
        let whole = pieces.concat();
        assert_eq!(whole.len(), response.encoded_len());
        assert!(RangeResponse::decode(&whole[..]).unwrap() == response);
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
