//! What a write needs beyond the size of its request: space for its puts, and the applier's time for its ranges.

use bytes::Bytes;
use kvorum_model::{Command, CompareTarget, KeyRange, PutRequest, RequestOp, TxnRequest};

/// Reading or deleting a value costs about as much as comparing the revisions of so many keys.
const VISITS_PER_VALUE: u64 = 8;
/// Reading so many bytes of a large value costs about one visit.
const READ_BYTES_PER_VISIT: usize = 512;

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

/// The work for all that a command compares or deletes, in visits of a key. `count` returns the keys in a range, and
/// `value_bytes` the size of a key's value.
#[inline]
pub(crate) fn visits(
    command: &Command,
    count: impl Fn(&KeyRange) -> u64,
    value_bytes: impl Fn(&[u8]) -> usize,
) -> u64 {
    let keys = |range: &KeyRange| if range.is_point() { 0 } else { count(range) };
    match command {
        Command::DeleteRange(deletion) => VISITS_PER_VALUE * keys(&deletion.range),
        Command::Txn(txn) => visits_of_txn(txn, &keys, &value_bytes),
        _ => 0,
    }
}

fn visits_of_txn(
    txn: &TxnRequest,
    keys: &impl Fn(&KeyRange) -> u64,
    value_bytes: &impl Fn(&[u8]) -> usize,
) -> u64 {
    let compared = txn.compare.iter().map(|compare| match compare.target {
        CompareTarget::LiveKeys(_) => 0,
        CompareTarget::Value(_) if compare.range.is_point() => {
            (value_bytes(&compare.range.key) / READ_BYTES_PER_VISIT) as u64
        }
        CompareTarget::Value(_) => VISITS_PER_VALUE * keys(&compare.range),
        _ => keys(&compare.range),
    });
    let of_op = |op: &RequestOp| match op {
        RequestOp::DeleteRange(deletion) => VISITS_PER_VALUE * keys(&deletion.range),
        RequestOp::Txn(nested) => visits_of_txn(nested, keys, value_bytes),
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
            assert_eq!(visits(&Command::Txn(txn), |_| 100, |_| 1 << 20), expected);
        }
    }

    #[test]
    fn compared_value_of_a_single_key_counts_by_its_size() {
        let txn = Command::Txn(TxnRequest {
            compare: vec![Compare {
                range: KeyRange::point("a"),
                result: CompareResult::NotEqual,
                target: CompareTarget::Value(Bytes::new()),
            }],
            ..TxnRequest::default()
        });
        assert_eq!(visits(&txn, |_| 1, |_| 100), 0);
        assert_eq!(visits(&txn, |_| 1, |_| 1 << 20), 2048);
    }
}
