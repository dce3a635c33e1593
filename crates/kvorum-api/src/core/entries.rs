//! Writes an administrator's entry that need not be a command.

use kvorum_model::{Content, Error, Note};
use kvorum_mvcc::Applied;

use super::{Core, delegation};
use crate::audit::Subject;
use crate::context::Context;
use crate::errors::WriteError;

impl Core {
    /// Like [`Core::write`], for any kind of entry. One that is no command needs an administrator, and its feature level.
    pub async fn write_entry(&self, context: &Context, content: Content) -> Result<Applied, WriteError> {
        if let Content::Command(command) = content {
            return self.write(context, command).await;
        }
        context.audit.administers(Subject::Nothing);
        if let Content::Note(Note::Quotas(quotas)) = content {
            context.audit.sets_quotas(quotas);
        }
        let result = self.propose_as_admin(context, content).await;
        context.audit.changed(Subject::Nothing, &result);
        result
    }

    async fn propose_as_admin(&self, context: &Context, content: Content) -> Result<Applied, WriteError> {
        context.check_leader_for_write(&self.handle)?;
        let caller = Some(self.permit_admin(context).await.map_err(WriteError::Refused)?);
        let mut result = self
            .handle
            .write_entry(content.clone(), caller.clone(), context.session, context.deadline)
            .await;
        if result == Err(WriteError::Refused(Error::NoSpace)) && self.follows_with_full_disk() {
            result = delegation::by_leader(self, content, caller, context.session, context.deadline).await;
        }
        if !matches!(result, Ok(_) | Err(WriteError::Refused(_))) {
            self.metrics.proposals_failed.add_one();
        }
        result
    }
}
