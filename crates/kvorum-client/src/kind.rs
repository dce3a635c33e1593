//! Kinds of errors. etcd's protocol tells many errors apart only by their text, so this module reads the text.

use tonic::Code;

use crate::Error;

/// How the messages begin that the client creates itself.
pub(crate) const LEASE_LOST: &str = "the lease is lost";
pub(crate) const LOCK_LOST: &str = "the lock or leadership is lost";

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
    /// Another refusal. A later version may give it a kind of its own.
    Other,
}

/// Parts of the servers' messages. They come before the code, because locks and watches report all errors with one code.
const MESSAGES: [(&str, ErrorKind); 21] = [
    (LEASE_LOST, ErrorKind::LeaseLost),
    (LOCK_LOST, ErrorKind::LockLost),
    ("election: not leader", ErrorKind::LockLost),
    ("revision has been compacted", ErrorKind::Compacted),
    ("requested lease not found", ErrorKind::LeaseLost),
    ("session is expired", ErrorKind::LeaseLost),
    ("user name is empty", ErrorKind::Unauthenticated),
    ("invalid auth token", ErrorKind::Unauthenticated),
    ("authentication failed", ErrorKind::Unauthenticated),
    ("etcdserver: permission denied", ErrorKind::PermissionDenied),
    ("request is too large", ErrorKind::TooLarge),
    ("answer is too large", ErrorKind::TooLarge),
    ("response is larger than", ErrorKind::TooLarge),
    ("message larger than max", ErrorKind::TooLarge),
    ("message length too large", ErrorKind::TooLarge),
    ("too many operations", ErrorKind::TooLarge),
    ("database space exceeded", ErrorKind::NoSpace),
    ("key not found", ErrorKind::NotFound),
    ("name not found", ErrorKind::NotFound),
    ("already exists", ErrorKind::AlreadyExists),
    ("is a future revision", ErrorKind::Invalid),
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
            Error::Rejected { code, message } => {
                let known = MESSAGES.iter().find(|(words, _)| message.contains(words));
                known.map_or_else(|| of_code(*code), |(_, kind)| *kind)
            }
            Error::Unknown { .. } => ErrorKind::OutcomeUnknown,
            Error::Unavailable { .. } => ErrorKind::Unavailable,
            Error::Compacted { .. } => ErrorKind::Compacted,
            Error::Config(_) => ErrorKind::Invalid,
            Error::Protocol(_) => ErrorKind::Protocol,
        }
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
