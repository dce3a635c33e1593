//! The users, permissions and settings of a cluster. They change without a revision, so a count of writes does not show them.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::admin::etcd_ids::first_8;
use kvorum_model::{Access, KeyRange, Permission};
use kvorum_mvcc::exchange::Accounts;
use kvorum_mvcc::{AuthState, ClusterState};
use kvorum_runtime::threads::settings_log::span;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// All names and keys are escaped for a terminal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) has_auth: bool,
    /// The roles of each user.
    pub(crate) users: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of each role.
    pub(crate) roles: BTreeMap<String, BTreeSet<String>>,
    /// A fingerprint of each user's password hash.
    pub(crate) passwords: BTreeMap<String, u64>,
    pub(crate) settings: BTreeMap<String, String>,
    /// The exact accounts, so that a recovery can keep them. Version 0.7.0 sends none.
    #[serde(default, with = "encoded")]
    pub(crate) accounts: Accounts,
}

impl Policy {
    pub(crate) fn of(auth: &AuthState, cluster: &ClusterState) -> Policy {
        let escaped = |name: &str| name.escape_debug().to_string();
        let users = auth.users().map(|user| {
            let roles = auth.user(user).into_iter().flatten();
            (escaped(user), roles.map(escaped).collect())
        });
        let roles = auth.roles().map(|role| {
            let permissions = auth.role(role).unwrap_or_default();
            (escaped(role), permissions.iter().map(describe).collect())
        });
        let accounts = auth.accounts();
        let passwords = accounts.users.iter().map(|user| {
            let hash = user.password.clone().unwrap_or_default();
            (escaped(&user.name), first_8(&Sha256::digest(hash.0)))
        });
        Policy {
            has_auth: auth.is_enabled(),
            users: users.collect(),
            roles: roles.collect(),
            passwords: passwords.collect(),
            settings: settings(cluster),
            accounts,
        }
    }

    pub(crate) fn has_same_accounts(&self, other: &Policy) -> bool {
        self.has_auth == other.has_auth
            && self.users == other.users
            && self.roles == other.roles
            && self.passwords == other.passwords
            && self.accounts.api_tokens == other.accounts.api_tokens
    }

    /// Names the API tokens that `other` lacks.
    pub(crate) fn tokens_beyond(&self, other: &Policy) -> Vec<String> {
        let known: BTreeSet<_> = other.accounts.api_tokens.iter().map(|token| token.hash).collect();
        let tokens = self
            .accounts
            .api_tokens
            .iter()
            .filter(|token| !known.contains(&token.hash));
        let names =
            tokens.map(|token| format!("{} of {}", token.name.escape_debug(), token.user.escape_debug()));
        Vec::from_iter(names.collect::<BTreeSet<_>>())
    }

    /// Whether no user or role has ever existed, as after a bootstrap.
    pub(crate) fn has_never_had_accounts(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty() && self.accounts.revision <= 1
    }
}

mod encoded {
    use kvorum_mvcc::exchange::Accounts;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(accounts: &Accounts, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&accounts.encode())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Accounts, D::Error> {
        Accounts::decode(&Vec::<u8>::deserialize(input)?).map_err(D::Error::custom)
    }
}

/// The values are exact, so that the operator can set them again.
fn settings(cluster: &ClusterState) -> BTreeMap<String, String> {
    let quotas = cluster.quotas.unwrap_or_default();
    let soft_quota_bytes = Some(quotas.soft_quota_bytes).filter(|bytes| *bytes > 0);
    let settings = [
        ("history", span(cluster.settings.history_ms)),
        ("key-bytes-max", size(cluster.settings.key_bytes_max)),
        ("quota", quotas.quota_bytes.map_or("unset".to_owned(), size)),
        ("soft-quota", soft_quota_bytes.map_or("unset".to_owned(), size)),
    ];
    settings.map(|(name, value)| (name.to_owned(), value)).into()
}

/// A size in the largest unit that divides it.
fn size(bytes: u64) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units
        .into_iter()
        .find(|(_, unit_bytes)| bytes.is_multiple_of(*unit_bytes))
    {
        _ if bytes == 0 => "0 (no limit)".to_owned(),
        Some((unit, unit_bytes)) => format!("{}{unit}", bytes / unit_bytes),
        None => format!("{bytes}B"),
    }
}

fn describe(Permission { access, range }: &Permission) -> String {
    let access = match access {
        Access::Read => "read",
        Access::Write => "write",
        Access::ReadWrite => "readwrite",
    };
    let key = range.key.escape_ascii();
    if range.is_point() {
        format!("{access} on \"{key}\"")
    } else if range.is_from_key() {
        format!("{access} on all keys from \"{key}\"")
    } else if *range == KeyRange::prefix(&range.key) {
        format!("{access} on the prefix \"{key}\"")
    } else {
        format!("{access} on \"{key}\" to \"{}\"", range.end.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_limit_is_not_shown_as_a_size() {
        let settings = settings(&ClusterState::default());
        assert_eq!([&settings["quota"], &settings["soft-quota"]], ["unset"; 2]);
        assert_eq!(
            [0, 1025, 1600 << 20].map(size),
            ["0 (no limit)", "1025B", "1600MiB"]
        );
    }
}
