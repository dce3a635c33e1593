//! Kinds of errors. etcd's protocol tells many errors apart only by their text, so this module reads the text.

use kvorum_proto::{EtcdError, Reason};
use tonic::{Code, Status};

use crate::Error;

/// What went wrong, for programs; see [`Error::kind`]. Only after [`ErrorKind::OutcomeUnknown`] and
/// [`ErrorKind::Protocol`] may a write have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No server answered in time. Try again later.
    Unavailable,
    /// The write may have been applied, or may be applied later. Read before you write again.
    OutcomeUnknown,
    /// The revision is compacted. Read the present state.
    Compacted,
    /// The lease has expired, was revoked, or never existed. Get a new one.
    LeaseLost,
    /// The [`Guard`](crate::Guard) no longer holds its lock or leadership. Stop the work that it protects.
    LockLost,
    /// The credentials are missing, wrong or expired.
    Unauthenticated,
    /// The user lacks a permission.
    PermissionDenied,
    /// The request or its answer is too large. Split the request.
    TooLarge,
    /// The store is full. Delete keys and compact the history.
    NoSpace,
    /// The key, user, role or member that the request needs does not exist.
    NotFound,
    /// The lease, user, role or member exists already.
    AlreadyExists,
    /// An endpoint, an option or the request is invalid.
    Invalid,
    /// The server does not have this method.
    Unsupported,
    /// The answer is invalid.
    Protocol,
    /// Another failure. A later version may give it a kind of its own.
    Other,
}

/// These come before the code, because locks and watches report all errors with one code.
const OF_ETCD: [(EtcdError, ErrorKind); 18] = [
    (EtcdError::ElectionLost, ErrorKind::LockLost),
    (EtcdError::Compacted, ErrorKind::Compacted),
    (EtcdError::LeaseNotFound, ErrorKind::LeaseLost),
    (EtcdError::LockExpired, ErrorKind::LeaseLost),
    (EtcdError::NoUser, ErrorKind::Unauthenticated),
    (EtcdError::InvalidToken, ErrorKind::Unauthenticated),
    (EtcdError::AuthenticationFailed, ErrorKind::Unauthenticated),
    (EtcdError::PermissionDenied, ErrorKind::PermissionDenied),
    (EtcdError::RequestTooLarge, ErrorKind::TooLarge),
    (EtcdError::ResponseTooLarge, ErrorKind::TooLarge),
    (EtcdError::MessageTooLarge, ErrorKind::TooLarge),
    (EtcdError::MessageTooLong, ErrorKind::TooLarge),
    (EtcdError::TooManyOperations, ErrorKind::TooLarge),
    (EtcdError::NoSpace, ErrorKind::NoSpace),
    (EtcdError::KeyNotFound, ErrorKind::NotFound),
    (EtcdError::NameNotFound, ErrorKind::NotFound),
    (EtcdError::AlreadyExists, ErrorKind::AlreadyExists),
    (EtcdError::FutureRevision, ErrorKind::Invalid),
];

impl Error {
    /// The kind of this error. It is the same for kvorum and etcd.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// use kvorum_client::ErrorKind;
    ///
    /// match client.put("key", "value").await {
    ///     Ok(_) => println!("written"),
    ///     Err(error) if error.kind() == ErrorKind::Unavailable => println!("not written; try again later"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Rejected { message, .. } if Reason::AnswerTooLarge.is_in(message) => ErrorKind::TooLarge,
            Error::Rejected { code, message } => {
                let known = OF_ETCD.iter().find(|(error, _)| error.is_in(message));
                known.map_or_else(|| of_code(*code), |(_, kind)| *kind)
            }
            Error::Unknown { .. } => ErrorKind::OutcomeUnknown,
            Error::Unavailable { .. } => ErrorKind::Unavailable,
            Error::Compacted { .. } => ErrorKind::Compacted,
            Error::LeaseLost => ErrorKind::LeaseLost,
            Error::LockLost { .. } => ErrorKind::LockLost,
            Error::Config(_) => ErrorKind::Invalid,
            Error::Output(_) => ErrorKind::Other,
            Error::Protocol(_) => ErrorKind::Protocol,
        }
    }

    /// Whether a server has refused the call with this error of etcd's protocol. It is internal to kvorum.
    #[doc(hidden)]
    pub fn is(&self, error: EtcdError) -> bool {
        matches!(self, Error::Rejected { message, .. } if error.is_in(message))
    }
}

/// The Maintenance service of etcd 3.4 and 3.5 refuses a caller without a code, and in other words than the other services.
pub(crate) fn with_auth_code(status: Status) -> Status {
    match status.message() {
        _ if status.code() != Code::Unknown => status,
        "auth: invalid auth token" => Status::unauthenticated("etcdserver: invalid auth token"),
        "auth: user name is empty" => Status::invalid_argument("etcdserver: user name is empty"),
        "auth: revision in header is old" => {
            Status::invalid_argument("etcdserver: revision of auth store is old")
        }
        "auth: permission denied" => Status::permission_denied("etcdserver: permission denied"),
        _ => status,
    }
}

fn of_code(code: Code) -> ErrorKind {
    match code {
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        Code::Unimplemented => ErrorKind::Unsupported,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_above_the_limit_is_too_large_whatever_its_text() {
        let refusal = Reason::AnswerTooLarge.refusal(Code::ResourceExhausted, "ask for fewer keys");
        let error = Error::Rejected {
            code: refusal.code(),
            message: refusal.message().to_owned(),
        };
        assert_eq!(error.kind(), ErrorKind::TooLarge);
    }

    #[test]
    fn refusal_that_quotes_the_words_of_a_lost_lease_keeps_its_kind() {
        let error = Error::Rejected {
            code: Code::InvalidArgument,
            message: format!("kvorum: unknown key `{}`", Error::LeaseLost),
        };
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}
