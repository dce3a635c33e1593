//! What a write needs beyond the size of its request: space for its puts, and the applier's time for its ranges.

use bytes::Bytes;
use kvorum_model::{Command, CompareTarget, KeyRange, PutRequest, RequestOp, TxnRequest};

/// Reading or deleting a value costs about as much as comparing the revisions of so many keys.
const VISITS_PER_VALUE: u64 = 8;

/// One put of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Put<'a> {
    pub key: &'a Bytes,
    pub value_bytes: usize,
}

/// Visits the puts in all branches of a command.
#[inline]
pub(crate) fn each_put<'a>(command: &'a Command, mut visit: impl FnMut(&'a PutRequest)) {
    match command {
        Command::Put(put) => visit(put),
        Command::Txn(txn) => each_put_of_txn(txn, &mut visit),
        _ => {}
    }
}

fn each_put_of_txn<'a>(txn: &'a TxnRequest, visit: &mut impl FnMut(&'a PutRequest)) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Put(put) => visit(put),
            RequestOp::Txn(nested) => each_put_of_txn(nested, visit),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
}

/// The work for the ranges that a command compares or deletes, in visits of a key. `count` returns the keys in a range.
#[inline]
pub(crate) fn visits(command: &Command, count: impl Fn(&KeyRange) -> u64) -> u64 {
    let keys = |range: &KeyRange| if range.is_point() { 0 } else { count(range) };
    match command {
        Command::DeleteRange(deletion) => VISITS_PER_VALUE * keys(&deletion.range),
        Command::Txn(txn) => visits_of_txn(txn, &keys),
        _ => 0,
    }
}

fn visits_of_txn(txn: &TxnRequest, keys: &impl Fn(&KeyRange) -> u64) -> u64 {
    let compared = txn.compare.iter().map(|compare| match compare.target {
        CompareTarget::LiveKeys(_) => 0,
        CompareTarget::Value(_) => VISITS_PER_VALUE * keys(&compare.range),
        _ => keys(&compare.range),
    });
    let of_op = |op: &RequestOp| match op {
        RequestOp::DeleteRange(deletion) => VISITS_PER_VALUE * keys(&deletion.range),
        RequestOp::Txn(nested) => visits_of_txn(nested, keys),
        // The applier leaves long reads to the member that answers.
        RequestOp::Range(_) | RequestOp::Put(_) => 0,
    };
    let of_branch = |ops: &[RequestOp]| ops.iter().map(of_op).sum::<u64>();
    compared.sum::<u64>() + of_branch(&txn.success).max(of_branch(&txn.failure))
}

#[cfg(test)]
mod tests {
    use kvorum_model::{Compare, CompareResult, DeleteRangeRequest};

    use super::*;

    #[test]
    fn ranges_count_at_any_depth_and_single_keys_are_free() {
        for (range, expected) in [(KeyRange::prefix(b"a/"), 900), (KeyRange::point("a"), 0)] {
            let deletion = RequestOp::DeleteRange(DeleteRangeRequest {
                range: range.clone(),
                prev_kv: false,
            });
            let nested = TxnRequest {
                compare: vec![Compare {
                    range,
                    result: CompareResult::Greater,
                    target: CompareTarget::Mod(0),
                }],
                success: vec![deletion.clone()],
                failure: vec![deletion],
            };
            let txn = TxnRequest {
                failure: vec![RequestOp::Txn(nested)],
                ..TxnRequest::default()
            };
            assert_eq!(visits(&Command::Txn(txn), |_| 100), expected);
        }
    }
}
