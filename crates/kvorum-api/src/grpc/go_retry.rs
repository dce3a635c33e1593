//! Makes etcd's Go client retry calls that can succeed later:
//!
//! - Calls that a site refuses between its seal and the [end of its connections](crate::replica::demotion). Otherwise a
//!   switchover would fail `Mutex.Lock` and `Mutex.Unlock`.
//! - Calls that have waited in vain for a leader, but still have time. The client retries those at etcd too.
//!
//! That client retries a write only after `Unavailable` with one of two texts, which mean that the call was never sent
//! (`isSafeRetryMutableRPC` in `client/v3/retry.go`). Invariant: only a call that was not applied gets such a text.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response};
use kvorum_port::RefusedStream;
use kvorum_proto::{Outcome, Reason};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::context::{header, requires_leader, timeout_of};
use crate::replica::handle::ReplicaHandle;

const NEVER_SENT: &str = "there is no connection available";
/// The client makes 100 attempts, 25 ms apart. With this delay of each, they outlast a slow switchover.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// Whether a request comes from etcd's Go client, which states its version in each call.
pub(super) fn is_from_go_client(headers: &HeaderMap) -> bool {
    header(headers, "client-api-version").is_some()
}

/// Whether a call of the Go client is willing to wait for a leader for longer than one attempt can.
#[cold]
pub(super) fn is_patient(headers: &HeaderMap, replica: &ReplicaHandle) -> bool {
    is_from_go_client(headers)
        && !requires_leader(headers)
        && timeout_of(headers).is_none_or(|timeout| timeout > replica.request_timeout())
}

/// The refusal of a call that has not reached its service. The Go client retries it on its next connection.
pub(super) fn never_sent() -> Response<Body> {
    Outcome::NotApplied
        .mark(Status::unavailable(NEVER_SENT))
        .into_http()
}

/// Changes a refusal into one that the Go client retries, if that is safe. Other responses pass unchanged.
pub(super) async fn inviting_retry(mut response: Response<Body>) -> Response<Body> {
    // gRPC itself retries a refused stream.
    if response.extensions().get::<RefusedStream>().is_some()
        || !Status::from_header_map(response.headers()).is_some_and(|status| may_be_retried(&status))
    {
        return response;
    }
    let headers = response.headers_mut();
    headers.insert("grpc-status", HeaderValue::from(Code::Unavailable as i32));
    headers.insert("grpc-message", HeaderValue::from_static(NEVER_SENT));
    tokio::time::sleep(REFUSAL_DELAY).await;
    response
}

fn may_be_retried(status: &Status) -> bool {
    Outcome::of(status) == Some(Outcome::NotApplied)
        && (status.code() == Code::Unavailable || Reason::of(status) == Some(Reason::WritesElsewhere))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::WriteError;

    #[tokio::test]
    async fn only_a_write_that_was_not_applied_and_can_succeed_is_retried() {
        let sealed = Reason::WritesElsewhere.refusal(Code::FailedPrecondition, "sealed");
        for (status, is_retried) in [
            (Outcome::NotApplied.mark(sealed), true),
            (WriteError::LeaderChanged.into(), true),
            (WriteError::TimedOut.into(), false),
            (WriteError::LeaderLost.into(), false),
            (
                WriteError::Refused(kvorum_model::Error::PermissionDenied).into(),
                false,
            ),
        ] {
            let response = inviting_retry(status.into_http()).await;
            let sent = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(
                (sent.code(), sent.message()) == (Code::Unavailable, NEVER_SENT),
                is_retried,
                "{sent:?}"
            );
        }
    }
}
