//! Converts the checker's steps to etcd's requests, and etcd's answers to the checker's results.

use bytes::Bytes;
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::compare::{CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::proto::mvcc;
use kvorum_testkit::check::timeline::{Call, Found, Read, Step};
use kvorum_testkit::check::{Event, Guard, KeyRange, Kv};

use crate::load::to_kv;

pub fn prefix(prefix: &str) -> KeyRange {
    let (start, end) = kvorum_client::prefix_range(prefix.as_bytes());
    KeyRange::between(start, end)
}

/// etcd's `key` and `range_end`.
pub fn bounds(range: &KeyRange) -> (Bytes, Bytes) {
    let is_single = *range == KeyRange::single(range.start.clone());
    let end = range.end.clone().filter(|_| !is_single);
    (range.start.clone(), end.unwrap_or_default())
}

pub fn range_request(read: &Read, serializable: bool) -> etcd::RangeRequest {
    let (key, range_end) = bounds(&read.range);
    etcd::RangeRequest {
        key,
        range_end,
        revision: read.revision.unwrap_or(0) as i64,
        limit: read.limit.unwrap_or(0) as i64,
        keys_only: read.keys_only,
        count_only: read.count_only,
        serializable,
        ..Default::default()
    }
}

pub fn request(step: &Step) -> Request {
    match step.clone() {
        Step::Read(read) => Request::RequestRange(range_request(&read, false)),
        Step::Put { key, value, prev_kv } => Request::RequestPut(etcd::PutRequest {
            key,
            value,
            prev_kv,
            ..Default::default()
        }),
        Step::Delete { range, prev_kv } => {
            let (key, range_end) = bounds(&range);
            Request::RequestDeleteRange(etcd::DeleteRangeRequest {
                key,
                range_end,
                prev_kv,
            })
        }
    }
}

/// The steps from position `nested` on become a nested transaction.
pub fn txn_request(call: &Call, nested: usize) -> etcd::TxnRequest {
    let op = |request| etcd::RequestOp {
        request: Some(request),
    };
    let ops = |steps: &[Step]| {
        let mut ops: Vec<_> = steps.iter().map(request).map(op).collect();
        if nested < ops.len() {
            let success = ops.split_off(nested);
            ops.push(op(Request::RequestTxn(etcd::TxnRequest {
                success,
                ..Default::default()
            })));
        }
        ops
    };
    let compare = |Guard { key, value }: &Guard| {
        let (target, union) = match value {
            Some(value) => (CompareTarget::Value, TargetUnion::Value(value.clone())),
            None => (CompareTarget::Version, TargetUnion::Version(0)),
        };
        etcd::Compare {
            key: key.clone(),
            target: target.into(),
            target_union: Some(union),
            ..Default::default()
        }
    };
    etcd::TxnRequest {
        compare: call.guards.iter().map(compare).collect(),
        success: ops(&call.success),
        failure: ops(&call.failure),
    }
}

pub fn revision(header: Option<etcd::ResponseHeader>) -> u64 {
    u64::try_from(header.expect("every answer has a header").revision).unwrap()
}

pub fn kvs(records: impl IntoIterator<Item = mvcc::KeyValue>) -> Vec<Kv> {
    records.into_iter().map(to_kv).collect()
}

/// The result of a read without a limit.
pub fn complete(kvs: Vec<Kv>) -> Found {
    let count = kvs.len() as u64;
    Found::new(kvs, count, false)
}

/// The revision of a response, and the result of each of its steps.
pub fn results(response: Response) -> (Option<etcd::ResponseHeader>, Vec<Found>) {
    let (header, found) = match response {
        Response::ResponseRange(it) => (it.header, Found::new(kvs(it.kvs), it.count as u64, it.more)),
        Response::ResponsePut(it) => (it.header, Found::new(kvs(it.prev_kv), 0, false)),
        Response::ResponseDeleteRange(it) => {
            (it.header, Found::new(kvs(it.prev_kvs), it.deleted as u64, false))
        }
        Response::ResponseTxn(it) => {
            let responses = it.responses.into_iter();
            return (
                it.header,
                responses.flat_map(|op| results(op.response.unwrap()).1).collect(),
            );
        }
    };
    (header, vec![found])
}

pub fn event(event: mvcc::Event) -> Event {
    let is_put = event.r#type() == mvcc::event::EventType::Put;
    let kv = to_kv(event.kv.unwrap());
    match is_put {
        true => Event::Put(kv),
        false => Event::Delete {
            key: kv.key,
            revision: kv.mod_revision,
        },
    }
}
