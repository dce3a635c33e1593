//! Transactions, as etcd runs them (`apply/txn.go`): compares and checks on the state before, recursively; then the
//! operations in order, each seeing the writes before it. All writes make one revision. Whatever can be refused is refused
//! before the first write.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_model::{
    Error, KeyRange, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use kvorum_store::{Store, View};

use super::core::{Core, check_key};
use super::output::Output;
use crate::read::{ReadError, Source, check_bounds, check_revision_in_txn, holds};

/// The keys that the operations of a transaction have written so far.
#[derive(Default)]
struct Written<'a> {
    put: BTreeSet<&'a Bytes>,
    deleted: Vec<&'a KeyRange>,
}

impl<V: View> Core<V> {
    /// Applies a transaction.
    pub(super) fn txn(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        request: TxnRequest,
    ) -> Result<TxnResponse, ReadError> {
        let mut path = Vec::new();
        self.choose(&request, &mut path)?;
        self.check(&request, &mut path.iter().copied())?;
        self.check_keys(&request, &mut path.iter().copied(), &mut Written::default())?;
        let response = self.run_ops(output, request, &mut path.iter().copied());
        assert!(
            matches!(response, Ok(_) | Err(ReadError::Store(_))),
            "a transaction is refused before it writes"
        );
        self.finish_revision();
        response
    }

    /// Which list runs, of the transaction and of those nested in the lists that run, in order.
    fn choose(&self, request: &TxnRequest, path: &mut Vec<bool>) -> Result<(), ReadError> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && holds(self, compare)?;
        }
        path.push(succeeded);
        for op in chosen(request, succeeded) {
            if let RequestOp::Txn(nested) = op {
                self.choose(nested, path)?;
            }
        }
        Ok(())
    }

    /// What would fail, before anything is written.
    fn check(&self, request: &TxnRequest, path: &mut impl Iterator<Item = bool>) -> Result<(), ReadError> {
        for op in chosen(request, next(path)) {
            match op {
                RequestOp::Range(range) => self.check_range(range)?,
                RequestOp::Put(put) => self.check_put(put)?,
                RequestOp::DeleteRange(_) => {}
                RequestOp::Txn(nested) => self.check(nested, path)?,
            }
        }
        Ok(())
    }

    fn check_range(&self, request: &RangeRequest) -> Result<(), Error> {
        check_revision_in_txn(request.revision, self.state.revision, self.state.compacted)
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), ReadError> {
        check_key(&request.key)?;
        // In a transaction etcd looks for the key first, in a single put for the lease.
        if (request.ignore_value || request.ignore_lease) && self.point_without_value(&request.key)?.is_none()
        {
            return Err(Error::KeyNotFound.into());
        }
        Ok(self.check_lease(request.lease)?)
    }

    /// Validation has refused bad bounds, and transactions that write a key twice. Should one come all the same, it is
    /// refused here, on every replica alike.
    fn check_keys<'a>(
        &self,
        request: &'a TxnRequest,
        path: &mut impl Iterator<Item = bool>,
        written: &mut Written<'a>,
    ) -> Result<(), ReadError> {
        for op in chosen(request, next(path)) {
            match op {
                RequestOp::Range(range) => check_bounds(&range.range)?,
                RequestOp::Put(put) => {
                    let is_deleted = written.deleted.iter().any(|range| range.contains(&put.key))
                        && self.point_without_value(&put.key)?.is_some();
                    if is_deleted || !written.put.insert(&put.key) {
                        return Err(Error::DuplicateKey.into());
                    }
                }
                RequestOp::DeleteRange(delete) => {
                    check_bounds(&delete.range)?;
                    let first = written.put.range::<Bytes, _>(&delete.range.key..).next();
                    if first.is_some_and(|key| delete.range.contains(key)) {
                        return Err(Error::DuplicateKey.into());
                    }
                    written.deleted.push(&delete.range);
                }
                RequestOp::Txn(nested) => self.check_keys(nested, path, written)?,
            }
        }
        Ok(())
    }

    fn run_ops(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        request: TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> Result<TxnResponse, ReadError> {
        let succeeded = next(path);
        let ops = if succeeded {
            request.success
        } else {
            request.failure
        };
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(match op {
                RequestOp::Range(range) => ResponseOp::Range(self.answer_range(&range)?),
                RequestOp::Put(put) => ResponseOp::Put(self.put_key(put)?),
                RequestOp::DeleteRange(delete) => ResponseOp::DeleteRange(self.delete_keys(output, delete)?),
                RequestOp::Txn(nested) => ResponseOp::Txn(self.run_ops(output, nested, path)?),
            });
            self.write_part_if_due(output, &|_| 0)?;
        }
        Ok(TxnResponse { succeeded, responses })
    }
}

pub(super) fn chosen(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded {
        &request.success
    } else {
        &request.failure
    }
}

fn next(path: &mut impl Iterator<Item = bool>) -> bool {
    path.next()
        .expect("a choice was made for each transaction that runs")
}
