//! The way of each client's write: its checks, its proposal, and its answer.

use kvorum_model::{Command, Error, SizedCommand};
use kvorum_mvcc::{Applied, Unread, changes_data};
use kvorum_proto::Outcome;

use super::access::answers::Answer;
use super::quota::{Applicant, NearLimit};
use super::{MemberApi, RECORD_OVERHEAD_BYTES, delegation};
use crate::activity::trace;
use crate::context::Context;
use crate::errors::{Cause, RequestError};
use crate::memory::write_queue::Turns;
use crate::replica::admission::Admission;
use crate::replica::need::Need;

impl MemberApi {
    /// Proposes a write if the caller has permission, and waits until this member has applied it.
    ///
    /// # Errors
    /// The write is refused, before it enters the log or by the state machine, or its result has not arrived. Each error has
    /// an outcome.
    pub async fn write(&self, context: &Context, command: Command) -> Result<Answer, RequestError> {
        if changes_data(&command) {
            self.handle.require(Need::PRIMARY, context.deadline).await?;
        }

        let mut unread = None;
        context.audit.writes(&command);
        let result = self.check_and_propose(context, &command, &mut unread).await;
        context.audit.wrote(&command, &result);

        let applied = result.map_err(|error| with_advice(error, &command))?;
        if self.met_a_switch(&applied) {
            return Err(self.handle.standby_refusal().into());
        }
        match unread {
            None => self.reads.counted(applied),
            // Boxed, so that the future of a put stays small.
            Some(unread) => {
                let answer = self
                    .reads
                    .answer_to_write(*unread, context.in_parts, context.deadline);
                Box::pin(answer).await
            }
        }
    }

    /// Sets `unread` if the applier has not read the answer.
    async fn check_and_propose(
        &self,
        context: &Context,
        command: &Command,
        unread: &mut Option<Box<Unread>>,
    ) -> Result<Applied, RequestError> {
        context.check_leader(&self.handle).map_err(Cause::not_applied)?;
        let once = context.once().map_err(Cause::in_doubt)?;
        let limits = context.limits(&self.handle);
        let sized = SizedCommand::new(command);
        trace::note_write(command, sized.encoded_len());
        let mut caller = self
            .permit_command(context, command, &limits)
            .await
            .map_err(RequestError::refused)?;
        let cost = self.cost_of(command, sized.encoded_len());
        // An oversized write need not wait for its error. The waits are boxed, so that the future of a put stays small.
        let turns = if cost.needs_turn() && sized.encoded_len() <= limits.request_bytes_max {
            Box::pin(self.turns(context, cost, limits.request_bytes_max))
                .await
                .map_err(Cause::not_applied)?
        } else {
            Turns::default()
        };

        // The room is checked after the turn, because the writes ahead may have taken it.
        let claim = match (command.needs_space() && !context.only_replays())
            .then(|| self.admit_at_once(cost.stored_bytes))
        {
            None => None,
            Some(Ok(claim)) => claim,
            Some(Err(NearLimit)) => {
                let write = Applicant {
                    context,
                    command,
                    caller: caller.as_ref(),
                    bytes: (cost.bytes + RECORD_OVERHEAD_BYTES) as u64,
                    claimed_bytes: cost.stored_bytes,
                };
                Box::pin(self.await_room(write))
                    .await
                    .map_err(Cause::not_applied)?
            }
        };

        let mut admission = Admission {
            handle: &self.handle,
            claim,
            turns,
        };
        let deadline = context.deadline;
        let mut result = self
            .handle
            .propose(&limits, sized, caller.as_ref(), once, deadline, unread)
            .await;
        // The errors below can mean that the permission check used outdated users and roles. Now that this member has
        // applied the rejected write, they are up to date, so check again and retry. Do not retry in a client session:
        // the retry would count as a duplicate and get the same error.
        if let Ok(applied) = &result
            && context.session.is_none()
            && matches!(
                applied.result,
                Err(Error::OldAuthRevision | Error::UserEmpty | Error::UserNotFound)
            )
        {
            let again = self.permit_command(context, command, &limits).await;
            let again = again.map_err(RequestError::refused)?;
            if again != caller {
                caller = again;
                result = self
                    .handle
                    .propose(&limits, sized, caller.as_ref(), once, deadline, unread)
                    .await;
            }
        }
        if self.must_delegate(&result) {
            result = delegation::by_leader(self, command.clone(), caller, once, deadline).await;
        }
        if result.as_ref().is_err_and(|error| error.refusal().is_none()) {
            self.metrics.proposals_failed.add_one();
        }
        if result.is_ok() {
            admission.turns.applied();
        }
        if !result
            .as_ref()
            .is_err_and(|error| error.outcome == Some(Outcome::Unknown))
        {
            admission.end();
        }
        result
    }

    /// Whether a write was on its way when this site stopped taking writes. The state machine has no error of its own for that.
    #[inline]
    fn met_a_switch(&self, applied: &Applied) -> bool {
        matches!(applied.result, Err(Error::PermissionDenied)) && self.handle.state().is_following()
    }

    /// Whether a proposal has failed because this member has a full disk and is not the leader. (A leader with a full disk
    /// transfers leadership instead.)
    #[inline]
    pub(super) fn must_delegate(&self, result: &Result<Applied, RequestError>) -> bool {
        result.as_ref().is_err_and(|error| {
            let status = self.handle.status();
            error.refusal() == Some(&Error::NoSpace) && status.space_exhausted && status.leader != status.id
        })
    }
}

/// Deleting keys is the usual cure for a lack of space, so a deletion that does not fit must name another one.
#[cold]
fn with_advice(error: RequestError, command: &Command) -> RequestError {
    let only_deletes = matches!(command, Command::DeleteRange(_) | Command::Txn(_)) && !command.needs_space();
    match error.cause {
        Cause::Refused(Error::NoSpace) if only_deletes => Cause::NoRoomForDeletion.not_applied(),
        _ => error,
    }
}
