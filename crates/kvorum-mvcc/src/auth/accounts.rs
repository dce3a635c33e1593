//! Converts between the state and [`Accounts`].

use std::sync::Arc;

use kvorum_model::{Access, Permission, ROOT_ROLE};
use kvorum_store::StoreError;

use super::{ApiTokens, AuthChange, AuthState, ROLE, USER, User, Write, name_key, role_record, user_record};
use crate::exchange::{Account, Accounts};
use crate::follow::codec::{put_accounts, read_accounts};
use crate::records::Fields;

impl Accounts {
    /// The bytes in which a standby gets them too.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_accounts(&mut out, self);
        out
    }

    /// The inverse of [`Accounts::encode`].
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Accounts, StoreError> {
        let mut fields = Fields(bytes);
        let accounts = read_accounts(&mut fields)?;
        fields.end().map(|()| accounts)
    }
}

impl AuthState {
    /// All users, roles and API tokens, with the hashes of the passwords and tokens.
    pub fn accounts(&self) -> Accounts {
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
            api_tokens: self.api_tokens().cloned().collect(),
        }
    }

    /// A state that permits what `accounts` permit, and meets the invariants of this module.
    pub(crate) fn of(accounts: &Accounts) -> AuthState {
        let roles = accounts.roles.iter();
        let mut state = AuthState {
            enabled: accounts.is_enabled,
            revision: accounts.revision.max(1),
            roles: roles
                .map(|(name, all)| (name.clone(), Arc::new(merged(all))))
                .collect(),
            ..AuthState::default()
        };
        for account in &accounts.users {
            let exists = |role: &&String| *role == ROOT_ROLE || state.roles.contains_key(*role);
            let roles = account.roles.iter().filter(exists).cloned().collect();
            let user = User {
                password: account.password.clone().unwrap_or_default(),
                no_password: account.password.is_none(),
                grants: state.grants_of(&roles),
                roles,
                added_at: 0,
            };
            state.users.insert(account.name.clone(), Arc::new(user));
        }
        let tokens = accounts.api_tokens.iter().cloned();
        state.api_tokens = ApiTokens::of(tokens.filter(|token| state.users.contains_key(&token.user)));
        state
    }

    /// Whether this is the state for `accounts`.
    pub fn has(&self, accounts: &Accounts) -> bool {
        *self == AuthState::of(accounts)
    }

    /// All records of this state.
    pub(crate) fn writes(&self) -> impl Iterator<Item = Write> {
        let users = self.users.iter().map(|(name, user)| user_record(name, user));
        let roles = self.roles.iter().map(|(name, all)| role_record(name, all));
        users
            .chain(roles)
            .chain(self.api_tokens.writes())
            .chain([self.record()])
    }

    /// The state for `accounts`, which takes the place of this one.
    pub(crate) fn replaced(
        &self,
        accounts: &Accounts,
        writes: &mut Vec<Write>,
        changes: &mut Vec<AuthChange>,
    ) -> AuthState {
        let mut new = AuthState::of(accounts);
        new.api_tokens.succeed(&self.api_tokens, new.revision, writes);
        for (name, old) in &self.users {
            let user = new.users.get(name);
            writes.extend(user.is_none().then(|| (name_key(USER, name), None)));
            if user.is_none_or(|user| user.password != old.password) {
                changes.push(AuthChange::UserTokensEnd(name.clone()));
            }
        }
        let gone = self.roles.keys().filter(|name| !new.roles.contains_key(*name));
        writes.extend(gone.map(|name| (name_key(ROLE, name), None)));
        writes.extend(new.writes());
        changes.extend((self.enabled && !new.enabled).then_some(AuthChange::AllTokensEnd));
        new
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
