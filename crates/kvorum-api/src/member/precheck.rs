//! Checks a write without proposing it, for a request that must write something else first.

use kvorum_model::{Command, SizedCommand};

use super::quota::{Applicant, NearLimit};
use super::{MemberApi, RECORD_OVERHEAD_BYTES};
use crate::context::Context;
use crate::errors::{Cause, RequestError};
use crate::replica::need::Need;

impl MemberApi {
    /// Refuses a change of keys that [`MemberApi::write`] would refuse now for its size, its permission or a quota.
    /// Nothing is reserved, so the write can still fail.
    pub async fn check_write(&self, context: &Context, command: &Command) -> Result<(), RequestError> {
        self.handle.require(Need::PRIMARY, context.deadline).await?;
        let checked = self.check_unaudited(context, command).await;
        checked.inspect_err(|error| {
            context.audit.writes(command);
            context.audit.wrote(command, &Err(error.clone()));
        })
    }

    async fn check_unaudited(&self, context: &Context, command: &Command) -> Result<(), RequestError> {
        let limits = context.limits(&self.handle);
        let sized = SizedCommand::new(command);
        sized.validate(&limits).map_err(RequestError::refused)?;
        let caller = self.permit_command(context, command, &limits).await;
        let caller = caller.map_err(RequestError::refused)?;

        let cost = self.cost_of(command, sized.encoded_len());
        let claim = match self.admit_at_once(cost.stored_bytes) {
            Ok(claim) => claim,
            Err(NearLimit) => {
                let write = Applicant {
                    context,
                    command,
                    caller: caller.as_ref(),
                    bytes: (cost.bytes + RECORD_OVERHEAD_BYTES) as u64,
                    claimed_bytes: cost.stored_bytes,
                };
                let room = Box::pin(self.await_room(write)).await;
                room.map_err(Cause::not_applied)?
            }
        };
        if let Some(claim) = claim {
            claim.withdraw();
        }
        Ok(())
    }
}
