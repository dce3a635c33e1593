//! The errors of this API: an HTTP status, a stable code, a message with advice, and the outcome of a write.

use std::fmt::Display;

use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use kvorum_api::errors::RequestError;
use kvorum_api::excerpt::bounded;
use kvorum_api::json_text::escaped;
use kvorum_model::Revision;
use kvorum_proto::{EtcdError, OUTCOME, Outcome, Reason};
use tonic::body::Body;
use tonic::{Code, Status};

use super::REVISION;
use crate::answers::in_json_text;
use crate::bodies::Failed;

/// What a client can do about an error follows from its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Invalid,
    FutureRevision,
    AuthenticationOff,
    Unauthenticated,
    PermissionDenied,
    NotFound,
    LeaseNotFound,
    NoSuchRoute,
    MethodNotAllowed,
    BodyLate,
    LockHeld,
    Compacted,
    ConditionFailed,
    TooLarge,
    Misdirected,
    KeyReused,
    Overloaded,
    Internal,
    Unavailable,
    NotPrimary,
    NoNewKeys,
    NoSpace,
}

/// The HTTP status and the code of each kind.
const KINDS: [(Kind, u16, &str); 22] = [
    (Kind::Invalid, 400, "invalid"),
    (Kind::FutureRevision, 400, "future-revision"),
    (Kind::AuthenticationOff, 400, "authentication-off"),
    (Kind::Unauthenticated, 401, "unauthenticated"),
    (Kind::PermissionDenied, 403, "permission-denied"),
    (Kind::NotFound, 404, "not-found"),
    (Kind::LeaseNotFound, 404, "lease-not-found"),
    (Kind::NoSuchRoute, 404, "no-such-route"),
    (Kind::MethodNotAllowed, 405, "method-not-allowed"),
    (Kind::BodyLate, 408, "body-late"),
    (Kind::LockHeld, 409, "lock-held"),
    (Kind::Compacted, 410, "compacted"),
    (Kind::ConditionFailed, 412, "condition-failed"),
    (Kind::TooLarge, 413, "too-large"),
    (Kind::Misdirected, 421, "misdirected"),
    (Kind::KeyReused, 422, "idempotency-key-reused"),
    (Kind::Overloaded, 429, "overloaded"),
    (Kind::Internal, 500, "internal"),
    (Kind::Unavailable, 503, "unavailable"),
    (Kind::NotPrimary, 503, "not-primary"),
    (Kind::NoNewKeys, 503, "no-new-idempotency-keys"),
    (Kind::NoSpace, 507, "no-space"),
];

/// The seconds after which a new idempotency key may find room. Keys expire as fast as they have come.
const NO_NEW_KEYS_PAUSE: HeaderValue = HeaderValue::from_static("5");

const LOG_IN: &str =
    "send `Authorization: Bearer TOKEN` with a valid API token, or a new one from POST /v1/login";
const NEW_LEASE: &str = "the lease has expired or was revoked, so grant a new one";
const OTHER_MEMBER: &str = "try again, preferably at another member";
const SMALLER: &str = "send less data";

/// The kinds of etcd's errors, and their advice. Only their texts identify them.
#[rustfmt::skip]
const OF_ETCD: [(EtcdError, Kind, &str); 18] = [
    // This comes first, because its text can quote any key.
    (EtcdError::NoSpace, Kind::NoSpace, "`kvorum doctor` says how to make room"),
    (EtcdError::NoUser, Kind::Unauthenticated, LOG_IN),
    (EtcdError::InvalidToken, Kind::Unauthenticated, LOG_IN),
    (EtcdError::OldAuthRevision, Kind::Unauthenticated, LOG_IN),
    (EtcdError::NameNotFound, Kind::Unauthenticated, LOG_IN),
    (EtcdError::AuthenticationFailed, Kind::Unauthenticated, "check the user and the password"),
    (EtcdError::AuthenticationOff, Kind::AuthenticationOff, "send requests without a token"),
    (EtcdError::PermissionDenied, Kind::PermissionDenied, "the user needs a role with permission for these keys"),
    (EtcdError::LeaseNotFound, Kind::LeaseNotFound, NEW_LEASE),
    (EtcdError::Compacted, Kind::Compacted, "read the current revision, and begin a list at its first page"),
    (EtcdError::FutureRevision, Kind::FutureRevision, "read an earlier revision"),
    (EtcdError::RequestTooLarge, Kind::TooLarge, SMALLER),
    (EtcdError::TooManyRequests, Kind::Overloaded, "try again later"),
    (EtcdError::Learner, Kind::Unavailable, OTHER_MEMBER),
    (EtcdError::NoLeader, Kind::Unavailable, OTHER_MEMBER),
    (EtcdError::LeaderChanged, Kind::Unavailable, OTHER_MEMBER),
    (EtcdError::TimedOut, Kind::Unavailable, OTHER_MEMBER),
    (EtcdError::Stopped, Kind::Unavailable, OTHER_MEMBER),
];

/// Why a request failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(super) kind: Kind,
    message: String,
    /// More fields of the JSON body, each after a comma.
    fields: String,
    /// The error of etcd that this failure reports.
    of_etcd: Option<EtcdError>,
    outcome: Outcome,
    /// The revision at which a key was missing, a condition was false, or a transaction has run.
    revision: Option<Revision>,
}

