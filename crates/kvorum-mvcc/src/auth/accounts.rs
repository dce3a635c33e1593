//! Converts between the state and [`Accounts`].

use kvorum_model::{Access, Permission, ROOT_ROLE};

use super::{AuthState, User, Write, role_record, user_record};
use crate::exchange::{Account, Accounts};

impl AuthState {
    pub(crate) fn accounts(&self) -> Accounts {
        let users = self.users.iter().map(|(name, user)| Account {
            name: name.clone(),
            password: (!user.no_password).then(|| user.password.clone()),
            roles: user.roles.iter().cloned().collect(),
        });
        let roles = self.roles.iter();
        Accounts {
            is_enabled: self.enabled,
            revision: self.revision,
            users: users.collect(),
            roles: roles.map(|(name, all)| (name.clone(), all.to_vec())).collect(),
        }
    }

    /// The records of a state that permits what `accounts` permit, and meets the invariants of this module.
    pub(crate) fn writes_of(accounts: &Accounts) -> Vec<Write> {
        let state = AuthState {
            enabled: accounts.is_enabled,
            revision: accounts.revision.max(1),
            ..AuthState::default()
        };
        let roles: std::collections::BTreeSet<&str> =
            accounts.roles.iter().map(|(name, _)| &**name).collect();
        let users = accounts.users.iter().map(|account| {
            let exists = |role: &&String| *role == ROOT_ROLE || roles.contains(role.as_str());
            let user = User {
                password: account.password.clone().unwrap_or_default(),
                no_password: account.password.is_none(),
                roles: account.roles.iter().filter(exists).cloned().collect(),
                ..User::default()
            };
            user_record(&account.name, &user)
        });
        let roles = accounts.roles.iter();
        let roles = roles.map(|(name, permissions)| role_record(name, &merged(permissions)));
        users.chain(roles).chain([state.record()]).collect()
    }
}

/// One permission for each range, in the order of their keys. etcd may have several, which add up.
fn merged(permissions: &[Permission]) -> Vec<Permission> {
    let mut sorted = permissions.to_vec();
    sorted.sort_by(|one, other| one.range.key.cmp(&other.range.key));
    let mut merged: Vec<Permission> = Vec::new();
    for permission in sorted {
        let same_key = merged.iter_mut().rev();
        let mut same_key = same_key.take_while(|known| known.range.key == permission.range.key);
        match same_key.find(|known| known.range == permission.range) {
            Some(known) if known.access != permission.access => known.access = Access::ReadWrite,
            Some(_) => {}
            None => merged.push(permission),
        }
    }
    merged
}
