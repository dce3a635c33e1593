//! Encodes a large `WatchResponse` in small pieces. Watch streams share the values of their events, so a stream whose
//! client does not read must not hold a copy of them.

use bytes::{Buf, Bytes};
use kvorum_api::grpc::unary::Encoded;
use kvorum_api::memory::PIECE_BYTES;
use kvorum_proto::etcdserverpb::WatchResponse;
use kvorum_proto::mvccpb::{Event, KeyValue};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::sync::Semaphore;

/// Field numbers in `WatchResponse`, `Event` and `KeyValue`.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;

/// Larger pieces need fewer frames. Only so many responses at a time get them.
const LARGE_PIECE_BYTES: usize = 64 * 1024;
static LARGE_PIECES: Semaphore = Semaphore::const_new(32);

pub(crate) fn encode(response: WatchResponse) -> Encoded {
    match response.encoded_len() {
        ..=PIECE_BYTES => Encoded::whole(response),
        length => {
            let permit = LARGE_PIECES.try_acquire().ok();
            let piece_bytes = permit.as_ref().map_or(PIECE_BYTES, |_| LARGE_PIECE_BYTES);
            let keeping_permit = move |_: &Vec<u8>| {
                let _ = &permit;
            };
            let pieces = pieces(response, piece_bytes.min(length));
            Encoded::in_pieces(length, pieces.inspect(keeping_permit))
        }
    }
}

fn pieces(mut response: WatchResponse, piece_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut events = std::mem::take(&mut response.events).into_iter();
    let mut head = response.encode_to_vec();
    // What remains of a large event, in reverse order.
    let mut large: Vec<Bytes> = Vec::new();
    std::iter::from_fn(move || {
        if events.as_slice().is_empty() && large.is_empty() && head.is_empty() {
            return None;
        }
        let mut piece = std::mem::take(&mut head);
        piece.reserve(piece_bytes);
        while piece.len() < piece_bytes {
            if let Some(segment) = large.last_mut() {
                let bytes = segment.len().min(piece_bytes - piece.len());
                piece.extend_from_slice(&segment[..bytes]);
                segment.advance(bytes);
                large.pop_if(|segment| segment.is_empty());
                continue;
            }
            let Some(event) = events.next() else { break };
            let length = event.encoded_len();
            begin_field(EVENTS, length, &mut piece);
            match length {
                ..=PIECE_BYTES => event.encode_raw(&mut piece),
                _ => large = segments(event),
            }
        }
        (!piece.is_empty()).then_some(piece)
    })
}

/// The encoding of an event in reverse order, with the values as segments of their own.
fn segments(mut event: Event) -> Vec<Bytes> {
    let records = [(KV, event.kv.take()), (PREV_KV, event.prev_kv.take())];
    let mut segments = vec![event.encode_to_vec().into()];
    for (field, kv) in records {
        let Some(kv) = kv else { continue };
        let mut head = Vec::new();
        let value = begin_record(field, kv, &mut head);
        segments.extend([head.into(), value]);
    }
    segments.reverse();
    segments
}

/// Encodes a record up to the bytes of its value, and returns those.
pub(crate) fn begin_record(field: u32, mut kv: KeyValue, out: &mut Vec<u8>) -> Bytes {
    begin_field(field, kv.encoded_len(), out);
    let value = std::mem::take(&mut kv.value);
    kv.encode_raw(out);
    if !value.is_empty() {
        begin_field(VALUE, value.len(), out);
    }
    value
}

pub(crate) fn begin_field(field: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn the_pieces_are_small_and_decode_to_the_response() {
        let kv = |bytes: usize| KeyValue {
            key: "k".into(),
            value: vec![bytes as u8; bytes].into(),
            lease: 7,
            version: 2,
            ..KeyValue::default()
        };
        let sizes = [0, 10, PIECE_BYTES - 30, PIECE_BYTES, 100_001];
        let event = |(value, previous): (usize, usize)| Event {
            r#type: (value == 0).into(),
            kv: Some(kv(value)),
            prev_kv: (previous != 10).then(|| kv(previous)),
        };
        let pairs = sizes
            .into_iter()
            .flat_map(|value| sizes.map(|previous| (value, previous)));
        let response = WatchResponse {
            watch_id: 3,
            fragment: true,
            events: pairs.map(event).collect(),
            ..WatchResponse::default()
        };
        let pieces: Vec<_> = pieces(response.clone(), PIECE_BYTES).collect();
        assert!(pieces.iter().all(|piece| piece.len() <= 2 * PIECE_BYTES + 4));
        assert_eq!(pieces.concat().len(), response.encoded_len());
        assert!(WatchResponse::decode(&pieces.concat()[..]).unwrap() == response);
    }
}
