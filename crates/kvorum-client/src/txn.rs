//! Transactions that are built from conditions and operations. The target and the operand of a comparison cannot differ.

use bytes::Bytes;

use crate::into_bytes::copied;
use crate::proto::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcd::{self, request_op::Request, response_op::Response};
use crate::proto::mvcc::KeyValue;
use crate::{Client, Error, Lease, prefix_range};

/// A transaction: if all conditions hold, one list of operations runs, otherwise the other. All of it is atomic.
///
/// ```no_run
/// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
/// use kvorum_client::{Condition, Op, Txn};
///
/// let txn = Txn::new()
///     .when(Condition::missing("owner"))
///     .then(Op::put("owner", "me"))
///     .then(Op::delete("vacancy"))
///     .otherwise(Op::get("owner"));
/// let committed = client.commit(txn).await?;
/// if !committed.succeeded {
///     println!("the owner is {:?}", committed.records[0].value);
/// }
/// # Ok(())
/// # }
/// ```
///
/// By default, servers accept 128 conditions and 128 operations in each list. A list may write a key only once.
#[derive(Clone, Debug, Default)]
#[must_use = "a transaction does nothing until it is committed"]
#[non_exhaustive]
pub struct Txn(etcd::TxnRequest);

impl Txn {
    /// A transaction without conditions and operations.
    pub fn new() -> Self {
        Txn::default()
    }

    /// Adds a condition.
    pub fn when(mut self, condition: Condition) -> Self {
        self.0.compare.push(condition.0);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn then(mut self, operation: Op) -> Self {
        self.0.success.push(operation.0);
        self
    }

    /// Adds an operation that runs if a condition does not hold.
    pub fn otherwise(mut self, operation: Op) -> Self {
        self.0.failure.push(operation.0);
        self
    }
}

impl From<Txn> for etcd::TxnRequest {
    fn from(txn: Txn) -> Self {
        txn.0
    }
}

/// A condition of a [`Txn`]. Other comparisons convert from [`etcd::Compare`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Condition(etcd::Compare);

impl Condition {
    /// The key exists.
    pub fn exists(key: impl AsRef<[u8]>) -> Self {
        Condition::new(key, CompareResult::Greater, TargetUnion::CreateRevision(0))
    }

    /// The key does not exist.
    pub fn missing(key: impl AsRef<[u8]>) -> Self {
        Condition::created_at(key, 0)
    }

    /// The key has not been written or deleted since this record of it was read.
    pub fn unchanged(record: &KeyValue) -> Self {
        Condition::modified_at(&record.key, record.mod_revision)
    }

    /// The key exists and has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Condition::new(key, CompareResult::Equal, TargetUnion::Value(copied(value)))
    }

    /// The key was created at this revision. A missing key has revision 0.
    pub fn created_at(key: impl AsRef<[u8]>, revision: i64) -> Self {
        Condition::new(key, CompareResult::Equal, TargetUnion::CreateRevision(revision))
    }

    /// The key was last written at this revision. A missing key has revision 0.
    pub fn modified_at(key: impl AsRef<[u8]>, revision: i64) -> Self {
        Condition::new(key, CompareResult::Equal, TargetUnion::ModRevision(revision))
    }

    fn new(key: impl AsRef<[u8]>, result: CompareResult, operand: TargetUnion) -> Self {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        Condition(etcd::Compare {
            result: result.into(),
            target: target.into(),
            key: copied(key),
            target_union: Some(operand),
            range_end: Bytes::new(),
        })
    }
}

impl From<etcd::Compare> for Condition {
    fn from(compare: etcd::Compare) -> Self {
        Condition(compare)
    }
}

/// An operation of a [`Txn`]. Other operations convert from [`Request`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Op(etcd::RequestOp);

impl Op {
    /// Writes a key. The key has no lease afterwards.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Request::RequestPut(put(key, value, 0)).into()
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_leased(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: &Lease) -> Self {
        Request::RequestPut(put(key, value, lease.id())).into()
    }

    /// Reads a key into [`Committed::records`].
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Op::get_range((copied(key), Bytes::new()))
    }

    /// Reads all keys that begin with `prefix` into [`Committed::records`].
    pub fn get_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Op::get_range(prefix_range(prefix.as_ref()))
    }

    /// Deletes a key, if it exists.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Op::delete_range((copied(key), Bytes::new()))
    }

    /// Deletes all keys that begin with `prefix`. The empty prefix deletes all keys.
    pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Op::delete_range(prefix_range(prefix.as_ref()))
    }

    fn get_range((key, range_end): (Bytes, Bytes)) -> Self {
        Op::from(Request::RequestRange(etcd::RangeRequest {
            key,
            range_end,
            ..Default::default()
        }))
    }

    fn delete_range((key, range_end): (Bytes, Bytes)) -> Self {
        Op::from(Request::RequestDeleteRange(etcd::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        }))
    }
}

impl From<Request> for Op {
    fn from(request: Request) -> Self {
        Op(etcd::RequestOp {
            request: Some(request),
        })
    }
}

impl From<Op> for etcd::RequestOp {
    fn from(operation: Op) -> Self {
        operation.0
    }
}

pub(crate) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> etcd::PutRequest {
    etcd::PutRequest {
        key: copied(key),
        value: copied(value),
        lease,
        ..Default::default()
    }
}

/// The result of a [`Txn`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Committed {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The revision of the transaction's writes. Without writes, the revision that it read.
    pub revision: i64,
    /// The records that the operations read, in the order of the operations. A missing key has none.
    pub records: Vec<KeyValue>,
    /// How many keys the operations deleted.
    pub deleted: i64,
}

impl Committed {
    pub(crate) fn new(header: Option<etcd::ResponseHeader>, answer: etcd::TxnResponse) -> Self {
        let mut committed = Committed {
            succeeded: answer.succeeded,
            revision: header.map_or(0, |header| header.revision),
            records: Vec::new(),
            deleted: 0,
        };
        committed.add(answer);
        committed
    }

    fn add(&mut self, answer: etcd::TxnResponse) {
        for operation in answer.responses {
            match operation.response {
                Some(Response::ResponseRange(range)) => self.records.extend(range.kvs),
                Some(Response::ResponseDeleteRange(delete)) => self.deleted += delete.deleted,
                Some(Response::ResponseTxn(nested)) => self.add(nested),
                Some(Response::ResponsePut(_)) | None => {}
            }
        }
    }
}

impl Client {
    /// Runs a transaction. A condition that does not hold is no error: see [`Committed::succeeded`].
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn commit(&self, txn: Txn) -> Result<Committed, Error> {
        let answer = self.txn(txn.0).await?;
        Ok(Committed::new(answer.header, answer))
    }
}
