//! Takes, inspects and releases the [locks](kvorum_api::locks) that `kvorum lock`, `kvorum elect` and etcd's clients use too.

use std::time::Instant;

use bytes::Bytes;
use http::StatusCode;
use kvorum_api::context::Context;
use kvorum_api::grpc::patience::Patience;
use kvorum_api::locks::{Bid, Freshness, LockName, NotAcquired, Obstacle, Queue};
use kvorum_api::rpc;
use kvorum_model::{Command, DeleteRangeRequest, KeyRange, Reply};
use serde_json::json;

use super::call::{Call, Written};
use super::leases::LeaseId;
use super::{Answer, Failure, Kind, REVISION, json};
use crate::answers::{holding, in_json_text, json_response};

pub(super) async fn take(call: &Call<'_>, value: Bytes) -> Answer {
    let (name, LeaseId(lease)) = (name_of(call)?, lease_of(call)?);
    let key = name.key_of(lease);
    let bid = Bid {
        lease,
        value: Some(value).filter(|value| !value.is_empty()),
        wait: Some(call.query.duration("wait")?.unwrap_or_default()),
    };
    // Without a leader, the request must fail rather than outlast its time to wait.
    let context = Context {
        require_leader: true,
        ..call.context.clone()
    };

    let counted = call.api.metrics.begin_call(rpc!("Lock/Lock"));
    let acquired = match enter(call, &context, name).await {
        Ok(queue) => Box::pin(queue.acquire(bid)).await,
        Err(obstacle) => Err(obstacle.not_applied()),
    };
    let acquired = match acquired {
        Ok(acquired) => counted.end(Ok(acquired))?,
        Err(NotAcquired { obstacle, outcome }) => {
            let failure = match obstacle {
                Obstacle::Step(status) | Obstacle::Interrupted(status) => counted.fail(status).into(),
                // These count as canceled, like the call of a gRPC client that stops waiting.
                _ if matches!(call.api.lease_has_other_keys(lease, &key).await, Ok(None)) => {
                    Failure::lease_not_found()
                }
                obstacle => Failure::from(obstacle),
            };
            return Err(failure.with_outcome(outcome));
        }
    };

    let key: String = json::field("key", &key).collect();
    Ok(in_json_text(format!(
        r#"{{{key},"token":{},"revision":{}}}"#,
        acquired.place.create_revision, acquired.revision
    )))
}

pub(super) async fn inspect(call: &Call<'_>) -> Answer {
    let name = name_of(call)?;
    let freshness = match call.context.local {
        true => Freshness::Since(0),
        false => Freshness::Current,
    };
    let read = async {
        let queue = enter(call, &call.context, name).await?;
        queue.within(async { Ok(queue.holder(freshness).await?) }).await
    };
    let counted = call.api.metrics.begin_call(rpc!("Election/Leader"));
    let holder = match Box::pin(read).await {
        Ok(holder) => counted.end(Ok(holder))?,
        Err(Obstacle::Step(status) | Obstacle::Interrupted(status)) => {
            return Err(counted.fail(status).into());
        }
        Err(obstacle) => return Err(obstacle.into()),
    };
    let Some(record) = &holder.record else {
        return Err(Failure::new(Kind::NotFound, "nobody holds the lock").at(holder.revision));
    };

    let mut body = String::from("{");
    body.extend(json::field("key", &record.key));
    body += ",";
    body.extend(json::field("value", &record.value));
    if record.lease != 0 {
        body += &format!(r#","lease":"{}""#, LeaseId(record.lease));
    }
    body += &format!(
        r#","token":{},"waiters":{},"revision":{}}}"#,
        record.create_revision, holder.waiters, holder.revision
    );
    let mut response = in_json_text(body);
    response.headers_mut().insert(REVISION, holder.revision.into());
    Ok(holding(response, holder.held))
}

pub(super) async fn release(call: &Call<'_>) -> Answer {
    let (name, LeaseId(lease)) = (name_of(call)?, lease_of(call)?);
    let key = name.key_of(lease);
    let was_oldest = Box::pin(is_oldest(call, name, &key)).await;

    let command = Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key),
        prev_kv: false,
    });
    let Written { revision, reply } = call.write(rpc!("Lock/Unlock"), command).await?;
    let held = match reply {
        Reply::DeleteRange(delete) if delete.deleted > 0 => was_oldest,
        _ => Some(false),
    };
    let mut body = json!({ "revision": revision });
    if let Some(held) = held {
        body["held"] = held.into();
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// `None` if the queue cannot be read. That must not keep a caller from releasing its lock, so half of the time is left for that.
async fn is_oldest(call: &Call<'_>, name: LockName, key: &Bytes) -> Option<bool> {
    let read = async {
        let queue = enter(call, &call.context, name).await.ok()?;
        Some(queue.oldest().await.ok()?.is_some_and(|oldest| oldest.key == key))
    };
    let time_left = call.context.deadline.saturating_duration_since(Instant::now());
    tokio::time::timeout(time_left / 2, read).await.ok()?
}

async fn enter(call: &Call<'_>, context: &Context, name: LockName) -> Result<Queue, Obstacle> {
    Queue::enter(call.api, context, Patience::of_headers(&call.head.headers), name).await
}

fn name_of(call: &Call<'_>) -> Result<LockName, Failure> {
    match call.path_or_parameter("name")? {
        name if name.is_empty() => Err(Failure::invalid(
            "the name of the lock is empty; check that its variable is set",
        )),
        name => Ok(LockName::new(&name)),
    }
}

fn lease_of(call: &Call<'_>) -> Result<LeaseId, Failure> {
    LeaseId::in_query(&call.query)?.ok_or_else(|| {
        Failure::invalid("`lease` is missing; get one from POST /v1/leases, and add ?lease=ID")
    })
}

impl From<Obstacle> for Failure {
    fn from(obstacle: Obstacle) -> Failure {
        match obstacle {
            Obstacle::Step(status) | Obstacle::Interrupted(status) => status.into(),
            Obstacle::KeyDeleted => Failure::new(
                Kind::Unavailable,
                "another request has deleted the caller's key from the queue of the lock; try again",
            ),
            Obstacle::Held(holder) => {
                let text = format!(
                    "the lock is held by the key {}; try again, or wait longer with ?wait=30s",
                    String::from_utf8_lossy(&holder.key)
                );
                let key: String = json::field("key", &holder.key).collect();
                let holder = format!(r#"{{{key},"token":{}}}"#, holder.create_revision);
                Failure::new(Kind::LockHeld, text).with_field("holder", holder)
            }
        }
    }
}
