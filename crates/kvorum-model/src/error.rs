//! What can be wrong with a request, in the texts that etcd's clients match.

use std::fmt;

use crate::types::Revision;

/// What a caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The request is malformed: mend it.
    Invalid,
    /// It asks for a revision that is not there.
    OutOfRange,
    /// What it names does not exist.
    NotFound,
    /// The state does not allow it.
    FailedPrecondition,
    /// A limit is reached: free something, or wait.
    Exhausted,
    /// Data is damaged: an operator must act.
    DataLoss,
    /// The user may not do this.
    Denied,
    /// Who asks is not known (any more): log in again.
    Unauthenticated,
    /// This member cannot decide now: try again, or at another one.
    Unavailable,
}

/// Why the state machine, or the check before it, refuses a request. Identical on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Error {
    /// A key is empty.
    EmptyKey,
    /// A key is longer than the cluster allows.
    KeyTooLarge {
        /// Its length.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// `ignore_value` or `ignore_lease` on a key that is not there, or an empty operation.
    KeyNotFound,
    /// `ignore_value` together with a value.
    ValueProvided,
    /// `ignore_lease` together with a lease.
    LeaseProvided,
    /// More operations than a transaction may have.
    TooManyOps,
    /// A transaction writes one key twice.
    DuplicateKey,
    /// The request, encoded, is over the limit.
    RequestTooLarge,
    /// An unknown sort order or target.
    InvalidSortOption,
    /// The revision is compacted.
    Compacted,
    /// The revision is in the future.
    FutureRevision,
    /// No such lease.
    LeaseNotFound,
    /// The lease's ID is taken.
    LeaseExists,
    /// The lease would live longer than [`crate::limits::LEASE_TTL_S_MAX`].
    LeaseTtlTooLarge,
    /// The session is unknown, expired, or the sequence is below its window: what happened is not known.
    SessionExpired,
    /// The sequence was used with another request.
    SessionMismatch,
    /// Too many sessions, or too many kept replies.
    TooManySessions,
    /// The store or the disk is out of space.
    NoSpace,
    /// A corruption alarm stands.
    Corrupt,
    /// A command that cannot be applied was skipped by every member, as the operator said (`skip-entry`).
    Skipped,
    /// A user has no name; also: authentication is on, and nobody is named as the one who asks.
    UserEmpty,
    /// A role has no name.
    RoleEmpty,
    /// A name of a user or a role is longer than [`crate::limits::NAME_BYTES_MAX`].
    NameTooLarge {
        /// Its length.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// Unknown user, wrong password, or a user that has none.
    AuthenticationFailed,
    /// A permission is to be granted and none is named.
    PermissionNotGiven,
    /// The superuser would be locked out, or a permission is of no range of keys.
    InvalidAuthManagement,
    /// Users, roles or permissions changed after the request was checked: ask again.
    OldAuthRevision,
    /// Authentication cannot be turned on without the user `root`,
    RootUserNotFound,
    /// or with one that does not have the role `root`.
    RootRoleNotGranted,
    /// The user's name is taken.
    UserExists,
    /// No such user.
    UserNotFound,
    /// The role's name is taken.
    RoleExists,
    /// No such role.
    RoleNotFound,
    /// The user does not have that role.
    RoleNotGranted,
    /// The role does not have that permission.
    PermissionNotGranted,
    /// Authentication is off, so that nobody can log in.
    AuthNotEnabled,
    /// The user may not do this.
    PermissionDenied,
    /// The token is unknown here: it expired, its user or authentication changed, or this member started anew.
    InvalidToken,
    /// The user has an API token of that name.
    TokenExists,
    /// The user has no API token of that name.
    TokenNotFound,
    /// There are [`crate::limits::API_TOKENS_MAX`] API tokens.
    TooManyTokens,
    /// This member does not know the API token, but may only be behind.
    TokenUnconfirmed,
    /// Members of an older version could not read the command.
    FeatureLevelTooLow,
    /// There are [`crate::limits::JOIN_TOKENS_MAX`] join tokens.
    TooManyJoinTokens,
    /// No such join token.
    JoinTokenNotFound,
    /// The idempotency key was used with another request.
    IdempotencyKeyReused,
    /// The table of idempotency keys is full, or the user has its share of it.
    TooManyIdempotencyKeys,
    /// This site has taken over the writes without the idempotency keys, and an unknown key may be one of those.
    IdempotencyKeysMissing,
    /// The retry of a keyed transaction cannot get what that has read.
    ReadsCompacted {
        /// The revision after the transaction.
        revision: Revision,
    },
}

impl Error {
    /// What a caller can do.
    pub fn kind(&self) -> ErrorKind {
        use Error::*;
        match self {
            EmptyKey
            | KeyTooLarge { .. }
            | KeyNotFound
            | ValueProvided
            | LeaseProvided
            | TooManyOps
            | DuplicateKey
            | RequestTooLarge
            | InvalidSortOption
            | SessionMismatch
            | IdempotencyKeyReused
            | UserEmpty
            | RoleEmpty
            | NameTooLarge { .. }
            | AuthenticationFailed
            | PermissionNotGiven
            | InvalidAuthManagement
            | OldAuthRevision => ErrorKind::Invalid,
            Compacted | FutureRevision | LeaseTtlTooLarge => ErrorKind::OutOfRange,
            LeaseNotFound | JoinTokenNotFound | TokenNotFound => ErrorKind::NotFound,
            LeaseExists | SessionExpired | Skipped | RootUserNotFound | RootRoleNotGranted | UserExists
            | UserNotFound | RoleExists | RoleNotFound | RoleNotGranted | PermissionNotGranted
            | AuthNotEnabled | FeatureLevelTooLow | TokenExists => ErrorKind::FailedPrecondition,
            TooManySessions | TooManyJoinTokens | TooManyTokens | NoSpace => ErrorKind::Exhausted,
            TooManyIdempotencyKeys | IdempotencyKeysMissing => ErrorKind::Exhausted,
            ReadsCompacted { .. } => ErrorKind::OutOfRange,
            Corrupt => ErrorKind::DataLoss,
            PermissionDenied => ErrorKind::Denied,
            InvalidToken => ErrorKind::Unauthenticated,
            TokenUnconfirmed => ErrorKind::Unavailable,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Error::*;
        f.write_str(match self {
            EmptyKey => "etcdserver: key is not provided",
            KeyTooLarge { bytes, max } => {
                return write!(
                    f,
                    "kvorum: key of {bytes} bytes is longer than the limit of {max}"
                );
            }
            KeyNotFound => "etcdserver: key not found",
            ValueProvided => "etcdserver: value is provided",
            LeaseProvided => "etcdserver: lease is provided",
            TooManyOps => "etcdserver: too many operations in txn request",
            DuplicateKey => "etcdserver: duplicate key given in txn request",
            RequestTooLarge => "etcdserver: request is too large",
            InvalidSortOption => "etcdserver: invalid sort option",
            Compacted => "etcdserver: mvcc: required revision has been compacted",
            FutureRevision => "etcdserver: mvcc: required revision is a future revision",
            LeaseNotFound => "etcdserver: requested lease not found",
            LeaseExists => "etcdserver: lease already exists",
            LeaseTtlTooLarge => "etcdserver: too large lease TTL",
            SessionExpired => "kvorum: session expired; outcome unknown",
            SessionMismatch => "kvorum: session sequence was used with another request",
            IdempotencyKeyReused => {
                "kvorum: the idempotency key was used with another request; repeat that request unchanged, or choose a \
                 new key for a new write"
            }
            TooManyIdempotencyKeys => {
                "kvorum: no new idempotency key is accepted until older ones expire, because this user has its share of \
                 their table; try again later, or raise --memory-budget"
            }
            IdempotencyKeysMissing => {
                "kvorum: no new idempotency key is accepted for ten minutes after a switchover with a site whose upgrade \
                 was not finished; try again later"
            }
            ReadsCompacted { revision } => {
                return write!(
                    f,
                    "kvorum: the transaction has run at revision {revision}, but what it has read is compacted; do not \
                     repeat it, and read its keys again"
                );
            }
            TooManySessions => "kvorum: too many sessions; close some or wait for idle ones to expire",
            NoSpace => "etcdserver: mvcc: database space exceeded",
            Corrupt => "etcdserver: corrupt cluster",
            Skipped => "kvorum: the entry was skipped by the operator",
            UserEmpty => "etcdserver: user name is empty",
            RoleEmpty => "etcdserver: role name is empty",
            NameTooLarge { bytes, max } => {
                return write!(
                    f,
                    "kvorum: a name of {bytes} bytes is longer than the limit of {max}"
                );
            }
            AuthenticationFailed => "etcdserver: authentication failed, invalid user ID or password",
            PermissionNotGiven => "etcdserver: permission not given",
            InvalidAuthManagement => "etcdserver: invalid auth management",
            OldAuthRevision => "etcdserver: revision of auth store is old",
            RootUserNotFound => "etcdserver: root user does not exist",
            RootRoleNotGranted => "etcdserver: root user does not have root role",
            UserExists => "etcdserver: user name already exists",
            UserNotFound => "etcdserver: user name not found",
            RoleExists => "etcdserver: role name already exists",
            RoleNotFound => "etcdserver: role name not found",
            RoleNotGranted => "etcdserver: role is not granted to the user",
            PermissionNotGranted => "etcdserver: permission is not granted to the role",
            AuthNotEnabled => "etcdserver: authentication is not enabled",
            PermissionDenied => "etcdserver: permission denied",
            InvalidToken => "etcdserver: invalid auth token",
            TokenExists => "kvorum: the user has a token of this name; choose another name, or revoke that token",
            TokenNotFound => "kvorum: the user has no token of this name; `kvorum token list` shows all",
            TooManyTokens => {
                return write!(
                    f,
                    "kvorum: the cluster has {} API tokens, which is the limit; revoke expired or unused ones (`kvorum token list`)",
                    crate::limits::API_TOKENS_MAX
                );
            }
            TokenUnconfirmed => {
                "kvorum: this member does not know the token, and cannot catch up with its cluster; try again, preferably at \
                 another member"
            }
            FeatureLevelTooLow => {
                "kvorum: not available while a member runs an older version or has not started; upgrade and start all \
                 members (`kvorum member list`)"
            }
            TooManyJoinTokens => {
                "kvorum: too many join tokens; delete some (`kvorum member token list`), or wait until they expire"
            }
            JoinTokenNotFound => "kvorum: join token not found; `kvorum member token list` shows all",
        })
    }
}

impl std::error::Error for Error {}
