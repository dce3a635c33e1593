//! Translates the changes of users and roles in etcd's log.
//!
//! The result must equal the conversion of a database in which etcd has applied them: later entries of the log may be acknowledged
//! writes that need these accounts. The messages are etcd's, with bytes for its strings, which need not be UTF-8.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_model::{Access, AuthCommand, KeyRange, Permission, Secret};
use kvorum_proto::authpb;
use prost::{Message, Oneof};

use crate::Error;
use crate::database::{Database, text};
use crate::schema::{self, decode};

/// Up to this length, `sort.Sort` keeps the order of equal elements in every version of Go.
const STABLE_SORT_MAX: usize = 6;

#[derive(Clone, Oneof)]
pub(super) enum AccountChange {
    #[prost(message, tag = "1000")]
    EnableAuth(()),
    #[prost(message, tag = "1011")]
    DisableAuth(()),
    #[prost(message, tag = "1100")]
    AddUser(NewUser),
    #[prost(message, tag = "1101")]
    DeleteUser(Named),
    #[prost(message, tag = "1103")]
    SetPassword(NewPassword),
    #[prost(message, tag = "1104")]
    GrantRole(UserRole),
    #[prost(message, tag = "1105")]
    RevokeRole(UserRole),
    #[prost(message, tag = "1200")]
    AddRole(Named),
    #[prost(message, tag = "1201")]
    DeleteRole(Named),
    #[prost(message, tag = "1203")]
    GrantPermission(Grant),
    #[prost(message, tag = "1204")]
    RevokePermission(Revocation),
}

