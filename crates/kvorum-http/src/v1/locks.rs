//! Takes and releases the locks of etcd's Lock service, which `kvorum lock` and etcd's client libraries use too.
//!
//! The time to wait is no deadline for that call. A request gives up only after it has read that another caller holds the lock,
//! so a slow disk never makes a free lock look held. It reports "not applied" only after it has read that its key has left the queue.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::admission::Admission;
use kvorum_api::replica::need::Need;
use kvorum_model::{KeyRange, KeyValue, RangeRequest, Revision, SortOrder, SortTarget};
use kvorum_proto::Outcome;
use kvorum_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::metadata::MetadataValue;

use super::call::{Call, read};
use super::keys::with_revision;
use super::leases::LeaseId;
use super::{Answer, Failure, Kind, json};
use crate::answers::in_json_text;

/// Interval at which a request reads the queue after its time to wait has passed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a request that has given up waits for the deletion of its key.
const WITHDRAWAL_PATIENCE: Duration = Duration::from_secs(2);

/// One caller's place in the queue of a lock.
struct Place {
    lease: LeaseId,
    /// The keys of all contenders.
    queue: KeyRange,
    key: Bytes,
}

impl Place {
    fn of(call: &Call<'_>) -> Result<Place, Failure> {
        if call.name.is_empty() {
            return Err(Failure::invalid(
                "the name of the lock is empty; check that its variable is set",
            ));
        }
        let lease = LeaseId::in_query(&call.query)?.ok_or_else(|| {
            Failure::invalid("`lease` is missing; get one from POST /v1/leases, and add ?lease=ID")
        })?;
        let prefix = [&call.name[..], b"/"].concat();
        // etcd's clients name the key after the lease, as Go prints a signed number.
        let sign = if lease.0 < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", lease.0.unsigned_abs());
        Ok(Place {
            lease,
            queue: KeyRange::prefix(&prefix),
            key: [&prefix, suffix.as_bytes()].concat().into(),
        })
    }
}

pub(super) async fn take(call: &Call<'_>) -> Answer {
    let place = Place::of(call)?;
    let wait = call.query.duration("wait")?.unwrap_or_default();
    let contender = Contender::admit(call, place, wait)
        .await
        .map_err(Failure::not_applied)?;

    // Without a leader, the request must fail rather than outlast its time to wait.
    let mut caller = call.caller();
    caller
        .metadata
        .insert("hasleader", MetadataValue::from_static("true"));
    let request = LockRequest {
        name: call.name.clone(),
        lease: contender.place.lease.0,
    };
    // The service takes the caller's key out of the queue when its call is dropped.
    let locked: LockResponse = tokio::select! {
        biased;
        locked = caller.unary(call.services, "/v3lockpb.Lock/Lock", request) => match locked {
            Ok(locked) => locked,
            Err(status) => return Err(contender.explain(status.into()).await),
        },
        obstacle = contender.give_up(wait) => return Err(contender.confirm_withdrawal(obstacle).await),
    };

    let revision = locked.header.unwrap_or_default().revision;
    let own = contender.own_key(revision).await.map_err(in_doubt)?;
    let token = own.ok_or_else(Failure::lease_not_found)?.create_revision;
    let key: String = json::field("key", &contender.place.key).collect();
    Ok(in_json_text(format!(
        r#"{{{key},"token":{token},"revision":{revision}}}"#
    )))
}

pub(super) async fn release(call: &Call<'_>) -> Answer {
    let request = UnlockRequest {
        key: Place::of(call)?.key,
    };
    let unlocked: UnlockResponse = call.grpc("/v3lockpb.Lock/Unlock", request).await?;
    Ok(with_revision(unlocked.header.unwrap_or_default().revision))
}

/// For a failure after which the caller's key may be in the queue.
fn in_doubt(failure: Failure) -> Failure {
    failure.with_outcome(Outcome::Unknown)
}

/// Reads the queue for a request, which may wait for longer than its token lives.
struct Contender<'a> {
    api: &'a MemberApi,
    admission: Admission,
    place: Place,
}

