//! The forms of an answer that are replicated: what the digest covers, and what a session or an idempotency key keeps for a retry.

use bytes::Bytes;
use kvorum_model::{
    DecodeError, DeleteRangeResponse, Error, PutResponse, RangeResponse, Reply, ResponseOp, TxnResponse,
    limits,
};

/// Precedes a kept outcome that is an [`outline`]. The encoding of an outcome begins with another byte, its version.
const OUTLINE: u8 = 0xff;

type Outcome = Result<Reply, Error>;

/// What the applier decided: the branches that ran, and the numbers of deleted keys. It has nothing that was only read.
pub(crate) fn outline(result: &Outcome) -> Outcome {
    strip(result, |_| RangeResponse::default())
}

/// The outcome with the counts of its ranges, and without records.
pub(crate) fn without_records(result: &Outcome) -> Outcome {
    strip(result, |range| RangeResponse {
        kvs: Vec::new(),
        ..*range
    })
}

fn strip(result: &Outcome, range: fn(&RangeResponse) -> RangeResponse) -> Outcome {
    fn deletion(delete: &DeleteRangeResponse) -> DeleteRangeResponse {
        DeleteRangeResponse {
            prev_kvs: Vec::new(),
            ..*delete
        }
    }
    fn txn(response: &TxnResponse, range: fn(&RangeResponse) -> RangeResponse) -> TxnResponse {
        let responses = response.responses.iter().map(|op| match op {
            ResponseOp::Range(found) => ResponseOp::Range(range(found)),
            ResponseOp::Put(_) => ResponseOp::Put(PutResponse::default()),
            ResponseOp::DeleteRange(delete) => ResponseOp::DeleteRange(deletion(delete)),
            ResponseOp::Txn(nested) => ResponseOp::Txn(txn(nested, range)),
        });
        TxnResponse {
            succeeded: response.succeeded,
            responses: responses.collect(),
        }
    }
    match result {
        Ok(Reply::Put(_)) => Ok(Reply::Put(PutResponse::default())),
        Ok(Reply::DeleteRange(delete)) => Ok(Reply::DeleteRange(deletion(delete))),
        Ok(Reply::Txn(response)) => Ok(Reply::Txn(txn(response, range))),
        other => other.clone(),
    }
}

/// Whether a session keeps the outcome whole, unless space is scarce.
pub(crate) fn fits(result: &Outcome) -> bool {
    Reply::encoded_len(result) <= limits::SESSION_REPLY_BYTES_MAX
}

/// The outcome as it is kept: whole if it is small, else without records, else (and where space is `scarce`) without
/// the answers to single operations.
pub(crate) fn shorten(result: &Outcome, scarce: bool) -> Bytes {
    let encode = |result: &Outcome| {
        let mut out = Vec::with_capacity(Reply::encoded_len(result));
        Reply::encode_result(result, &mut out);
        Bytes::from(out)
    };
    if !scarce && fits(result) {
        return encode(result);
    }
    let counts = without_records(result);
    if !scarce && fits(&counts) {
        return encode(&counts);
    }
    encode(&counts.map(|reply| match reply {
        Reply::Txn(txn) => Reply::Txn(TxnResponse {
            succeeded: txn.succeeded,
            responses: Vec::new(),
        }),
        other => other,
    }))
}

/// Like [`shorten`] for the [`outline`] of the outcome, which is marked as one.
pub(crate) fn shorten_to_outline(result: &Outcome, scarce: bool) -> Bytes {
    [&[OUTLINE], &shorten(&outline(result), scarce)[..]]
        .concat()
        .into()
}

/// The whole [`outline`] of the outcome, marked as one. Its size follows from the number of operations, and not from any record.
pub(crate) fn encode_outline(result: &Outcome) -> Bytes {
    let outline = outline(result);
    let mut out = Vec::with_capacity(1 + Reply::encoded_len(&outline));
    out.push(OUTLINE);
    Reply::encode_result(&outline, &mut out);
    out.into()
}

/// Reads a kept outcome, and whether it is marked as an outline.
pub(crate) fn decode(kept: &Bytes) -> Result<(Outcome, bool), DecodeError> {
    let is_outline = kept.first() == Some(&OUTLINE);
    let result = Reply::decode_result(kept.slice(usize::from(is_outline)..))?;
    Ok((result, is_outline))
}
