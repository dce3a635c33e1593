//! Encodes the answer of a transaction or deletion whose records have placeholders. Its values are read while it is sent.

use std::collections::VecDeque;

use futures_util::{Stream, stream};
use kvorum_api::member::access::reads::{Reads, state_status};
use kvorum_mvcc::{ReadError, Values};
use kvorum_proto::etcdserverpb::response_op::Response;
use kvorum_proto::etcdserverpb::{DeleteRangeResponse, TxnResponse};
use kvorum_proto::mvccpb::KeyValue;
use prost::{Message, length_delimiter_len};
use tonic::Status;

use crate::watch_encoding::begin_field;

/// Values are read until a piece has this many bytes.
const PIECE_BYTES: usize = 256 * 1024;

/// Field numbers of the records in `RangeResponse`, `PutResponse` and `DeleteRangeResponse`, and of the operations in
/// `TxnResponse`.
const KVS: u32 = 2;
const PREV_KV: u32 = 2;
const PREV_KVS: u32 = 3;
const RESPONSES: u32 = 3;

enum Segment {
    Encoded(Vec<u8>),
    /// The records of a field.
    Records(u32, std::vec::IntoIter<KeyValue>),
}

/// A message in the order of its encoding.
#[derive(Default)]
pub(crate) struct Segments {
    segments: VecDeque<Segment>,
    /// The size of the encoded message, with its values, in bytes.
    pub length: usize,
}

impl Segments {
    pub fn of_deletion(mut response: DeleteRangeResponse) -> Self {
        let records = std::mem::take(&mut response.prev_kvs);
        Segments::of(&response, PREV_KVS, records)
    }

    pub fn of_txn(mut response: TxnResponse) -> Self {
        let ops = std::mem::take(&mut response.responses);
        let mut txn = Segments::of(&response, RESPONSES, Vec::new());
        for response in ops.into_iter().filter_map(|op| op.response) {
            // The numbers are those of the fields of `ResponseOp`.
            let (field, inner) = match response {
                Response::ResponseRange(mut range) => {
                    let records = std::mem::take(&mut range.kvs);
                    (1, Segments::of(&range, KVS, records))
                }
                Response::ResponsePut(mut put) => {
                    let records = put.prev_kv.take().into_iter().collect();
                    (2, Segments::of(&put, PREV_KV, records))
                }
                Response::ResponseDeleteRange(delete) => (3, Segments::of_deletion(delete)),
                Response::ResponseTxn(nested) => (4, Segments::of_txn(nested)),
            };
            let mut op = Segments::default();
            op.add_field(field, inner);
            txn.add_field(RESPONSES, op);
        }
        txn
    }

    /// A message without its records, followed by them.
    fn of(message: &impl Message, field: u32, records: Vec<KeyValue>) -> Self {
        let record_bytes = |kv: &KeyValue| {
            let bytes =
                kv.encoded_len() - field_bytes(kv.value.len()) + field_bytes(Values::bytes_of(&kv.value));
            field_bytes(bytes)
        };
        Segments {
            length: message.encoded_len() + records.iter().map(record_bytes).sum::<usize>(),
            segments: [
                Segment::Encoded(message.encode_to_vec()),
                Segment::Records(field, records.into_iter()),
            ]
            .into(),
        }
    }

    fn add_field(&mut self, field: u32, mut inner: Segments) {
        let mut head = Vec::new();
        begin_field(field, inner.length, &mut head);
        self.length += head.len() + inner.length;
        self.segments.push_back(Segment::Encoded(head));
        self.segments.append(&mut inner.segments);
    }

    /// The next piece; empty at the end.
    fn next_piece(&mut self, values: &Values) -> Result<Vec<u8>, ReadError> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES {
            match self.segments.front_mut() {
                Some(Segment::Records(field, records)) if records.len() > 0 => {
                    let mut kv = records.next().expect("there is one");
                    if !kv.value.is_empty() {
                        kv.value = values.read(&kv.key, kv.mod_revision)?;
                    }
                    begin_field(*field, kv.encoded_len(), &mut piece);
                    kv.encode_raw(&mut piece);
                    continue;
                }
                Some(Segment::Records(..)) => {}
                Some(Segment::Encoded(bytes)) => piece.append(bytes),
                None => break,
            }
            self.segments.pop_front();
        }
        Ok(piece)
    }

    /// Reads each piece on a blocking thread when it is asked for.
    pub fn into_pieces(
        self,
        reads: Reads,
        values: Values,
    ) -> impl Stream<Item = Result<Vec<u8>, Status>> + Send {
        stream::try_unfold(
            (self, reads, values),
            |(mut segments, reads, values)| async move {
                let read = move || (segments.next_piece(&values), segments, values);
                let (piece, segments, values) = reads.on_thread(read).await?;
                let piece = piece.map_err(|error| {
                    tracing::warn!(%error, "an answer broke off");
                    // The request may be a write, which its client must not send again.
                    Status::aborted(state_status(error.into()).message())
                })?;
                Ok((!piece.is_empty()).then_some((piece, (segments, reads, values))))
            },
        )
    }
}

/// The size of a field with this many bytes and a number below 16. An empty one is left out.
fn field_bytes(bytes: usize) -> usize {
    match bytes {
        0 => 0,
        _ => 1 + length_delimiter_len(bytes) + bytes,
    }
}