#[derive(Clone, Message)]
pub(super) struct Named {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct NewUser {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    options: Option<authpb::UserAddOptions>,
    #[prost(bytes = "vec", tag = "4")]
    hash: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct NewPassword {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    password: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    hash: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct UserRole {
    #[prost(bytes = "vec", tag = "1")]
    user: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    role: Vec<u8>,
}

#[derive(Clone, Message)]
pub(super) struct Grant {
    #[prost(bytes = "vec", tag = "1")]
    role: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    permission: Option<authpb::Permission>,
}

#[derive(Clone, Message)]
pub(super) struct Revocation {
    #[prost(bytes = "vec", tag = "1")]
    role: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    end: Vec<u8>,
}

/// Why only etcd can apply a change.
#[derive(Debug, thiserror::Error)]
pub(super) enum Untranslatable {
    #[error("its password cannot be hashed")]
    Password,
    #[error("its effect depends on how etcd has sorted the permissions of a role")]
    UnknownOrder,
}

/// The part of etcd's state on which a change depends, and which the state machine does not have.
#[derive(Default)]
pub(super) struct AccountReplay {
    bcrypt_cost: u32,
    /// etcd 3.4 hashes an empty new password. Later versions store no hash, so that the user cannot log in.
    hashes_empty_password: bool,
    roles: BTreeMap<Vec<u8>, PermissionList>,
}

impl AccountReplay {
    pub(super) fn new(database: &Database, bcrypt_cost: u32) -> Result<AccountReplay, Error> {
        let mut roles = BTreeMap::new();
        for (_, value) in database.records(schema::ROLES)? {
            let role: schema::Role = decode(value, "a role")?;
            let list = PermissionList {
                entries: role.permissions,
                is_order_unknown: false,
            };
            roles.insert(role.name, list);
        }
        Ok(AccountReplay {
            bcrypt_cost,
            hashes_empty_password: database.cluster_version()?.starts_with(b"3.4."),
            roles,
        })
    }

    /// The command for an administrator's change; `None` if etcd refuses the change.
    pub(super) fn command(&mut self, change: AccountChange) -> Result<Option<AuthCommand>, Untranslatable> {
        Ok(Some(match change {
            AccountChange::EnableAuth(()) => AuthCommand::Enable,
            AccountChange::DisableAuth(()) => AuthCommand::Disable,
            AccountChange::AddUser(user) => return self.add_user(user),
            AccountChange::DeleteUser(user) => AuthCommand::UserDelete {
                name: text(user.name),
            },
            AccountChange::SetPassword(user) => return self.set_password(user),
            AccountChange::GrantRole(grant) => AuthCommand::UserGrantRole {
                name: text(grant.user),
                role: text(grant.role),
            },
            AccountChange::RevokeRole(grant) => AuthCommand::UserRevokeRole {
                name: text(grant.user),
                role: text(grant.role),
            },
            AccountChange::AddRole(role) => {
                self.roles.entry(role.name.clone()).or_default();
                AuthCommand::RoleAdd {
                    name: text(role.name),
                }
            }
            AccountChange::DeleteRole(role) => {
                self.roles.remove(&role.name);
                AuthCommand::RoleDelete {
                    name: text(role.name),
                }
            }
            AccountChange::GrantPermission(grant) => return self.grant(grant),
            AccountChange::RevokePermission(Revocation { role, key, end }) => {
                let range = KeyRange {
                    key: key.into(),
                    end: end.into(),
                };
                if let Some(list) = self.roles.get_mut(&role) {
                    list.entries.retain(|entry| range_of(entry) != range);
                }
                AuthCommand::RoleRevokePermission {
                    name: text(role),
                    range,
                }
            }
        }))
    }

    fn add_user(&self, user: NewUser) -> Result<Option<AuthCommand>, Untranslatable> {
        let no_password = user.options.is_some_and(|options| options.no_password);
        let password = if no_password {
            Some(Secret::default())
        } else if user.hash.is_empty() {
            Some(self.hash(&user.password)?)
        } else {
            logged_hash(user.hash)
        };
        let name = text(user.name);
        Ok(password.map(|password| AuthCommand::UserAdd {
            name,
            password,
            no_password,
        }))
    }

    fn set_password(&self, user: NewPassword) -> Result<Option<AuthCommand>, Untranslatable> {
        let has_password = !user.password.is_empty() || self.hashes_empty_password;
        let password = match has_password && user.hash.is_empty() {
            true => Some(self.hash(&user.password)?),
            false => logged_hash(user.hash),
        };
        let name = text(user.name);
        Ok(password.map(|password| AuthCommand::UserChangePassword { name, password }))
    }

    /// etcd 3.4 logs the password itself.
    fn hash(&self, password: &[u8]) -> Result<Secret, Untranslatable> {
        let hash = bcrypt::hash(password, self.bcrypt_cost).map_err(|_| Untranslatable::Password)?;
        Ok(Secret(hash.into()))
    }

    fn grant(&mut self, grant: Grant) -> Result<Option<AuthCommand>, Untranslatable> {
        let Some(list) = self.roles.get_mut(&grant.role) else {
            return Ok(None);
        };
        let Some(new) = grant.permission else {
            return Ok(None);
        };
        let range = range_of(&new);
        let is_ordered = range.end.is_empty() || range.key < range.end || range.is_from_key();
        if range.key.is_empty() || !is_ordered {
            return Ok(None);
        }
        list.grant(new)?;
        let name = text(grant.role);
        Ok(Some(match list.access(&range) {
            Some(access) => AuthCommand::RoleGrantPermission {
                name,
                permission: Permission { access, range },
            },
            // An unknown type grants nothing, but replaces a known one.
            None => AuthCommand::RoleRevokePermission { name, range },
        }))
    }
}

/// From 3.5 on, etcd logs the hash, in base64. It can come from a client, and etcd refuses a malformed one when it applies the entry.
fn logged_hash(mut base64: Vec<u8>) -> Option<Secret> {
    // Go's decoder skips line ends.
    base64.retain(|byte| !b"\r\n".contains(byte));
    Some(Secret(STANDARD.decode(base64).ok()?.into()))
}

/// The permissions of a role as etcd keeps them. Unlike in the state machine, a range can have several, which add up.
#[derive(Default)]
struct PermissionList {
    /// Those with the same key are in etcd's order, unless `is_order_unknown`.
    entries: Vec<authpb::Permission>,
    is_order_unknown: bool,
}

impl PermissionList {
    /// etcd compares a grant only with the first entry that has its key. If that has another end, it appends the grant and sorts.
    fn grant(&mut self, new: authpb::Permission) -> Result<(), Untranslatable> {
        let has_key = |entry: &authpb::Permission| entry.key == new.key;
        let is_first_unknown =
            self.is_order_unknown && self.entries.iter().filter(|entry| has_key(entry)).count() > 1;
        if is_first_unknown {
            // Replacing and appending have the same effect, unless the grant takes access away.
            let granted = access_of(&new);
            let before = self.access(&range_of(&new));
            if before.is_some() && granted != before && granted != Some(Access::ReadWrite) {
                return Err(Untranslatable::UnknownOrder);
            }
        } else if let Some(first) = self.entries.iter_mut().find(|entry| has_key(entry))
            && first.range_end == new.range_end
        {
            *first = new;
            return Ok(());
        }
        self.entries.push(new);
        self.is_order_unknown |= self.entries.len() > STABLE_SORT_MAX;
        Ok(())
    }

    /// The sum of the entries for exactly this range.
    fn access(&self, range: &KeyRange) -> Option<Access> {
        let entries = self.entries.iter().filter(|entry| range_of(entry) == *range);
        entries
            .filter_map(access_of)
            .reduce(|sum, access| if sum == access { sum } else { Access::ReadWrite })
    }
}

fn range_of(entry: &authpb::Permission) -> KeyRange {
    KeyRange {
        key: entry.key.clone(),
        end: entry.range_end.clone(),
    }
}

fn access_of(entry: &authpb::Permission) -> Option<Access> {
    schema::permission(entry.clone()).map(|permission| permission.access)
}

#[cfg(test)]
mod tests;
