//! Takes and releases the locks of etcd's Lock service, which `kvorum lock` and etcd's client libraries use too.
//!
//! The time to wait is no deadline for that call. A request gives up only after it has read that another caller holds the lock,
//! so a slow disk never makes a free lock look held.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::grpc::context::Context;
use kvorum_model::{KeyRange, RangeRequest, Revision, SortOrder, SortTarget};
use kvorum_proto::Outcome;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::metadata::MetadataValue;

use super::call::{Call, read, with_new_deadline};
use super::keys::with_revision;
use super::leases::LeaseId;
use super::{Answer, Failure, Kind, json};
use crate::answers::in_json_text;

/// Interval at which a request looks for another holder after its time to wait has passed.
const HOLDER_POLL: Duration = Duration::from_millis(100);

/// One caller's place in the queue of a lock.
struct Contender {
    lease: LeaseId,
    /// The prefix of the keys of all contenders.
    prefix: Bytes,
    key: Bytes,
}

impl Contender {
    fn of(call: &Call<'_>) -> Result<Contender, Failure> {
        if call.name.is_empty() {
            return Err(Failure::invalid(
                "the name of the lock is empty; check that its variable is set",
            ));
        }
        let lease = LeaseId::in_query(&call.query)?.ok_or_else(|| {
            Failure::invalid("`lease` is missing; get one from POST /v1/leases, and add ?lease=ID")
        })?;
        let prefix = Bytes::from([&call.name[..], b"/"].concat());
        // etcd's clients name the key after the lease, as Go prints a signed number.
        let sign = if lease.0 < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", lease.0.unsigned_abs());
        Ok(Contender {
            lease,
            key: [&prefix, suffix.as_bytes()].concat().into(),
            prefix,
        })
    }
}

pub(super) async fn take(call: &Call<'_>) -> Answer {
    let contender = Contender::of(call)?;
    let wait = call.query.duration("wait")?.unwrap_or_default();
    if wait.is_zero() {
        // A request that cannot succeed need not join the queue.
        refuse_if_held(call, &contender).await?;
    }

    // Without a leader, the request must fail rather than outlast its time to wait.
    let mut caller = call.caller()?;
    caller
        .metadata
        .insert("hasleader", MetadataValue::from_static("true"));
    let request = LockRequest {
        name: call.name.clone(),
        lease: contender.lease.0,
    };
    // The service takes the caller's key out of the queue when its call is dropped.
    let locked: LockResponse = tokio::select! {
        biased;
        locked = caller.unary(call.services, "/v3lockpb.Lock/Lock", request) => locked?,
        failure = give_up(call, &contender, wait) => return Err(failure),
    };

    let revision = locked.header.unwrap_or_default().revision;
    let token = fencing_token(call, &contender, revision).await;
    let token = token.map_err(|failure| failure.with_outcome(Outcome::Unknown))?;
    let key: String = json::field("key", &contender.key).collect();
    Ok(in_json_text(format!(
        r#"{{{key},"token":{token},"revision":{revision}}}"#
    )))
}

pub(super) async fn release(call: &Call<'_>) -> Answer {
    let request = UnlockRequest {
        key: Contender::of(call)?.key,
    };
    let unlocked: UnlockResponse = call.grpc("/v3lockpb.Lock/Unlock", request).await?;
    Ok(with_revision(unlocked.header.unwrap_or_default().revision))
}

/// Returns as soon as `wait` has passed and another caller holds the lock.
async fn give_up(call: &Call<'_>, contender: &Contender, wait: Duration) -> Failure {
    tokio::time::sleep(wait.max(HOLDER_POLL)).await;
    loop {
        match refuse_if_held(call, contender).await {
            Ok(()) => tokio::time::sleep(HOLDER_POLL).await,
            Err(failure) if failure.kind == Kind::LockHeld => return failure,
            // The caller's key may stay in the queue if the cluster is in trouble.
            Err(failure) => return failure.with_outcome(Outcome::Unknown),
        }
    }
}

async fn refuse_if_held(call: &Call<'_>, contender: &Contender) -> Result<(), Failure> {
    let context = Context {
        local: false,
        ..with_new_deadline(call.core, &call.context)
    };
    let oldest = RangeRequest {
        range: KeyRange::prefix(&contender.prefix),
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        keys_only: true,
        ..RangeRequest::default()
    };
    let seen = read(call.core, &context, oldest).await?.seen;
    match seen.answer.kvs.first().filter(|kv| kv.key != contender.key) {
        Some(holder) => {
            let text = format!(
                "the lock is held by the key {}; try again, or wait longer with ?wait=30s",
                String::from_utf8_lossy(&holder.key)
            );
            Err(Failure::new(Kind::LockHeld, text).at(seen.revision))
        }
        None => Ok(()),
    }
}

/// The `create_revision` of the caller's key, which held the lock at `revision`.
async fn fencing_token(
    call: &Call<'_>,
    contender: &Contender,
    revision: Revision,
) -> Result<Revision, Failure> {
    // This member has applied that revision.
    let context = Context {
        local: true,
        ..with_new_deadline(call.core, &call.context)
    };
    let request = RangeRequest {
        range: KeyRange::point(contender.key.clone()),
        revision,
        ..RangeRequest::default()
    };
    let mut found = read(call.core, &context, request).await?.seen.answer.kvs;
    let own = found.pop().ok_or_else(Failure::lease_not_found)?;
    Ok(own.create_revision)
}
