//! Finds the stored keys that have a lease, which an import leaves alone.
//!
//! These are reads before the writes, so they miss a key that another client writes in between.

use bytes::Bytes;
use kvorum_client::proto::etcd::Compare;
use kvorum_client::proto::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_client::{Client, Condition, Error, ErrorKind, Op, Txn};

/// Whether any key may have a lease. If none has, the batches need no read.
pub(super) async fn may_have_leases(client: &Client) -> Result<bool, Error> {
    match client.leases().await {
        Ok(listed) => Ok(!listed.leases.is_empty()),
        Err(Error::Rejected { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Those of the keys that have a lease. A put would detach it, and a lock would then be held for ever.
pub(super) async fn leased(client: &Client, keys: &[Bytes]) -> Result<Vec<Bytes>, Error> {
    match read_leased(client, keys).await {
        // The members allow fewer operations, or one key is invalid. The write then goes record by record, too.
        Err(error) if is_malformed(&error) => {}
        outcome => return outcome,
    }
    let mut leased = Vec::new();
    for key in keys.chunks(1) {
        match read_leased(client, key).await {
            Err(error) if is_malformed(&error) => {}
            outcome => leased.extend(outcome?),
        }
    }
    Ok(leased)
}

fn is_malformed(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Invalid | ErrorKind::TooLarge)
}

async fn read_leased(client: &Client, keys: &[Bytes]) -> Result<Vec<Bytes>, Error> {
    let mut txn = Txn::new();
    for key in keys {
        let has_no_lease = Compare {
            key: key.clone(),
            target: CompareTarget::Lease.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::Lease(0)),
            ..Compare::default()
        };
        txn = txn.when(Condition::from(has_no_lease)).otherwise(Op::get(key));
    }
    let records = client.commit(txn).await?.records.into_iter();
    Ok(records
        .filter(|record| record.lease != 0)
        .map(|record| record.key)
        .collect())
}
