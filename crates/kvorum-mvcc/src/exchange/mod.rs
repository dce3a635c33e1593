//! The state in terms that other systems share: versions of keys, leases, accounts and alarms.
//!
//! [`Contents`] reads them from a view, and [`Loader`] builds a new store from them. Sessions, members and settings are not
//! part of it.

mod contents;
mod loader;

use bytes::Bytes;
use kvorum_model::{Alarm, EventKind, KeyValue, Permission, Revision, Secret};

pub use self::contents::Contents;
pub use self::loader::{LoadError, Loaded, Loader};
use crate::leases::LeaseRecord;

/// One retained change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Whether it is a put or a deletion.
    pub kind: EventKind,
    /// The record. A deletion has only `key` and `mod_revision`.
    pub kv: KeyValue,
    /// The number of the change within its revision, from 0.
    pub sub: u32,
}

impl Version {
    /// The put that wrote `kv`.
    pub fn put(kv: KeyValue, sub: u32) -> Version {
        let kind = EventKind::Put;
        Version { kind, kv, sub }
    }

    /// The deletion of `key` at a revision.
    pub fn deletion(key: Bytes, revision: Revision, sub: u32) -> Version {
        let kv = KeyValue {
            key,
            mod_revision: revision,
            ..KeyValue::default()
        };
        let kind = EventKind::Delete;
        Version { kind, kv, sub }
    }
}

/// Everything but the versions. It is small enough for memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// The last compaction; 0 for none.
    pub compacted: Revision,
    /// The leases. A loader uses only their IDs and times to live.
    pub leases: Vec<LeaseRecord>,
    /// The active alarms, each with its member.
    pub alarms: Vec<(Alarm, u64)>,
    /// Users and roles.
    pub accounts: Accounts,
}

/// Users, roles and permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    /// Whether authentication is enabled.
    pub is_enabled: bool,
    /// The number of changes to users and roles, plus one.
    pub revision: u64,
    /// The users, in the order of their names.
    pub users: Vec<Account>,
    /// The roles with their permissions, in the order of their names.
    pub roles: Vec<(String, Vec<Permission>)>,
    /// The API tokens, in the order of their hashes. etcd's formats have none.
    pub api_tokens: Vec<kvorum_model::ApiToken>,
}

/// One user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The user's name.
    pub name: String,
    /// The bcrypt hash of the password; `None` if only a certificate identifies the user.
    pub password: Option<Secret>,
    /// The user's roles.
    pub roles: Vec<String>,
}

impl Account {
    /// A user with these fields.
    pub fn new(name: String, password: Option<Secret>, roles: Vec<String>) -> Account {
        Account {
            name,
            password,
            roles,
        }
    }
}