impl Failure {
    /// A failure that has changed nothing.
    pub(crate) fn new(kind: Kind, message: impl Into<String>) -> Failure {
        Failure {
            kind,
            message: message.into(),
            fields: String::new(),
            of_etcd: None,
            outcome: Outcome::NotApplied,
            revision: None,
        }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Failure {
        Failure::new(Kind::Invalid, message)
    }

    pub(super) fn lease_not_found() -> Failure {
        Failure::new(Kind::LeaseNotFound, format!("lease not found; {NEW_LEASE}"))
    }

    pub(super) fn at(self, revision: Revision) -> Failure {
        Failure {
            revision: Some(revision),
            ..self
        }
    }

    /// The same failure with another kind and text. Its outcome stays.
    pub(super) fn reworded(self, kind: Kind, message: String) -> Failure {
        Failure {
            kind,
            message,
            ..self
        }
    }

    pub(crate) fn with_outcome(self, outcome: Outcome) -> Failure {
        Failure { outcome, ..self }
    }

    /// Adds a field to the body. `value` is JSON.
    pub(super) fn with_field(mut self, name: &str, value: impl Display) -> Failure {
        self.fields += &format!(r#","{name}":{value}"#);
        self
    }

    pub(super) fn is(&self, error: EtcdError) -> bool {
        self.of_etcd == Some(error)
    }

    pub(super) fn with_message(self, message: String) -> Failure {
        Failure { message, ..self }
    }

    /// For the failure of a step that comes before the request's write.
    pub(super) fn not_applied(self) -> Failure {
        self.with_outcome(Outcome::NotApplied)
    }

    fn status_and_code(&self) -> (StatusCode, &'static str) {
        let row = KINDS.iter().find(|(kind, ..)| *kind == self.kind);
        let (_, status, code) = row.expect("each kind has a row");
        (StatusCode::from_u16(*status).expect("three digits"), code)
    }

    pub(super) fn to_json(&self, is_write: bool) -> String {
        let (_, code) = self.status_and_code();
        let message = escaped(&bounded(&self.message));
        let outcome = match is_write {
            true => format!(r#","outcome":"{}""#, self.outcome.as_str()),
            false => String::new(),
        };
        format!(
            r#"{{"code":"{code}","message":"{message}"{outcome}{}}}"#,
            self.fields
        )
    }

    pub(super) fn into_response(self, is_write: bool) -> Response<Body> {
        let mut response = in_json_text(self.to_json(is_write));
        (*response.status_mut(), _) = self.status_and_code();
        let headers = response.headers_mut();
        if is_write {
            headers.insert(OUTCOME, HeaderValue::from_static(self.outcome.as_str()));
        }
        if let Some(revision) = self.revision {
            headers.insert(REVISION, revision.into());
        }
        if self.kind == Kind::NoNewKeys {
            headers.insert(RETRY_AFTER, NO_NEW_KEYS_PAUSE);
        }
        if self.kind == Kind::Unauthenticated {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let text = status.message();
        let cause = ["etcdserver: ", "mvcc: ", "kvorum: "]
            .iter()
            .fold(text, |text, prefix| text.strip_prefix(prefix).unwrap_or(text));
        let failure = match OF_ETCD.iter().find(|(error, ..)| error.is_in(text)) {
            Some((error, kind, advice)) => {
                let cause = cause.strip_suffix("; try again").unwrap_or(cause);
                Failure {
                    of_etcd: Some(*error),
                    ..Failure::new(*kind, format!("{cause}; {advice}"))
                }
            }
            None => Failure::new(kind_of(&status), cause),
        };
        // As on the gRPC port, only the code that has refused a write may say that it was not applied.
        let outcome = Outcome::of(&status).unwrap_or(Outcome::Unknown);
        let revision = status.metadata().get(REVISION);
        Failure {
            outcome,
            revision: revision.and_then(|revision| revision.to_str().ok()?.parse().ok()),
            ..failure
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        Status::from(error).into()
    }
}

impl From<Failed> for Failure {
    fn from(failed: Failed) -> Failure {
        match failed {
            Failed::Status(status) => status.into(),
            Failed::BodyTooLarge(bytes_max) => Failure::new(
                Kind::TooLarge,
                format!("the body is larger than {bytes_max} bytes; {SMALLER}"),
            ),
            Failed::BodyLate => Failure::new(Kind::BodyLate, crate::bodies::LATE),
            Failed::Precondition => Failure::new(Kind::ConditionFailed, crate::precondition::FALSE),
        }
    }
}

/// The kind of an error that kvorum has worded itself. Such a text has its own advice.
fn kind_of(status: &Status) -> Kind {
    match Reason::of(status) {
        Some(Reason::WritesElsewhere | Reason::StandbyOfEtcd | Reason::OnlyLocalReads) => {
            return Kind::NotPrimary;
        }
        Some(Reason::KeyReused) => return Kind::KeyReused,
        Some(Reason::NoNewKeys) => return Kind::NoNewKeys,
        Some(Reason::ReadsCompacted) => return Kind::Compacted,
        _ => {}
    }
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => Kind::Invalid,
        Code::Unauthenticated => Kind::Unauthenticated,
        Code::PermissionDenied => Kind::PermissionDenied,
        Code::ResourceExhausted => Kind::Overloaded,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => Kind::Unavailable,
        _ => Kind::Internal,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_openapi_document_lists_each_code() {
        let document: serde_json::Value = serde_json::from_str(crate::rest::OPENAPI).unwrap();
        let listed = &document["components"]["schemas"]["Failure"]["properties"]["code"]["enum"];
        assert_eq!(*listed, serde_json::json!(KINDS.map(|(_, _, code)| code)));
    }
}
