//! Estimates the disk space that a deletion takes until it is compacted.
//!
//! A deletion writes each key twice: as a version, and as a change. Both are in key order, so what a key shares with its
//! predecessor compresses well. The rest is assumed not to compress at all.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{Command, KeyRange, RequestOp, TxnRequest};
use kvorum_store::Store;

use crate::read::{ReadView, Source};

/// The revisions, headers and filter bits of a key's two records.
const RECORDS_BYTES: u64 = 48;
/// Compression starts anew in each block of a table, and the table's index repeats one key of each block.
const BLOCK_BYTES: u64 = 4096;
/// A block also repeats the shared prefix after every few keys: one in so many bytes of it remains.
const SHARED_PART: u64 = 16;

/// The bytes for deleting `key`. `previous` is the key that the same deletion removes before it, or is empty.
pub fn key_bytes(key: &[u8], previous: &[u8]) -> u64 {
    let length = key.len() as u64;
    let shared = key.iter().zip(previous).take_while(|(a, b)| a == b).count() as u64;
    let for_blocks = length * length.min(BLOCK_BYTES) / BLOCK_BYTES;
    RECORDS_BYTES + 2 * (length - shared + shared / SHARED_PART + for_blocks)
}

/// The bytes for the deletions of a command, or `None` if `range_bytes` has no size for one of its ranges. Single keys are assumed
/// to exist, and a transaction counts with its larger branch. The end of a lease does not count.
pub fn command_bytes(command: &Command, range_bytes: &dyn Fn(&KeyRange) -> Option<u64>) -> Option<u64> {
    let bytes_of = |range: &KeyRange| {
        if range.is_point() {
            Some(key_bytes(&range.key, &[]))
        } else {
            range_bytes(range)
        }
    };
    match command {
        Command::DeleteRange(deletion) => bytes_of(&deletion.range),
        Command::Txn(txn) => txn_bytes(txn, &bytes_of),
        _ => Some(0),
    }
}

fn txn_bytes(txn: &TxnRequest, bytes_of: &dyn Fn(&KeyRange) -> Option<u64>) -> Option<u64> {
    let op_bytes = |op: &RequestOp| match op {
        RequestOp::DeleteRange(deletion) => bytes_of(&deletion.range),
        RequestOp::Txn(inner) => txn_bytes(inner, bytes_of),
        RequestOp::Put(_) | RequestOp::Range(_) => Some(0),
    };
    let branch_bytes = |ops: &[RequestOp]| ops.iter().map(op_bytes).sum::<Option<u64>>();
    Some(branch_bytes(&txn.success)?.max(branch_bytes(&txn.failure)?))
}

/// The bytes for deleting the keys that `view` has in a range. This walks over the keys, and returns `None` as soon as they take
/// more than `bytes_max`, or if they cannot be read.
pub fn range_bytes<S: Store>(view: &ReadView<S>, range: &KeyRange, bytes_max: u64) -> Option<u64> {
    if view
        .count(range, None)
        .is_some_and(|keys| keys * RECORDS_BYTES > bytes_max)
    {
        return None;
    }

    let mut bytes = 0;
    let mut previous = Bytes::new();
    let walked = view.each_without_value(range, None, &mut |found| {
        let key = found.into_kv()?.key;
        bytes += key_bytes(&key, &previous);
        previous = key;
        Ok(if bytes > bytes_max {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    });
    (walked.is_ok() && bytes <= bytes_max).then_some(bytes)
}
