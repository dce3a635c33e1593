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
use super::idempotency::Attempt;
use super::leases::LeaseId;
use super::{Answer, Failure, Kind, REVISION, Route, expiry};
use crate::answers::{holding, json_response};
use crate::bodies::Failed;
use crate::precondition::{Precondition, entity_tag};

/// How often a put with `ttl` is tried. An attempt fails if its lease is revoked or expires before the key is written.
const EXPIRING_ATTEMPTS: usize = 3;

pub(super) async fn get(call: &Call<'_>) -> Answer {
    call.query.allow_only(Route::Get.parameters())?;
    let precondition = Precondition::of_read(&call.head.headers)?;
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
    let put = |LeaseId(lease)| {
        Command::Put(PutRequest {
            key: key.clone(),
            value: value.clone(),
            lease,
            ..PutRequest::default()
        })
    };
    let Written { revision, .. } = match (call.query.ttl_s()?, LeaseId::in_query(&call.query)?) {
        (None, lease) => {
            let command = put(lease.unwrap_or(LeaseId::NONE));
            write_if(call, &precondition, &key, rpc!("KV/Put"), command).await?
        }
        // Boxed, so that the future of other puts stays small.
        (Some(ttl_s), None) => Box::pin(put_expiring(call, &precondition, &key, ttl_s, put)).await?,
        (Some(_), Some(_)) => return Err(Failure::invalid("both `ttl` and `lease` are given; remove one")),
    };

    let mut response = with_revision(revision);
    response.headers_mut().insert(ETAG, entity_tag(revision));
    Ok(response)
}

/// Finds a lease, and writes the command that `put` builds for it. The outcome of a failure describes the key, not the lease.
async fn put_expiring(
    call: &Call<'_>,
    precondition: &Precondition,
    key: &Bytes,
    ttl_s: i64,
    put: impl Fn(LeaseId) -> Command,
) -> Result<Written, Failure> {
    if let Some(attempt) = &call.attempt {
        return put_expiring_once(call, attempt, precondition, key, ttl_s, put).await;
    }
    // A put that is bound to fail must neither leave a lease nor renew that of the present value.
    check_precondition(call, precondition, key)
        .await
        .map_err(Failure::not_applied)?;
    let sample = precondition.guard(key, put(LeaseId::LONGEST));
    call.check_write(rpc!("KV/Put"), &sample).await?;

    for _ in 0..EXPIRING_ATTEMPTS {
        let lease = expiry::lease_for(call, key, ttl_s).await;
        let command = put(lease.map_err(Failure::not_applied)?);
        match write_if(call, precondition, key, rpc!("KV/Put"), command).await {
            Err(failure) if failure.kind == Kind::LeaseNotFound => {}
            written => return written,
        }
    }
    Err(lease_keeps_ending())
}

/// Like [`put_expiring`] under an idempotency key. The put is first proposed with a lease that does not exist. That makes all checks,
/// answers a retry and records a false precondition, before any lease is granted or renewed.
async fn put_expiring_once(
    call: &Call<'_>,
    attempt: &Attempt,
    precondition: &Precondition,
    key: &Bytes,
    ttl_s: i64,
    put: impl Fn(LeaseId) -> Command,
) -> Result<Written, Failure> {
    let mut lease = LeaseId::random();
    for _ in 0..=EXPIRING_ATTEMPTS {
        let command = precondition.guard(key, put(lease));
        if let Some(written) = call.try_write(attempt, rpc!("KV/Put"), command).await? {
            return unless_false(precondition, written);
        }
        lease = expiry::lease_for(&call.without_idempotency_key(), key, ttl_s).await?;
    }
    Err(lease_keeps_ending())
}

fn lease_keeps_ending() -> Failure {
    Failure::new(
        Kind::Unavailable,
        "the lease for the key keeps ending before the key is written; try again, or choose a longer `ttl`",
    )
}

/// Waits for a read barrier, and fails if the precondition is false then.
async fn check_precondition(
    call: &Call<'_>,
    precondition: &Precondition,
    key: &Bytes,
) -> Result<(), Failure> {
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
    Ok(())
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

fn key_of(call: &Call<'_>) -> Result<Bytes, Failure> {
    let key = call.path_or_parameter("key")?;
    if key.is_empty() { Err(empty_key()) } else { Ok(key) }
}

async fn write_if(
    call: &Call<'_>,
    precondition: &Precondition,
    key: &[u8],
    method: Rpc,
    command: Command,
) -> Result<Written, Failure> {
    let written = call.write(method, precondition.guard(key, command)).await?;
    unless_false(precondition, written)
}

/// The reply to a guarded command, or the failure of its precondition.
fn unless_false(
    precondition: &Precondition,
    Written { revision, reply }: Written,
) -> Result<Written, Failure> {
    match precondition.guarded_reply(reply) {
        Some(reply) => Ok(Written { revision, reply }),
        None => Err(Failure::from(Failed::Precondition).at(revision)),
    }
}