impl<'a> Contender<'a> {
    /// Refuses a request that cannot succeed, so that it need not join the queue.
    async fn admit(call: &Call<'a>, place: Place, wait: Duration) -> Result<Contender<'a>, Failure> {
        let api = call.api;
        api.handle.require(Need::STATE, call.context.deadline).await?;
        let contender = Contender {
            api,
            admission: api.admit(&call.context, place.queue.clone()).await?,
            place,
        };
        if wait.is_zero()
            && let Some(obstacle) = contender.obstacle().await?
        {
            return Err(obstacle);
        }
        Ok(contender)
    }

    /// Returns as soon as `wait` has passed and the caller cannot get the lock.
    async fn give_up(&self, wait: Duration) -> Failure {
        tokio::time::sleep(wait).await;
        let deadline = self.api.handle.deadline(None);
        let look = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let Some(obstacle) = self.obstacle().await? else {
                    continue;
                };
                // While the caller's key is still being written, its absence would prove nothing about its withdrawal.
                if obstacle.kind == Kind::LeaseNotFound || self.own_key(0).await?.is_some() {
                    return Ok(obstacle);
                }
                if Instant::now() >= deadline {
                    return Err(obstacle);
                }
            }
        };
        look.await.unwrap_or_else(in_doubt)
    }

    /// A key that stays in the queue would get the lock later, for a caller that has no reason to release it.
    async fn confirm_withdrawal(&self, obstacle: Failure) -> Failure {
        let is_withdrawn = async {
            loop {
                match self.own_key(0).await {
                    Ok(Some(_)) => tokio::time::sleep(POLL_INTERVAL / 5).await,
                    found => return found.is_ok(),
                }
            }
        };
        match tokio::time::timeout(WITHDRAWAL_PATIENCE, is_withdrawn).await {
            Ok(true) => obstacle,
            _ => in_doubt(obstacle),
        }
    }

    /// The service reports each loss of the caller's key as the end of its lease.
    async fn explain(&self, failure: Failure) -> Failure {
        if failure.kind == Kind::LeaseNotFound && self.has_lease().await.unwrap_or(false) {
            let text = "another request has deleted the caller's key from the queue of the lock; try again";
            return Failure::new(Kind::Unavailable, text);
        }
        failure
    }

    /// Why the caller cannot get the lock now.
    async fn obstacle(&self) -> Result<Option<Failure>, Failure> {
        let oldest = RangeRequest {
            range: self.place.queue.clone(),
            limit: 1,
            sort_order: SortOrder::Ascend,
            sort_target: SortTarget::Create,
            ..RangeRequest::default()
        };
        let Some(holder) = self.first_of(oldest).await?.filter(|kv| kv.key != self.place.key) else {
            return Ok(None);
        };
        if !self.has_lease().await? {
            return Ok(Some(Failure::lease_not_found()));
        }
        let text = format!(
            "the lock is held by the key {}; try again, or wait longer with ?wait=30s",
            String::from_utf8_lossy(&holder.key)
        );
        Ok(Some(Failure::new(Kind::LockHeld, text)))
    }

    async fn has_lease(&self) -> Result<bool, Failure> {
        let Place { lease, key, .. } = &self.place;
        Ok(self.api.lease_has_other_keys(lease.0, key).await?.is_some())
    }

    /// The caller's key at a revision that this member has applied; 0 means now.
    async fn own_key(&self, revision: Revision) -> Result<Option<KeyValue>, Failure> {
        let request = RangeRequest {
            range: KeyRange::point(self.place.key.clone()),
            revision,
            ..RangeRequest::default()
        };
        self.first_of(request).await
    }

    async fn first_of(&self, request: RangeRequest) -> Result<Option<KeyValue>, Failure> {
        let context = Context {
            local: request.revision > 0,
            ..self.admission.next_step(self.api)?
        };
        let request = RangeRequest {
            keys_only: true,
            ..request
        };
        Ok(read(self.api, &context, request).await?.seen.answer.kvs.pop())
    }
}
