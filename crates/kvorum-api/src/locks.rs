//! Locks and elections for all transports, as in etcd's `client/v3/concurrency`.
//!
//! Each caller gets a key below the name of the lock, attached to its lease. The caller with the oldest key holds the lock, or
//! leads. etcd's client libraries implement the same protocol with the same keys, so they compete for the same locks.
//!
//! A request enters the [`Queue`] of a name, and then reads its [`Holder`] or [acquires](Queue::acquire) the lock.

mod contender;
mod holder;
mod queue;

use bytes::Bytes;
use kvorum_model::KeyRange;
use kvorum_proto::Outcome;
use tonic::Status;

pub use self::contender::{Acquired, Bid};
pub use self::holder::Holder;
pub use self::queue::{Freshness, Queue};
pub use crate::member::access::mirror::Place;

/// The name of a lock or an election.
#[derive(Clone, Debug)]
pub struct LockName {
    keys: KeyRange,
}

impl LockName {
    /// Any bytes are a name.
    pub fn new(name: &[u8]) -> LockName {
        LockName {
            keys: KeyRange::prefix(&[name, b"/"].concat()),
        }
    }

    /// All keys below `NAME/`. Each counts as a contender.
    pub fn keys(&self) -> &KeyRange {
        &self.keys
    }

    /// The key of the caller with this lease.
    pub fn key_of(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        let lease = format!("{sign}{:x}", lease.unsigned_abs());
        [&self.keys.key[..], lease.as_bytes()].concat().into()
    }
}

/// What has ended a request.
#[derive(Debug)]
pub enum Obstacle {
    /// A read, a write or a check of the caller has failed.
    Step(Status),
    /// The caller's deadline has passed, or this member cannot go on.
    Interrupted(Status),
    /// The caller's key was deleted, usually with its lease.
    KeyDeleted,
    /// The time to wait has passed, and this key holds the lock.
    Held(Place),
}

impl From<Status> for Obstacle {
    fn from(status: Status) -> Obstacle {
        Obstacle::Step(status)
    }
}

impl Obstacle {
    /// The failure of a request that has written nothing.
    pub fn not_applied(self) -> NotAcquired {
        NotAcquired {
            obstacle: self,
            outcome: Outcome::NotApplied,
        }
    }
}

/// The failure of a request for a lock.
#[derive(Debug)]
pub struct NotAcquired {
    /// Why the caller does not hold the lock.
    pub obstacle: Obstacle,
    /// Unknown if the request's write may remain, so that its key may get the lock later.
    pub outcome: Outcome,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcds_clients() {
        let check = |lease: i64, expected: &str| assert_eq!(LockName::new(b"n").key_of(lease), expected);
        check(0x0069_4d81, "n/694d81");
        check(1, "n/1");
        // Go prints negative hexadecimal numbers with a minus sign.
        check(-123, "n/-7b");
        assert_eq!(LockName::new(b"").keys().key, "/");
        assert_eq!(LockName::new(b"a").keys().end, "a0");
    }
}
