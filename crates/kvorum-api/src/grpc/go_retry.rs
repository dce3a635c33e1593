//! Makes etcd's Go client retry calls that can succeed later:
//!
//! - Calls that a site refuses between its seal and the [end of its connections](crate::replica::demotion). Otherwise a
//!   switchover would fail `Mutex.Lock` and `Mutex.Unlock`.
//! - Writes that are refused for lack of a leader, unless they have asked for that with `WithRequireLeader`.
//! - Writes at a member that waits for its cluster or its data. The client keeps such a member among its endpoints.
//!
//! Each request is judged by its own headers, because a connection also carries health checks, or the other clients of a proxy.
//!
//! That client retries a write only after `Unavailable` with one of two texts, which mean that the call was never sent
//! (`isSafeRetryMutableRPC` in `client/v3/retry.go`). Invariant: only a call that was not applied gets such a text.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response};
use kvorum_proto::{EtcdError, Outcome, Reason};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::context::{header, requires_leader, timeout_of};
use crate::methods::{MethodInfo, Shape};
use crate::port::RefusedStream;
use crate::replica::handle::ReplicaHandle;

const NEVER_SENT: &str = "there is no connection available";
/// The client makes 100 attempts, 25 ms apart. With this delay of each, they outlast a slow switchover.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// The version that etcd's Go client states in each call; `None` for other clients.
#[inline]
pub(super) fn client_version(headers: &HeaderMap) -> Option<&HeaderValue> {
    header(headers, "client-api-version")
}

/// Whether a call of the Go client is willing to wait for a leader for longer than one attempt can.
#[cold]
pub(super) fn is_patient(headers: &HeaderMap, replica: &ReplicaHandle) -> bool {
    client_version(headers).is_some()
        && !requires_leader(headers)
        && timeout_of(headers).is_none_or(|timeout| timeout > replica.request_timeout())
}

/// The refusal of a call that has not reached its service. The Go client retries it on its next connection.
pub(super) fn never_sent() -> Response<Body> {
    Outcome::NotApplied
        .mark(Status::unavailable(NEVER_SENT))
        .into_http()
}

/// The refusal of a member that serves nothing yet. The client retries a read by itself, so that keeps the member's reason.
#[cold]
pub(super) fn refuse_unserved(method: &MethodInfo, headers: &HeaderMap, refusal: Status) -> Response<Body> {
    let is_go_write = client_version(headers).is_some() && method.is_write && method.shape == Shape::Unary;
    match is_go_write && Retried::Temporary.includes(&refusal) {
        true => never_sent(),
        false => refusal.into_http(),
    }
}

/// Which refusals of a call the client is invited to retry.
#[derive(Clone, Copy, Debug)]
enum Retried {
    Nothing,
    /// etcd's errors for a missing or changed leader. Other errors keep their texts, which tell the operator the cause.
    LeaderErrors,
    /// All that can pass, such as that of a member that has had no leader since its start.
    Temporary,
    /// Also the refusal of a site that is no longer the primary.
    Switchover,
}

impl Retried {
    fn includes(self, status: &Status) -> bool {
        let is_temporary = status.code() == Code::Unavailable;
        let can_succeed = match self {
            Retried::Nothing => false,
            Retried::LeaderErrors => {
                let errors = [EtcdError::NoLeader, EtcdError::LeaderChanged];
                is_temporary && errors.into_iter().any(|error| error.is_in(status.message()))
            }
            Retried::Temporary => is_temporary,
            Retried::Switchover => is_temporary || Reason::of(status) == Some(Reason::WritesElsewhere),
        };
        can_succeed && Outcome::of(status) == Some(Outcome::NotApplied)
    }
}

/// A call of etcd's Go client that is in progress.
pub(super) struct GoCall {
    replica: ReplicaHandle,
    retried: Retried,
}

impl GoCall {
    /// The headers are read only while there is no leader. If a write requires a leader and loses it later, its retry gets the error.
    #[inline]
    pub fn new(method: &MethodInfo, headers: &HeaderMap, replica: &ReplicaHandle) -> GoCall {
        let lacks_leader = replica.leader() == 0;
        let is_write = method.is_write && method.shape == Shape::Unary;
        let retried = if !is_write || (lacks_leader && requires_leader(headers)) {
            Retried::Nothing
        } else if lacks_leader && is_patient(headers, replica) {
            Retried::Temporary
        } else {
            Retried::LeaderErrors
        };
        GoCall {
            replica: replica.clone(),
            retried,
        }
    }

    /// Changes a refusal into one that the Go client retries, if that is safe. Other responses pass unchanged.
    pub async fn inviting_retry(self, mut response: Response<Body>) -> Response<Body> {
        let retried = match self.replica.is_handing_over() {
            true => Retried::Switchover,
            false => self.retried,
        };
        // gRPC itself retries a refused stream.
        if response.extensions().get::<RefusedStream>().is_some()
            || !Status::from_header_map(response.headers()).is_some_and(|status| retried.includes(&status))
        {
            return response;
        }
        let headers = response.headers_mut();
        headers.insert("grpc-status", HeaderValue::from(Code::Unavailable as i32));
        headers.insert("grpc-message", HeaderValue::from_static(NEVER_SENT));
        // A write with a leader error has waited in the replica already, and may be close to its deadline.
        if !matches!(retried, Retried::LeaderErrors) {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::{Cause, RequestError};

    #[test]
    fn only_a_write_that_was_not_applied_and_can_succeed_is_retried() {
        let sealed = Reason::WritesElsewhere.refusal(Code::FailedPrecondition, "sealed");
        let kinds = [Retried::LeaderErrors, Retried::Temporary, Retried::Switchover];
        for (status, expected) in [
            (Outcome::NotApplied.mark(sealed), [false, false, true]),
            (Cause::Stopped.not_applied().into(), [false, true, true]),
            (Cause::NoLeader.not_applied().into(), [true; 3]),
            (Cause::LeaderChanged.not_applied().into(), [true; 3]),
            (Cause::LeaderChanged.in_doubt().into(), [false; 3]),
            (Cause::TimedOut.in_doubt().into(), [false; 3]),
            (Cause::LeaderLost.in_doubt().into(), [false; 3]),
            (Cause::Stopped.in_doubt().into(), [false; 3]),
            (
                RequestError::refused(kvorum_model::Error::PermissionDenied).into(),
                [false; 3],
            ),
        ] {
            assert_eq!(kinds.map(|kind| kind.includes(&status)), expected, "{status:?}");
        }
    }
}
