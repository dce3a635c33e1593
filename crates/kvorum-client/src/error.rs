//! Errors of calls. Above all, they tell whether a write may have taken effect.

use bytes::Bytes;
use kvorum_proto::{EtcdError, Outcome, Reason};
use tonic::{Code, Status};

use crate::words::SPEAKS_TLS;

/// Why a call failed. The message is one line for people; programs use [`Error::kind`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The cluster refused the request, and nothing changed. Sending it again gives the same answer.
    #[error("{message}")]
    Rejected {
        /// The gRPC code.
        code: Code,
        /// The server's message.
        message: String,
    },
    /// The write may have taken effect, or may do so later: no answer came, or the answer says so. Only a read can
    /// tell.
    #[error("outcome unknown, the write may have been applied: {message}")]
    Unknown {
        /// The last error.
        message: String,
    },
    /// No server answered in time, and nothing changed. The same call may succeed later.
    #[error("{message}")]
    Unavailable {
        /// The last error, with the name of the server.
        message: String,
    },
    /// Changes that a watcher needs are compacted, so it would miss some. Read the present state, and watch from the
    /// revision after it, as [`Client::follow`](crate::Client::follow) does.
    ///
    /// A watcher also gets this error if its cluster was recreated or restored, which discards its whole history.
    #[error("{}; read the present state, then watch from the revision after it", missing_history(*.compact_revision))]
    Compacted {
        /// The oldest revision that can still be watched and read; 0 if the cluster has another history now.
        compact_revision: i64,
    },
    /// A [`Lease`](crate::Lease) of this client has ended. Get a new one.
    #[error("the lease is lost: it was revoked, or not renewed in time")]
    LeaseLost,
    /// A [`Guard`](crate::Guard) no longer holds its lock or leadership, and has changed nothing.
    #[error("the lock or leadership is lost: its key {} no longer exists", .key.escape_ascii())]
    LockLost {
        /// The guard's key.
        key: Bytes,
    },
    /// An endpoint or an option is malformed.
    #[error("{0}")]
    Config(String),
    /// The caller's destination of a snapshot cannot be written, as on a full disk.
    #[error("cannot write the snapshot: {0}")]
    Output(String),
    /// An answer is invalid: the server uses another protocol, or there is a bug.
    #[error("unexpected answer: {0}")]
    Protocol(String),
}

fn missing_history(compact_revision: i64) -> String {
    match compact_revision {
        0 => "cannot resume the watch: the cluster was recreated or restored, and has another history now"
            .to_owned(),
        _ => format!("cannot watch from there: changes before revision {compact_revision} are compacted"),
    }
}

impl Error {
    /// Whether the call may have changed something.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Error::Unknown { .. })
    }
}

/// What the answer to one attempt means for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Final: the server considered the request and refused it.
    Refused,
    /// Not applied; another attempt, perhaps elsewhere, may succeed.
    Retry,
    /// This server cannot carry it out, and changed nothing; another one may.
    Elsewhere,
    /// Not known: it may have been applied.
    Unknown,
    /// The session, or this number in it, has expired. This attempt was not executed.
    SessionExpired,
    /// The server does not have this method.
    Unimplemented,
}

/// Classifies the status of a failed attempt.
///
/// The trailer decides if there is one. Otherwise, a code is final only if servers return it before they append, or
/// identically at every replay. Any other code may hide an applied write.
pub(crate) fn judge(status: &Status) -> Verdict {
    if wants_tls(status) {
        return Verdict::Refused;
    }
    if was_not_processed(status) {
        return Verdict::Retry;
    }
    // This client created the status because the connection broke, for example because the server saw too many dropped
    // calls (`ResourceExhausted`). No code says anything about the request then.
    if std::error::Error::source(status).is_some() {
        return Verdict::Unknown;
    }
    if status.code() == Code::FailedPrecondition && Reason::of(status) == Some(Reason::SessionExpired) {
        return Verdict::SessionExpired;
    }
    if status.code() == Code::FailedPrecondition && EtcdError::NotLeader.is_in(status.message()) {
        return Verdict::Retry;
    }
    // A learner, or a member that is cut off from the others.
    if status.code() == Code::FailedPrecondition
        && (EtcdError::Learner.is_in(status.message()) || is_want_of_members(status))
    {
        return Verdict::Elsewhere;
    }
    let transient = matches!(
        status.code(),
        Code::Unavailable
            | Code::ResourceExhausted
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::DataLoss
    );
    match Outcome::of(status) {
        Some(Outcome::Unknown) => return Verdict::Unknown,
        Some(Outcome::NotApplied) if transient && code_passes(status) => return Verdict::Retry,
        Some(Outcome::NotApplied) => return Verdict::Refused,
        None => {}
    }
    match status.code() {
        Code::Unimplemented => Verdict::Unimplemented,
        Code::ResourceExhausted if code_passes(status) => Verdict::Retry,
        Code::ResourceExhausted => Verdict::Refused,
        _ if transient => Verdict::Unknown,
        _ => Verdict::Refused,
    }
}

