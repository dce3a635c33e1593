//! Keys that expire: `PUT /v1/keys/KEY?ttl=30s`.
//!
//! Each such put grants a lease, moves the key to it, and revokes the lease of the put before. So the key never vanishes between
//! two puts, a put that fails does not extend its life, and the leases do not pile up.
//!
//! The upper half of the ID of such a lease is a hash of its key. A lease with any other ID belongs to an application, and is never
//! revoked here. Neither is a lease that still has a key. A revocation that fails is harmless, because the lease expires by itself.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use kvorum_api::audit::RequestAudit;
use kvorum_api::core::Core;
use kvorum_api::fair::for_this_connection;
use kvorum_api::grpc::context::Context;
use kvorum_api::rpc;
use kvorum_model::{Command, Revision};
use kvorum_proto::Outcome;
use tonic::Status;

use super::Failure;
use super::call::{Call, Written, with_new_deadline};
use super::leases::LeaseId;

/// How long a response waits for a revocation, which then continues without it.
const REVOCATION_PATIENCE: Duration = Duration::from_secs(1);

/// Runs `put` with a new lease for its key.
pub(super) async fn put_expiring<F: Future<Output = Result<Written, Failure>>>(
    call: &Call<'_>,
    key: &Bytes,
    ttl_s: i64,
    put: impl FnOnce(LeaseId) -> F,
) -> Result<Written, Failure> {
    if call.context.session.is_some() {
        return Err(Failure::invalid(
            "a put with `ttl` needs several writes, and kvorum-session covers one; use `lease` instead",
        ));
    }
    let id = new_lease_id(key);
    let granted = call
        .write(rpc!("Lease/LeaseGrant"), Command::LeaseGrant { id, ttl_s })
        .await;
    // Whatever has happened to the lease, the key is unchanged.
    granted.map_err(|status| Failure::from(status).with_outcome(Outcome::NotApplied))?;

    let written = put(LeaseId(id)).await;
    match &written {
        Ok(written) => revoke_replaced(call, key, written.revision).await,
        Err(failure) if failure.outcome == Outcome::NotApplied => {
            clean_up(call, move |core, context| revoke_if_unused(core, context, id)).await;
        }
        // The put may still be applied, and a revocation would then delete the key.
        Err(_) => {}
    }
    written
}

/// Revokes the lease that `key` had before the write at `revision`, if a put with a TTL has granted it.
pub(super) async fn revoke_replaced(call: &Call<'_>, key: &Bytes, revision: Revision) {
    let key = key.clone();
    let revoke = move |core: Core, context| async move {
        let id = core.lease_before(key.clone(), revision).await?;
        match id >> 32 == tag_of(&key) {
            true => revoke_if_unused(core, context, id).await,
            false => Ok(()),
        }
    };
    clean_up(call, revoke).await;
}

async fn revoke_if_unused(core: Core, context: Context, id: i64) -> Result<(), Status> {
    if core.is_unused_lease(id).await? {
        core.revoke_lease(&context, id).await?;
    }
    Ok(())
}

/// Runs a revocation in a task, so that it finishes even if the client disconnects.
async fn clean_up<F>(call: &Call<'_>, revoke: impl FnOnce(Core, Context) -> F)
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let context = Context {
        session: None,
        // The revocation changes no key, and its result must not replace that of the request in the audit log.
        audit: RequestAudit::default(),
        ..with_new_deadline(call.core, &call.context)
    };
    let task = tokio::spawn(for_this_connection(revoke(call.core.clone(), context)));
    drop(tokio::time::timeout(REVOCATION_PATIENCE, task).await);
}

fn new_lease_id(key: &[u8]) -> i64 {
    let mut random = [0; 4];
    aws_lc_rs::rand::fill(&mut random).expect("the system has randomness");
    tag_of(key) << 32 | i64::from(u32::from_le_bytes(random))
}

/// A positive number of 31 bits. It must stay the same across versions, which revoke each other's leases.
fn tag_of(key: &[u8]) -> i64 {
    let hash = digest(&SHA256, key);
    let first = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    i64::from(u32::from_le_bytes(*first) >> 1).max(1)
}
