//! Grants, inspects, renews and revokes leases.

use std::fmt;

use http::StatusCode;
use kvorum_api::errors::unexpected_reply;
use kvorum_api::excerpt::excerpt;
use kvorum_api::rpc;
use kvorum_model::{Command, Reply};
use kvorum_proto::etcdserverpb as pb;
use serde_json::json;

use super::call::Call;
use super::keys::with_revision;
use super::query::Query;
use super::{Answer, Failure, expiry};
use crate::answers::{in_json_text, json_response};

/// The ID of a lease. It is a hexadecimal string, as on the command line, because JavaScript would round it as a number.
#[derive(Clone, Copy)]
pub(super) struct LeaseId(pub(super) i64);

impl LeaseId {
    pub(super) const NONE: LeaseId = LeaseId(0);
    /// Stands for an ID that is not known yet, where the size of a command is checked.
    pub(super) const LONGEST: LeaseId = LeaseId(i64::MAX);

    /// An ID that no lease has, but for a chance of one in 2⁶³ for each.
    pub(super) fn random() -> LeaseId {
        LeaseId((expiry::random() as i64 & i64::MAX).max(1))
    }

    pub(super) fn of(text: &[u8]) -> Result<LeaseId, Failure> {
        let text = String::from_utf8_lossy(text);
        match u64::from_str_radix(&text, 16) {
            Ok(id) if id != 0 && !text.starts_with('+') => Ok(LeaseId(id as i64)),
            _ => Err(Failure::invalid(format!(
                "`{}` is not a lease ID; send the `id` that POST /v1/leases has returned",
                excerpt(&text)
            ))),
        }
    }

    pub(super) fn in_query(query: &Query) -> Result<Option<LeaseId>, Failure> {
        query.bytes("lease").map(|text| LeaseId::of(&text)).transpose()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

pub(super) async fn grant(call: &Call<'_>) -> Answer {
    let ttl = call.query.ttl_s()?;
    let ttl = ttl.ok_or_else(|| Failure::invalid("`ttl` is missing; add for example ?ttl=30s"))?;
    if call.attempt.is_some() {
        return grant_once(call, ttl).await;
    }
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let granted: pb::LeaseGrantResponse = call.grpc("/etcdserverpb.Lease/LeaseGrant", request).await?;
    with_ttl(LeaseId(granted.id), granted.ttl)
}

/// gRPC has no idempotency keys. A retry proposes another ID, and gets that of the first attempt.
async fn grant_once(call: &Call<'_>, ttl_s: i64) -> Answer {
    let LeaseId(id) = LeaseId::random();
    let written = call
        .write(rpc!("Lease/LeaseGrant"), Command::LeaseGrant { id, ttl_s })
        .await?;
    match written.reply {
        Reply::LeaseGranted { id, ttl_s } => with_ttl(LeaseId(id), ttl_s),
        _ => Err(unexpected_reply().into()),
    }
}

pub(super) async fn renew(call: &Call<'_>) -> Answer {
    let id = LeaseId::of(&call.name)?;
    let request = pb::LeaseKeepAliveRequest { id: id.0 };
    let renewed: pb::LeaseKeepAliveResponse =
        call.grpc("/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
    if renewed.ttl <= 0 {
        return Err(Failure::lease_not_found());
    }
    with_ttl(id, renewed.ttl)
}

pub(super) async fn inspect(call: &Call<'_>) -> Answer {
    let id = LeaseId::of(&call.name)?;
    let request = pb::LeaseTimeToLiveRequest { id: id.0, keys: true };
    let lease: pb::LeaseTimeToLiveResponse =
        call.grpc("/etcdserverpb.Lease/LeaseTimeToLive", request).await?;
    if lease.ttl < 0 {
        return Err(Failure::lease_not_found());
    }

    let mut body = format!(
        r#"{{"id":"{id}","ttl":{},"remaining":{},"keys":["#,
        lease.granted_ttl, lease.ttl
    );
    for (at, key) in lease.keys.iter().enumerate() {
        body += if at == 0 { "{" } else { ",{" };
        body.extend(super::json::field("key", key));
        body += "}";
    }
    Ok(in_json_text(body + "]}"))
}

pub(super) async fn revoke(call: &Call<'_>) -> Answer {
    let request = pb::LeaseRevokeRequest {
        id: LeaseId::of(&call.name)?.0,
    };
    let revoked: pb::LeaseRevokeResponse = call.grpc("/etcdserverpb.Lease/LeaseRevoke", request).await?;
    Ok(with_revision(revoked.header.unwrap_or_default().revision))
}

fn with_ttl(id: LeaseId, ttl_s: i64) -> Answer {
    let body = json!({ "id": id.to_string(), "ttl": ttl_s });
    Ok(json_response(StatusCode::OK, &body))
}
