//! Finds what an import would do to the stored keys that its user hardly intends.
//!
//! These are reads before the writes, so they miss a key that another client writes in between.

use bytes::Bytes;
use kvorum_cli::escape;
use kvorum_client::proto::etcd::Compare;
use kvorum_client::proto::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_client::{Client, Condition, Error, Op, Txn};

/// Whether any key may have a lease. If none has, the batches need no read.
pub(super) async fn may_have_leases(client: &Client) -> Result<bool, Error> {
    match client.leases().await {
        Ok(listed) => Ok(!listed.leases.is_empty()),
        Err(Error::Rejected { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Those of the keys that have a lease. A put would detach it, and a lock would then be held for ever.
pub(super) async fn leased(client: &Client, keys: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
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

/// The warning for records without a value, unless their keys are known to have none either.
pub(super) async fn warning_of_emptied_values(client: Option<&Client>, keys: &[Bytes]) -> Option<String> {
    let mut emptied = keys.first()?.clone();
    let reads = keys.iter().map(Op::get).fold(Txn::new(), Txn::then);
    if let Some(client) = client
        && let Ok(read) = client.commit(reads).await
    {
        emptied = read
            .records
            .into_iter()
            .find(|record| !record.value.is_empty())?
            .key;
    }
    Some(format!(
        "warning: the record of `{}` has no value, and each such record replaces the stored value with an empty one; \
         check that the file was not made with --keys-only",
        escape::key(&emptied)
    ))
}
