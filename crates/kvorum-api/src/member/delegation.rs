//! Delegates writes to the leader while this member's disk is full. This member cannot apply entries then, so it cannot
//! compute a write's result. The leader proposes the write and returns the result instead.

use std::time::{Duration, Instant};

use kvorum_model::{Caller, Command, Error, LogEntry, Once, Origin, Reply};
use kvorum_mvcc::Applied;
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{PeerWriteRequest, PeerWriteResponse};
use tonic::Status;

use crate::errors::{Cause, RequestError};
use crate::member::MemberApi;
use crate::replica::cancellation::is_caller_gone;
use crate::replica::handle::ReplicaHandle;

/// Delegates a write to the leader because this member's disk is full.
///
/// # Errors
/// - `NoSpace` if the caller is already gone, or the leader did not accept the write. The write was not applied.
/// - `TimedOut` if `deadline` passes. The write may have been applied.
/// - `LeaderLost` if the call to the leader fails in any other way. The write may have been applied.
pub(crate) async fn by_leader(
    api: &MemberApi,
    command: Command,
    caller: Option<Caller>,
    once: Option<Once>,
    deadline: Instant,
) -> Result<Applied, RequestError> {
    let origin = Origin::default();
    let entry = LogEntry {
        time_ms: 0,
        origin,
        once,
        caller,
        command,
    };
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() || is_caller_gone() {
        return Err(RequestError::refused(Error::NoSpace));
    }
    let request = PeerWriteRequest {
        hello: None,
        envelope: entry.encode(),
        timeout_ms: left.as_millis().try_into().unwrap_or(u32::MAX),
    };
    let written = api.peers.forward_write(api.handle.leader(), request);
    let answer = match tokio::time::timeout(left, written).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(status)) if is_refusal(&status) => return Err(RequestError::refused(Error::NoSpace)),
        Ok(Err(_)) => return Err(Cause::LeaderLost.in_doubt()),
        Err(_) => return Err(Cause::TimedOut.in_doubt()),
    };
    Ok(Applied {
        origin,
        index: answer.index,
        term: answer.term,
        revision: answer.revision,
        result: Reply::decode_result(answer.result).map_err(|_| Cause::LeaderLost.in_doubt())?,
    })
}

/// Whether the leader definitely did not apply the write.
fn is_refusal(status: &Status) -> bool {
    Outcome::of(status) == Some(Outcome::NotApplied)
}

/// Proposes a write that another member forwarded.
///
/// # Errors
/// This member is not the leader, the request is malformed, or the write fails. The [`Outcome`] in the gRPC status says
/// whether the write may have been applied.
pub async fn for_member(
    handle: &ReplicaHandle,
    request: PeerWriteRequest,
) -> Result<PeerWriteResponse, Status> {
    if handle.leader() != handle.identity().member_id {
        return Err(Outcome::NotApplied.mark(Status::failed_precondition("etcdserver: not leader")));
    }
    let entry = LogEntry::decode(request.envelope)
        .map_err(|error| Outcome::NotApplied.mark(Status::invalid_argument(error.to_string())))?;
    let deadline = handle.deadline(Some(Duration::from_millis(request.timeout_ms.into())));
    let written = handle.write(entry.command, entry.caller, entry.once, deadline);
    let applied = written.await?;
    let mut result = Vec::new();
    Reply::encode_result(&applied.result, &mut result);
    Ok(PeerWriteResponse {
        result: result.into(),
        index: applied.index,
        term: applied.term,
        revision: applied.revision,
    })
}
