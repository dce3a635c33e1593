//! The errors of etcd's protocol on which kvorum acts. That protocol tells them apart only by their text, which kvorum's members repeat.

/// Defines the enum together with the part of the text that identifies each error.
macro_rules! errors {
    ($($error:ident: $words:literal,)*) => {
        /// An error of etcd's protocol, or of gRPC below it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum EtcdError {
            $(#[doc = concat!("`", $words, "`")] $error,)*
        }

        impl EtcdError {
            /// Whether a message reports this error. Locks, watches and proxies put more words around it.
            pub fn is_in(self, message: &str) -> bool {
                message.contains(match self {
                    $(EtcdError::$error => $words,)*
                })
            }
        }

        #[cfg(test)]
        const WORDS: &[(EtcdError, &str)] = &[$((EtcdError::$error, $words),)*];
    };
}

errors! {
    AlreadyExists: "already exists",
    AuthenticationFailed: "authentication failed",
    AuthenticationOff: "authentication is not enabled",
    Compacted: "revision has been compacted",
    Corrupt: "corrupt cluster",
    ElectionLost: "election: not leader",
    FutureRevision: "is a future revision",
    InvalidAuthManagement: "invalid auth management",
    InvalidToken: "invalid auth token",
    KeyNotFound: "key not found",
    LeaderChanged: "etcdserver: leader changed",
    Learner: "not supported for learner",
    LeaseNotFound: "lease not found",
    LockExpired: "session is expired",
    MessageTooLarge: "message larger than max",
    MessageTooLong: "message length too large",
    NameNotFound: "name not found",
    NoElectionLeader: "election: no leader",
    NoLeader: "etcdserver: no leader",
    NoRootRole: "root user does not have root role",
    NoRootUser: "root user does not exist",
    NoSpace: "database space exceeded",
    NoUser: "user name is empty",
    NotLeader: "etcdserver: not leader",
    OldAuthRevision: "revision of auth store is old",
    PermissionDenied: "etcdserver: permission denied",
    RequestTooLarge: "request is too large",
    ResponseTooLarge: "response is larger than",
    Stopped: "etcdserver: server stopped",
    TimedOut: "etcdserver: request timed out",
    TooManyOperations: "too many operations",
    TooManyRequests: "too many requests",
    Unhealthy: "etcdserver: unhealthy cluster",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_error_is_mistaken_for_another() {
        for (error, words) in WORDS {
            let found: Vec<_> = WORDS.iter().filter(|(other, _)| other.is_in(words)).collect();
            assert_eq!(found, [&(*error, *words)]);
        }
    }
}
