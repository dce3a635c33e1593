//! Errors of writes and linearizable reads, with etcd's codes and texts.

use std::fmt;

use kvorum_model::Error;
use kvorum_node::{ReadFailure, WriteFailure};
use kvorum_proto::{Outcome, status_of};
use tonic::Status;

/// Why a write failed before the state machine returned a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// The write was refused: it is invalid, not permitted, or there is no space. It was not appended to the log.
    Refused(Error),
    /// No leader is known. Returned at the deadline, or at once if the caller requires a leader.
    NoLeader,
    /// This member or the leader has too many pending requests.
    Overloaded,
    /// The leader changed, and another entry replaced the write in the log.
    LeaderChanged,
    /// This member is stopping and did not accept the write.
    Stopped,
    /// This member stopped while the write was in progress.
    StoppedInFlight,
    /// The write was forwarded to the leader, which became unreachable or lost its leadership before the result
    /// arrived.
    LeaderLost,
    /// The deadline of the write passed.
    TimedOut,
}

impl WriteError {
    /// Whether the write may have been applied despite this error.
    pub fn outcome(&self) -> Outcome {
        use WriteError::*;
        match self {
            Refused(error) => Outcome::of_error(error),
            NoLeader | Overloaded | LeaderChanged | Stopped => Outcome::NotApplied,
            StoppedInFlight | LeaderLost | TimedOut => Outcome::Unknown,
        }
    }
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use WriteError::*;
        f.write_str(match self {
            Refused(error) => return error.fmt(f),
            NoLeader => "etcdserver: no leader",
            Overloaded => "etcdserver: too many requests",
            LeaderChanged => "etcdserver: leader changed",
            Stopped | StoppedInFlight => "etcdserver: server stopped",
            LeaderLost => "etcdserver: request timed out, possibly due to previous leader failure",
            TimedOut => "etcdserver: request timed out",
        })
    }
}

impl std::error::Error for WriteError {}

impl From<WriteFailure> for WriteError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::NoLeader => WriteError::NoLeader,
            WriteFailure::Overloaded => WriteError::Overloaded,
            WriteFailure::TooLarge => WriteError::Refused(Error::RequestTooLarge),
            WriteFailure::NoSpace => WriteError::Refused(Error::NoSpace),
            WriteFailure::Superseded => WriteError::LeaderChanged,
            WriteFailure::Stopping => WriteError::Stopped,
            WriteFailure::LeaderLost => WriteError::LeaderLost,
        }
    }
}

/// Uses etcd's status code and text. The metadata `kvorum-outcome` says whether the write may have been applied.
impl From<WriteError> for Status {
    fn from(error: WriteError) -> Status {
        let status = match &error {
            WriteError::Refused(refusal) => status_of(refusal),
            WriteError::Overloaded => Status::resource_exhausted(error.to_string()),
            _ => Status::unavailable(error.to_string()),
        };
        error.outcome().mark(status)
    }
}

/// Why a linearizable read could not be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// No leader is known, and the caller requires one.
    NoLeader,
    /// No leader confirmed the read before the deadline.
    TimedOut,
    /// Too many reads are waiting.
    Overloaded,
    /// This member's disk is full, so the entries that the read must see cannot be applied.
    NoSpace,
    /// This member is stopping.
    Stopped,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReadError::NoLeader => "etcdserver: no leader",
            ReadError::TimedOut => "etcdserver: request timed out",
            ReadError::Overloaded => "etcdserver: too many requests",
            ReadError::NoSpace => {
                "kvorum: this member's disk is full and its state is behind; send the request to another member"
            }
            ReadError::Stopped => "etcdserver: server stopped",
        })
    }
}

impl std::error::Error for ReadError {}

impl From<ReadFailure> for ReadError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::TimedOut => ReadError::TimedOut,
            ReadFailure::Overloaded => ReadError::Overloaded,
            ReadFailure::NoSpace => ReadError::NoSpace,
            ReadFailure::Stopping => ReadError::Stopped,
        }
    }
}

impl From<ReadError> for Status {
    fn from(error: ReadError) -> Status {
        match error {
            ReadError::Overloaded => Status::resource_exhausted(error.to_string()),
            _ => Status::unavailable(error.to_string()),
        }
    }
}

/// The error for a deletion that the disks have no room for. It begins with etcd's text, by which clients recognize a full store.
pub(crate) fn no_room_for_deletion() -> Status {
    Outcome::NotApplied.mark(Status::resource_exhausted(format!(
        "{}: a deletion takes disk space until it is compacted, and this one does not fit; delete fewer keys at a time and \
         compact after each deletion, as the option --in-portions of kvorum's del command does",
        Error::NoSpace
    )))
}

/// The error that a learner returns for a request that only voters serve. The text is etcd's.
pub fn not_by_learner() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}