/// Whether the transport proves that no server has processed the request. That is common when a server closes its
/// connections gracefully, as after a switchover or at a shutdown.
fn was_not_processed(status: &Status) -> bool {
    causes(status).any(|cause| {
        if let Some(error) = cause.downcast_ref::<h2::Error>() {
            // RFC 9113, 8.7. h2 reports a GOAWAY only to the streams above the last one that the server has accepted.
            return match error.reason().filter(|_| error.is_remote()) {
                Some(h2::Reason::NO_ERROR) => error.is_go_away(),
                Some(h2::Reason::REFUSED_STREAM) => error.is_reset(),
                _ => false,
            };
        }
        // The request was still queued when its connection closed, or the channel could not reconnect for it.
        cause.downcast_ref().is_some_and(hyper::Error::is_canceled) || cause.is::<tonic::ConnectError>()
    })
}

/// Whether a change was refused because too few members run.
pub(crate) fn is_want_of_members(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::TooFewMembers)
}

/// Overload is temporary. A full store, too many sessions or an oversize message are not.
fn code_passes(status: &Status) -> bool {
    status.code() != Code::ResourceExhausted || EtcdError::TooManyRequests.is_in(status.message())
}

/// The final error of a refused request.
pub(crate) fn rejected(status: &Status) -> Error {
    Error::Rejected {
        code: status.code(),
        message: describe(status),
    }
}

/// One line about a status: the server's message, or what broke the connection.
pub(crate) fn describe(status: &Status) -> String {
    if wants_tls(status) {
        return format!("{SPEAKS_TLS}: write the endpoint as https://HOST:PORT");
    }
    let text = broken_by(status).unwrap_or_else(|| match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    });
    text.lines().collect::<Vec<_>>().join(" ")
}

/// The deepest cause of a broken connection; `None` if a server answered.
fn broken_by(status: &Status) -> Option<String> {
    causes(status).last().map(ToString::to_string)
}

/// The errors of the transport that have led to a status, the deepest one last.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
}

/// Whether a server closed the connection because the client used plaintext. Nothing was executed.
fn wants_tls(status: &Status) -> bool {
    broken_by(status).is_some_and(|cause| Reason::TlsNeeded.is_in(&cause))
}

/// The services of locks and elections report every failed step as `Unknown`. This restores the code from the message.
pub(crate) fn restored(status: Status) -> Status {
    // A broken connection has this code, too, but also a cause.
    if status.code() != Code::Unknown || std::error::Error::source(&status).is_some() {
        return status;
    }
    const PASSING: [EtcdError; 5] = [
        EtcdError::TimedOut,
        EtcdError::NoLeader,
        EtcdError::LeaderChanged,
        EtcdError::Stopped,
        EtcdError::TooManyRequests,
    ];
    let passes = PASSING.iter().any(|error| error.is_in(status.message()));
    let code = if passes {
        Code::Unavailable
    } else {
        Code::FailedPrecondition
    };
    Status::with_metadata(code, status.message(), status.metadata().clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_proto::Outcome::NotApplied;

    #[track_caller]
    fn check(code: Code, message: &str, outcome: Option<Outcome>, expected: Verdict) {
        let status = Status::new(code, message);
        let status = match outcome {
            Some(outcome) => outcome.mark(status),
            None => status,
        };
        assert_eq!(judge(&status), expected, "{code:?} {message}");
    }

    #[test]
    fn a_broken_connection_refuses_nothing() {
        for code in [
            Code::ResourceExhausted,
            Code::PermissionDenied,
            Code::Unimplemented,
        ] {
            let mut status = Status::new(code, "connection error received: too_many_resets");
            assert_ne!(judge(&status), Verdict::Unknown, "{code:?}");
            status.set_source(std::sync::Arc::new(std::io::Error::other("too_many_resets")));
            assert_eq!(judge(&status), Verdict::Unknown, "{code:?}");
        }
    }

    #[test]
    fn another_server_may_do_what_a_learner_or_a_lone_member_cannot() {
        for text in [
            "etcdserver: rpc not supported for learner",
            "kvorum: too few members answer for this change; b: no answer",
        ] {
            check(
                Code::FailedPrecondition,
                text,
                Some(NotApplied),
                Verdict::Elsewhere,
            );
        }
    }

    #[test]
    fn the_trailer_decides_and_doubt_means_unknown() {
        check(
            Code::Unavailable,
            "etcdserver: no leader",
            Some(NotApplied),
            Verdict::Retry,
        );
        check(Code::Unavailable, "etcdserver: no leader", None, Verdict::Unknown);
        check(
            Code::Unavailable,
            "etcdserver: request timed out",
            Some(Outcome::Unknown),
            Verdict::Unknown,
        );
        check(Code::DeadlineExceeded, "", None, Verdict::Unknown);
        check(
            Code::InvalidArgument,
            "etcdserver: key is not provided",
            Some(NotApplied),
            Verdict::Refused,
        );
        check(
            Code::InvalidArgument,
            "etcdserver: key is not provided",
            None,
            Verdict::Refused,
        );
        check(
            Code::ResourceExhausted,
            "etcdserver: too many requests",
            None,
            Verdict::Retry,
        );
        check(
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
            None,
            Verdict::Refused,
        );
        check(
            Code::FailedPrecondition,
            "kvorum: session expired; outcome unknown",
            Some(Outcome::Unknown),
            Verdict::SessionExpired,
        );
        check(
            Code::FailedPrecondition,
            "etcdserver: not leader",
            None,
            Verdict::Retry,
        );
        check(
            Code::Unimplemented,
            "unknown service",
            None,
            Verdict::Unimplemented,
        );
    }
}
