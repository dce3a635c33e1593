//! Permissions whose key is empty.
//!
//! Early versions of etcd 3.4 and 3.5 store them. They grant nothing there, because the empty key sorts last in etcd's
//! intervals. kvorum 0.3.0 took them over as ranges from the first key on. So a state may have them until a member revokes
//! them. They count for no request, but they still count for entries of the log, which every version must apply alike.

use std::sync::Arc;

use kvorum_model::{Access, Caller, Command, Error, KeyRange, Permission};

use super::{AuthState, Grants};
use crate::leases::Leases;

pub(super) fn is_keyless(permission: &Permission) -> bool {
    permission.range.key.is_empty()
}

impl AuthState {
    /// The role and the range of a permission whose key is empty, if there is one.
    pub fn keyless_permission(&self) -> Option<(&str, &KeyRange)> {
        self.roles.iter().find_map(|(role, permissions)| {
            // Permissions ascend by key.
            let keyless = permissions.first().filter(|first| is_keyless(first))?;
            Some((role.as_str(), &keyless.range))
        })
    }

    /// Whether a role of the user has a permission whose key is empty.
    pub fn has_keyless_permission(&self, user: &str) -> bool {
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        roles
            .filter_map(|role| self.roles.get(role)?.first())
            .any(is_keyless)
    }

    /// As [`AuthState::check_command`], for a committed entry.
    pub(crate) fn check_entry(
        &self,
        caller: Option<&Caller>,
        command: &Command,
        leases: &Leases,
    ) -> Result<(), Error> {
        if !self.enabled {
            return Ok(());
        }
        let check = |auth: &AuthState| {
            auth.check_command(caller, command, |id| {
                auth.deciding_key::<Error>(caller, Access::Write, |from, to| {
                    Ok(leases.first_key(id, from, to))
                })
                .map(Vec::from_iter)
            })
        };
        let checked = check(self);
        match caller {
            Some(Caller { user, .. }) if checked.is_err() && self.has_keyless_permission(user) => {
                check(&self.with_keyless_grants(user))
            }
            _ => checked,
        }
    }

    #[cold]
    fn with_keyless_grants(&self, user: &str) -> AuthState {
        let mut state = self.clone();
        if let Some(user) = state.users.get_mut(user).map(Arc::make_mut) {
            let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
            user.grants = Grants::of(roles.flat_map(|permissions| permissions.iter()));
        }
        state
    }
}
