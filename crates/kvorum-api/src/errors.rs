//! The error of a request, from the replica to the socket. It has etcd's codes and texts, and the outcome of a write.

use std::fmt;

use kvorum_model::Error;
use kvorum_proto::{Outcome, status_of};
use kvorum_replica::{ReadFailure, WriteFailure};
use tonic::{Code, Status};

use crate::space::advice::Refusal;

/// A failed read or write.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// Why the request failed.
    pub cause: Cause,
    /// Whether a write may have been applied. `None` for a read, which cannot know what its request has written before.
    pub outcome: Option<Outcome>,
}

/// Why a request failed.
#[derive(Clone, Debug)]
pub enum Cause {
    /// The state machine has refused the request, or a check before it has: it is invalid, not permitted, or finds no space.
    Refused(Error),
    /// The soft quota has refused a write.
    SoftQuota(Box<Refusal>),
    /// The disks have no room for the records of a deletion.
    NoRoomForDeletion,
    /// No leader is known. Returned at the deadline, or at once if the caller requires a leader.
    NoLeader,
    /// The leader changed, and another entry replaced the write in the log.
    LeaderChanged,
    /// The write was forwarded to the leader, which became unreachable or lost its leadership before the result arrived.
    LeaderLost,
    /// The deadline has passed.
    TimedOut,
    /// This member or the leader has too many pending requests.
    Overloaded,
    /// This member is stopping.
    Stopped,
    /// This member's disk is full, so the entries that a read must see cannot be applied.
    DiskFull,
    /// This member is a learner, and only voters serve the request.
    Learner,
    /// The reply of the state machine does not match the command, which is a bug.
    UnexpectedReply,
    /// A failure whose code and text depend on the state in which it was found, such as the refusal of a standby.
    Worded(Status),
}

impl Cause {
    /// The error of a write that has had no effect, and will have none.
    pub fn not_applied(self) -> RequestError {
        self.of_read().with_outcome(Outcome::NotApplied)
    }

    /// The error of a write that may have been applied, or may be yet.
    pub fn in_doubt(self) -> RequestError {
        self.of_read().with_outcome(Outcome::Unknown)
    }

    /// The error of a read.
    pub fn of_read(self) -> RequestError {
        RequestError {
            cause: self,
            outcome: None,
        }
    }
}

impl RequestError {
    /// The error of a write that the state machine has refused, or a check before it.
    pub fn refused(error: Error) -> RequestError {
        let outcome = Outcome::of_error(&error);
        Cause::Refused(error).of_read().with_outcome(outcome)
    }

    /// Like [`Self::refused`], for a read.
    pub fn refused_read(error: Error) -> RequestError {
        Cause::Refused(error).of_read()
    }

    /// The same error, for a caller that knows what has become of the whole request.
    pub fn with_outcome(self, outcome: Outcome) -> RequestError {
        RequestError {
            outcome: Some(outcome),
            ..self
        }
    }

    /// The refusal in the terms of the state machine; `None` if the request has failed for another cause.
    pub fn refusal(&self) -> Option<&Error> {
        match &self.cause {
            Cause::Refused(error) => Some(error),
            Cause::SoftQuota(_) | Cause::NoRoomForDeletion => Some(&Error::NoSpace),
            _ => None,
        }
    }
}

/// Each text about space begins with etcd's, and goes on for people, who read it in `kubectl`. etcd's Go client recognizes only
/// exact texts, so for it these are a plain `ResourceExhausted`, and not `ErrNoSpace`. kvorum's client looks at the beginning.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Refused(error) => return error.fmt(f),
            Cause::SoftQuota(refusal) => return write!(f, "{}: {}", Error::NoSpace, refusal.reason()),
            Cause::NoRoomForDeletion => {
                return write!(
                    f,
                    "{}: a deletion takes disk space until it is compacted, and this one does not fit; delete fewer keys at a time and \
                     compact after each deletion, as the option --in-portions of kvorum's del command does",
                    Error::NoSpace
                );
            }
            Cause::NoLeader => "etcdserver: no leader",
            Cause::LeaderChanged => "etcdserver: leader changed",
            Cause::LeaderLost => "etcdserver: request timed out, possibly due to previous leader failure",
            Cause::TimedOut => "etcdserver: request timed out",
            Cause::Overloaded => "etcdserver: too many requests",
            Cause::Stopped => "etcdserver: server stopped",
            Cause::DiskFull => {
                "kvorum: this member's disk is full and its state is behind; send the request to another member"
            }
            Cause::Learner => "etcdserver: rpc not supported for learner",
            Cause::UnexpectedReply => "kvorum: unexpected kind of reply from the state machine",
            Cause::Worded(status) => status.message(),
        })
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

impl std::error::Error for RequestError {}

impl From<WriteFailure> for RequestError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::NoLeader => Cause::NoLeader.not_applied(),
            WriteFailure::Overloaded => Cause::Overloaded.not_applied(),
            WriteFailure::TooLarge => RequestError::refused(Error::RequestTooLarge),
            WriteFailure::NoSpace => RequestError::refused(Error::NoSpace),
            WriteFailure::Superseded => Cause::LeaderChanged.not_applied(),
            WriteFailure::Stopping => Cause::Stopped.not_applied(),
            WriteFailure::LeaderLost => Cause::LeaderLost.in_doubt(),
        }
    }
}

impl From<ReadFailure> for RequestError {
    fn from(failure: ReadFailure) -> Self {
        let cause = match failure {
            ReadFailure::TimedOut => Cause::TimedOut,
            ReadFailure::Overloaded => Cause::Overloaded,
            ReadFailure::NoSpace => Cause::DiskFull,
            ReadFailure::Stopping => Cause::Stopped,
        };
        cause.of_read()
    }
}

impl From<Status> for RequestError {
    fn from(status: Status) -> Self {
        RequestError {
            outcome: Outcome::of(&status),
            cause: Cause::Worded(status),
        }
    }
}

/// The outcome becomes the metadata `kvorum-outcome`.
impl From<RequestError> for Status {
    fn from(RequestError { cause, outcome }: RequestError) -> Status {
        let status = match cause {
            Cause::Refused(error) => status_of(&error),
            Cause::Worded(status) => status,
            Cause::SoftQuota(_) | Cause::NoRoomForDeletion | Cause::Overloaded => {
                Status::new(Code::ResourceExhausted, cause.to_string())
            }
            Cause::NoLeader
            | Cause::LeaderChanged
            | Cause::LeaderLost
            | Cause::TimedOut
            | Cause::Stopped
            | Cause::DiskFull => Status::new(Code::Unavailable, cause.to_string()),
            Cause::Learner => Status::new(Code::FailedPrecondition, cause.to_string()),
            Cause::UnexpectedReply => Status::new(Code::Internal, cause.to_string()),
        };
        match outcome {
            Some(outcome) => outcome.mark(status),
            None => status,
        }
    }
}

/// The error for a reply that does not match its command. The command has been applied.
pub fn unexpected_reply() -> Status {
    Cause::UnexpectedReply.in_doubt().into()
}
