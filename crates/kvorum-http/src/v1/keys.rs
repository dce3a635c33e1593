//! Reads, writes and deletes one key. The body is the value.

use bytes::Bytes;
use http::header::{CONTENT_RANGE, CONTENT_TYPE, ETAG};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use kvorum_api::context::Context;
use kvorum_api::member::access::reads::Answered;
use kvorum_api::methods::rpc::Rpc;
use kvorum_api::replica::need::Need;
use kvorum_api::rpc;
use kvorum_model::{Command, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, Reply, Revision};
use serde_json::json;
use tonic::body::Body;

use super::call::{Call, Written, read};
use super::leases::LeaseId;
use super::{Answer, Failure, Kind, REVISION, Route, expiry};
use crate::answers::{holding, json_response};
use crate::bodies::Failed;
use crate::precondition::{Precondition, entity_tag};

pub(super) async fn get(call: &Call<'_>) -> Answer {
    call.query.allow_only(Route::Get.parameters())?;
    let precondition = Precondition::of(&call.head.headers)?;
    let request = RangeRequest {
        range: KeyRange::point(key_of(call)?),
        revision: call.query.positive("revision")?.unwrap_or(0),
        ..RangeRequest::default()
    };
    let Answered { mut seen, held } = read(call.api, &call.context, request).await?;
    let Some(kv) = seen.answer.kvs.pop() else {
        return Err(Failure::new(Kind::NotFound, "the key does not exist").at(seen.revision));
    };
    if !precondition.meets_if_match(kv.mod_revision) {
        return Err(Failure::from(Failed::Precondition).at(seen.revision));
    }

    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert(ETAG, entity_tag(kv.mod_revision));
    headers.insert(REVISION, seen.revision.into());
    if !precondition.meets_if_none_match(kv.mod_revision) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Ok(response);
    }
    let kind = match str::from_utf8(&kv.value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(holding(response.map(|_| Body::new(Full::new(kv.value))), held))
}

pub(super) async fn put(call: &Call<'_>, value: Bytes) -> Answer {
    let key = key_of(call)?;
    let precondition = Precondition::of(&call.head.headers)?;
    if call.head.headers.contains_key(CONTENT_RANGE) {
        return Err(Failure::invalid(
            "a put replaces the whole value; send it without Content-Range",
        ));
    }
    let LeaseId(lease) = match (call.query.ttl_s()?, LeaseId::in_query(&call.query)?) {
        (None, lease) => lease.unwrap_or(LeaseId::NONE),
        // Boxed, so that the future of other puts stays small. Whatever has happened to the lease, the key is unchanged.
        (Some(ttl_s), None) => Box::pin(prepare_expiry(call, &key, &precondition, ttl_s))
            .await
            .map_err(Failure::not_applied)?,
        (Some(_), Some(_)) => return Err(Failure::invalid("both `ttl` and `lease` are given; remove one")),
    };
    let command = Command::Put(PutRequest {
        key: key.clone(),
        value,
        lease,
        ..PutRequest::default()
    });
    let Written { revision, .. } = write_if(call, &precondition, &key, rpc!("KV/Put"), command).await?;

    let mut response = with_revision(revision);
    response.headers_mut().insert(ETAG, entity_tag(revision));
    Ok(response)
}

/// Checks the precondition in advance. A put that is bound to fail must neither leave a lease nor renew that of the present value.
async fn prepare_expiry(
    call: &Call<'_>,
    key: &Bytes,
    precondition: &Precondition,
    ttl_s: i64,
) -> Result<LeaseId, Failure> {
    let context = Context {
        local: false,
        ..call.context.clone()
    };
    if *precondition == Precondition::default() {
        // Without a precondition, the caller needs no permission to read the key.
        call.api.handle.require(Need::STATE, context.deadline).await?;
        call.api.barrier(&context).await?;
    } else {
        let request = RangeRequest {
            range: KeyRange::point(key.clone()),
            keys_only: true,
            ..RangeRequest::default()
        };
        let seen = read(call.api, &context, request).await?.seen;
        let mod_revision = seen.answer.kvs.first().map_or(0, |kv| kv.mod_revision);
        if !precondition.meets_if_match(mod_revision) || !precondition.meets_if_none_match(mod_revision) {
            return Err(Failure::from(Failed::Precondition).at(seen.revision));
        }
    }
    expiry::lease_for(call, key, ttl_s).await
}

pub(super) async fn delete(call: &Call<'_>) -> Answer {
    let key = key_of(call)?;
    let precondition = Precondition::of(&call.head.headers)?;
    let command = Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key.clone()),
        prev_kv: false,
    });
    let Written { revision, reply } =
        write_if(call, &precondition, &key, rpc!("KV/DeleteRange"), command).await?;
    let deleted = matches!(reply, Reply::DeleteRange(delete) if delete.deleted > 0);
    let body = json!({ "revision": revision, "deleted": deleted });
    Ok(json_response(StatusCode::OK, &body))
}

/// The response to a write that returns nothing but its revision.
pub(super) fn with_revision(revision: Revision) -> Response<Body> {
    json_response(StatusCode::OK, &json!({ "revision": revision }))
}

pub(super) fn empty_key() -> Failure {
    Failure::invalid("the key is empty; check that its variable is set")
}

/// The key is in the path, or in the parameter `key`, which proxies do not rewrite.
fn key_of(call: &Call<'_>) -> Result<Bytes, Failure> {
    let key = match call.query.bytes("key") {
        Some(_) if !call.name.is_empty() => {
            return Err(Failure::invalid(
                "both the path and the parameter `key` name a key; remove one",
            ));
        }
        Some(key) => key,
        None => call.name.clone(),
    };
    if key.is_empty() { Err(empty_key()) } else { Ok(key) }
}

async fn write_if(
    call: &Call<'_>,
    precondition: &Precondition,
    key: &[u8],
    method: Rpc,
    command: Command,
) -> Result<Written, Failure> {
    let Written { revision, reply } = call.write(method, precondition.guard(key, command)).await?;
    match precondition.guarded_reply(reply) {
        Some(reply) => Ok(Written { revision, reply }),
        None => Err(Failure::from(Failed::Precondition).at(revision)),
    }
}
