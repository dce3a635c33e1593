//! Finds the lease for a key that expires: `PUT /v1/keys/KEY?ttl=30s`.
//!
//! The ID of that lease is a hash of the key and the TTL. Each repetition of a put therefore finds and renews the same lease, at any
//! member, so the key never vanishes in between and leases do not pile up.
//!
//! No lease is ever revoked here. A write could attach a key between the check that a lease is unused and its revocation, and would
//! be lost. An unused lease expires by itself.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use kvorum_api::rpc;
use kvorum_model::Command;
use kvorum_model::limits::lease_ttl_s_min;
use kvorum_proto::EtcdError;
use kvorum_replica::LeaseAsk;
use tonic::Status;

use super::call::Call;
use super::leases::LeaseId;
use super::{Failure, Kind};

/// The number of IDs that are tried before a random one. An ID is unusable while its lease has other keys, or is just expiring.
const CANDIDATES: u64 = 4;

/// Returns a lease whose TTL begins now, and that has no other key than `key`. Call it after a read barrier.
pub(super) async fn lease_for(call: &Call<'_>, key: &Bytes, ttl_s: i64) -> Result<LeaseId, Failure> {
    if call.context.session.is_some() {
        return Err(Failure::invalid(
            "a put with `ttl` may need two writes, and kvorum-session covers one; use `lease` instead",
        ));
    }
    for candidate in (0..CANDIDATES).chain([random()]) {
        let id = lease_id(key, ttl_s, candidate);
        if grant_or_renew(call, key, ttl_s, id).await? {
            return Ok(LeaseId(id));
        }
    }
    Err(Failure::new(
        Kind::Unavailable,
        "no lease ID is free for the key; try again",
    ))
}

/// Returns whether the lease with this ID is usable.
async fn grant_or_renew(call: &Call<'_>, key: &Bytes, ttl_s: i64, id: i64) -> Result<bool, Status> {
    let Call { api, context, .. } = call;
    let mut has_other_keys = api.lease_has_other_keys(id, key).await?;
    if has_other_keys.is_none() {
        let grant = Command::LeaseGrant { id, ttl_s };
        match call.write(rpc!("Lease/LeaseGrant"), grant).await {
            Ok(_) => return Ok(true),
            // Another put of the key was faster.
            Err(status) if EtcdError::AlreadyExists.is_in(status.message()) => {
                has_other_keys = api.lease_has_other_keys(id, key).await?;
            }
            Err(status) => return Err(status),
        }
    }
    if has_other_keys != Some(false) {
        return Ok(false);
    }

    api.may_renew(context, id).await?;
    let renewed = api
        .handle
        .ask_lease(LeaseAsk::KeepAlive, id, context.deadline)
        .await?;
    // Clients of gRPC can choose IDs, so the lease may have another TTL.
    let ttl_s_min = lease_ttl_s_min(api.handle.state().cluster().election_timeout_ms);
    Ok(renewed.ttl_s == ttl_s.max(ttl_s_min))
}

/// All versions must compute the same positive number.
fn lease_id(key: &[u8], ttl_s: i64, candidate: u64) -> i64 {
    let input = [&ttl_s.to_le_bytes()[..], &candidate.to_le_bytes(), key].concat();
    let hash = digest(&SHA256, &input);
    let first = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    (i64::from_le_bytes(*first) & i64::MAX).max(1)
}

pub(super) fn random() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has randomness");
    u64::from_le_bytes(bytes)
}
