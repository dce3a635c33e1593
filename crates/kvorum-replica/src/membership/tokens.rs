//! Members that join with a token.
//!
//! The leader decides, and writes the new member and the use of the token in one entry. Another change of the membership
//! begins only when this one is applied, so no token adds two members.

use kvorum_model::{MemberRecord, Secret};

use super::Registration;
use crate::interface::{AdminError, AdminReply, AdminRequest};
use crate::replica::{Context, Replica};

impl Replica {
    /// What is to be done about a member that joins with this token. A token adds a member and removes none: one that
    /// lost its data is replaced by an administrator.
    pub(super) fn registration_with_token(
        &self,
        context: &Context<'_>,
        record: MemberRecord,
        token: u64,
        hash: &Secret,
    ) -> Registration {
        let refused = |why| Registration::Done(Err(AdminError::TokenRefused(why)));
        let tokens = &self.cluster.join_tokens;
        let Some(token) = tokens.get(token).filter(|known| known.hash == *hash) else {
            return refused("is not valid: it was deleted, has expired, or is mistyped");
        };
        if token.member != 0 {
            // The member that it added may ask again: it did not receive the answer.
            let added = self.cluster.members.get(&token.member);
            let is_same = added.is_some_and(|added| added.name == record.name && is_known_as(added, &record));
            return match is_same {
                true => Registration::Done(Ok(AdminReply::Known(token.member))),
                false => refused(
                    "was used: each token adds one member, which may repeat it with the same name and address",
                ),
            };
        }
        if token.expires_ms <= self.clock.time_ms(context.now) {
            return refused("has expired");
        }
        match self.registration(context, record) {
            Registration::Change(AdminRequest::Replace { old, .. }) => {
                Registration::Done(Err(AdminError::NameInUse(old)))
            }
            registration => registration,
        }
    }
}

/// Whether a member that joins is this one of the same name: with the same data directory, or not started yet and at the
/// same addresses.
pub(super) fn is_known_as(known: &MemberRecord, record: &MemberRecord) -> bool {
    let is_awaited = known.incarnation == 0 && known.peer_addresses == record.peer_addresses;
    record.incarnation == 0 || record.incarnation == known.incarnation || is_awaited
}
