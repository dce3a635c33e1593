//! Revokes leases for clients.
//!
//! A revocation is a small entry, but the applier deletes all keys of its lease before it applies anything else. So a member
//! proposes large revocations one at a time, and other writes pass between them.

use kvorum_model::Command;

use super::MemberApi;
use super::access::answers::Answer;
use crate::context::Context;
use crate::errors::{Cause, RequestError};

impl MemberApi {
    /// Revokes a lease, like [`MemberApi::write`]. If it has many keys, the request first waits for the turn of its connection.
    pub async fn revoke_lease(&self, context: &Context, id: i64) -> Result<Answer, RequestError> {
        let _place = if self.reads.is_large_lease(id) {
            let place = self.reads.large_revocations.place();
            let place = tokio::time::timeout_at(context.deadline.into(), place).await;
            Some(place.map_err(|_| Cause::Overloaded.not_applied())?)
        } else {
            None
        };
        self.write(context, Command::LeaseRevoke { id, expiry: None })
            .await
    }
}
