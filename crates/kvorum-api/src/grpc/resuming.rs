//! Admits the calls with which a client resumes its watches and lease renewals after it has lost a connection.
//!
//! etcd's Go client ends them for good if the new stream fails with exactly `etcdserver: no leader`. It also logs in before
//! each stream, and gives up if the login fails with any of etcd's texts. It retries every other `Unavailable`.
//!
//! A starting etcd answers nobody until it has a leader, and its followers notice a dead leader only after its clients
//! have reconnected. kvorum is earlier in both, which must not cost a client its watches. So a client gets the exact
//! text only when an open stream would get it too.

use std::time::{Duration, Instant};

use kvorum_replica::Readiness;
use tonic::{Code, Status};

use crate::errors::Cause;
use crate::grpc::streamed::{LEADERLESS_ELECTION_TIMEOUTS, election_timeout_of};
use crate::replica::handle::ReplicaHandle;

/// How long a call that requires a leader waits for the end of an election.
const ELECTION_PATIENCE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Delays a refusal, because older clients retry without a pause.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A call that this member cannot serve at once.
pub(super) struct ResumingCall {
    pub(super) requires_leader: bool,
    pub(super) is_write: bool,
    pub(super) deadline: Instant,
}

impl ResumingCall {
    /// Waits until this member is ready, and has a leader if the call requires one.
    pub(super) async fn admit(self, replica: &ReplicaHandle) -> Result<(), Status> {
        let lacks_leader = || self.requires_leader && replica.leader() == 0;
        // The refusal must arrive before the caller's deadline.
        let patience = ELECTION_PATIENCE.min(self.deadline.saturating_duration_since(Instant::now()) / 2);
        let begun = tokio::time::Instant::now();
        while lacks_leader() && begun.elapsed() < patience {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if !lacks_leader() {
            if replica.ready_for(Readiness::Ready, self.deadline).await.is_ok() {
                return Ok(());
            }
        } else if replica.is_ready() {
            let refusal: Status = match self.is_write {
                true => Cause::NoLeader.not_applied().into(),
                false => Cause::NoLeader.of_read().into(),
            };
            if is_leaderless_for_long(replica) {
                return Err(refusal);
            }
            tokio::time::sleep_until(begun + RETRY_PAUSE).await;
            return Err(retried(refusal));
        }
        tokio::time::sleep_until(begun + RETRY_PAUSE).await;
        Err(retried(replica.not_ready()))
    }
}

/// An election can outlast [`ELECTION_PATIENCE`]: a member that has just restarted does not vote for an election timeout.
fn is_leaderless_for_long(replica: &ReplicaHandle) -> bool {
    let limit = election_timeout_of(replica) * LEADERLESS_ELECTION_TIMEOUTS;
    let since: Option<Instant> = *replica.leaderless_since().borrow();
    since.is_some_and(|since| since.elapsed() >= limit)
}

/// Extends the text of a passing failure, so that etcd's Go client retries.
pub fn retried(status: Status) -> Status {
    if status.code() != Code::Unavailable || !status.message().starts_with("etcdserver: ") {
        return status;
    }
    let text = format!("{}; try again", status.message());
    Status::with_metadata(Code::Unavailable, text, status.metadata().clone())
}
