//! What etcd's Lock and Election services share: their way to [`kvorum_api::locks`], the lease of a request that names none,
//! and etcd's form of their errors.

use bytes::Bytes;
use kvorum_api::context::Context;
use kvorum_api::grpc::patience::Patience;
use kvorum_api::locks::{Acquired, Bid, LockName, NotAcquired, Obstacle, Queue};
use kvorum_api::member::MemberApi;
use kvorum_model::Command;
use kvorum_proto::site_claim::JUST_SWITCHED;
use kvorum_proto::{OUTCOME, Outcome, REASON};
use tonic::{Code, Request, Status};

use crate::EtcdLease;

/// TTL of the lease that is created if a request has no lease, in seconds.
const LEASE_TTL_S: i64 = 60;

/// The caller of a lock or election request.
pub(crate) struct Caller {
    api: MemberApi,
    context: Context,
    patience: Patience,
}

impl Caller {
    pub(crate) fn of<T>(api: &MemberApi, request: &Request<T>) -> Result<Caller, Status> {
        let context = Context {
            // The caller's deadline is the `patience`, which covers all steps.
            deadline: api.handle.deadline(None),
            // A session's number stands for one write, and these requests may make several.
            session: None,
            needs_voter: true,
            ..Context::of(request, &api.handle)?
        };
        Ok(Caller {
            api: api.clone(),
            context,
            patience: Patience::of(request),
        })
    }

    pub(crate) async fn enter(&self, name: &[u8]) -> Result<Queue, Obstacle> {
        Queue::enter(&self.api, &self.context, self.patience, LockName::new(name)).await
    }

    /// Waits for a lock or a leadership. `lease` 0 asks for a new lease. Returns the lease, too. `subject` begins etcd's errors.
    pub(crate) async fn acquire(
        &self,
        subject: &str,
        name: &[u8],
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<(Acquired, i64), Status> {
        let failed = |NotAcquired { obstacle, outcome }| outcome.mark(status_of(subject, obstacle));
        let queue = self.enter(name).await;
        let queue = queue.map_err(|obstacle| failed(obstacle.not_applied()))?;

        let mut bid = Bid {
            lease,
            value,
            wait: None,
        };
        if lease == 0 {
            bid.lease = self.new_lease_id();
            Box::pin(self.grant_for(bid.lease, &queue.first_write(&bid))).await?;
        }
        let used = bid.lease;
        match queue.acquire(bid).await {
            Ok(acquired) => Ok((acquired, used)),
            Err(failure) => Err(after_grant(lease, failed(failure))),
        }
    }

    pub(crate) fn new_lease_id(&self) -> i64 {
        EtcdLease::of(self.api.clone()).choose(&self.context)
    }

    /// Grants the lease that `write` needs, unless that write is bound to fail.
    pub(crate) async fn grant_for(&self, id: i64, write: &Command) -> Result<(), Status> {
        let grant = async {
            self.api.check_write(&self.context, write).await?;
            let ttl_s = LEASE_TTL_S;
            self.api
                .write(&self.context, Command::LeaseGrant { id, ttl_s })
                .await
        };
        let granted = self.patience.wait_for(&self.api, grant).await;
        let granted = granted.map_err(|status| Outcome::Unknown.mark(status))?;
        granted.map(drop).map_err(|error| step_failed(error.into()))
    }
}

/// The error of a request that has asked for `lease`. If that is 0, the request has granted a lease, which stays until it expires.
pub(crate) fn after_grant(lease: i64, status: Status) -> Status {
    match lease {
        0 => Outcome::Unknown.mark(status),
        _ => status,
    }
}

/// etcd's error for an obstacle. `subject` is `mutex` or `election`.
pub(crate) fn status_of(subject: &str, obstacle: Obstacle) -> Status {
    match obstacle {
        Obstacle::Step(status) => step_failed(status),
        Obstacle::Interrupted(status) => status,
        Obstacle::KeyDeleted => Status::unknown(format!("{subject}: session is expired")),
        Obstacle::Held(_) => Status::unknown(format!("{subject}: Locked by another session")),
    }
}

/// Converts the error of an internal call as etcd does: every code except `Cancelled` and `DeadlineExceeded` becomes
/// `Unknown`.
pub(crate) fn step_failed(status: Status) -> Status {
    let code = match status.code() {
        code @ (Code::Cancelled | Code::DeadlineExceeded) => code,
        _ => Code::Unknown,
    };
    let mut failed = Status::new(code, status.message());
    for name in [OUTCOME, REASON, JUST_SWITCHED] {
        if let Some(value) = status.metadata().get(name) {
            failed.metadata_mut().insert(name, value.clone());
        }
    }
    failed
}
