//! The options of a member, as one tree of plain data. This crate does not read the command line, the environment or files.
//!
//! `kvorum-commands` merges defaults, a file, the environment and flags into one [`MemberOptions`], and reports the source of
//! an invalid value. Consistency checks are in [`MemberOptions::validate`], so a program that embeds kvorum gets the
//! same errors as the command line.
//!
//! Related options form a group. Each group has a file with its fields, their defaults and their checks.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

mod address;
mod audit;
mod auth_token;
pub mod backup;
pub mod etcd;
pub mod formation;
pub mod join_token;
mod limits;
mod memory;
mod network;
pub mod pace;
mod plaintext;
mod raft;
mod serving;
mod spelling;
pub mod standby;
mod start;
mod storage;

pub use self::address::{Address, EVERY_INTERFACE};
pub use self::audit::{AuditOptions, OnAuditFailure};
pub use self::auth_token::{AuthToken, JwtOptions, SignMethod};
pub use self::limits::{LimitOptions, WIRE_OVERHEAD_BYTES};
pub use self::memory::{MEMORY_BUDGET, MemoryParts};
pub use self::network::NetworkOptions;
pub use self::plaintext::PlaintextOptions;
pub use self::raft::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, HEARTBEATS_PER_ELECTION_MIN, RaftOptions};
pub use self::serving::ServingOptions;
pub use self::spelling::{Alias, Key, Spelling};
pub use self::start::{INITIAL_MEMBERS_MAX, InitialMember, JoinTokenSource, StartMode, StartOptions};
pub use self::storage::{Quota, StorageOptions};

pub use kvorum_model::SkipEntry;

use self::backup::BackupOptions;
use self::etcd::EtcdOptions;
use self::formation::FormationOptions;
use self::standby::StandbyOptions;

const MIB: usize = 1024 * 1024;

/// bcrypt's lowest cost. The cost is the binary logarithm of the number of rounds.
pub const BCRYPT_COST_MIN: u32 = 4;
/// bcrypt's highest cost.
pub const BCRYPT_COST_MAX: u32 = 31;
/// etcd's default cost of bcrypt.
pub const BCRYPT_COST: u32 = 10;
/// Maximum length of a member name and of a cluster token, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The entry of `cors` that stands for all origins on the browser's own machine, with any port.
pub const LOOPBACK_ORIGINS: &str = "loopback";

/// The error message for an invalid option. One line with the reason and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OptionsError(pub String);

/// Where log lines are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appends to this file.
    File(PathBuf),
}

impl fmt::Display for LogOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogOutput::Stderr => f.write_str("stderr"),
            LogOutput::Stdout => f.write_str("stdout"),
            LogOutput::File(path) => path.display().fmt(f),
        }
    }
}

impl FromStr for LogOutput {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            path => LogOutput::File(path.into()),
        })
    }
}

/// Options of the APIs of other key-value stores that kvorum replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompatOptions {
    /// Allowed CORS origins for `/kv`, `/raft/info`, `/status`, `/v1` and etcd's JSON gateway; `*` allows all, and
    /// [`LOOPBACK_ORIGINS`] the local ones. Web pages served by a member of this cluster are always allowed.
    pub cors: Vec<String>,
    /// Accept join requests without a token (`/register-follower`, `kvorum.v1.Kvorum/Join`).
    pub open_join: bool,
    /// Answer `/health` with 503 if there is no leader, an alarm is active, or a linearizable read fails, as etcd does.
    /// Without this option, the answer is 200 as long as a local read works.
    pub health_as_etcd: bool,
    /// Answer requests for unknown paths and methods in plain text, as "dist-kv-store" does. Without this option, the
    /// answer is JSON.
    pub errors_as_text: bool,
    /// Maximum length of a key in requests to `/key`, in bytes. Other routes and APIs do not have this limit.
    pub key_bytes_max: usize,
    /// Maximum length of a value in requests to `/key`, in bytes.
    pub value_bytes_max: usize,
    /// Number of stored keys at which the `/key` route refuses to create more. Keys created through any API count.
    pub keys_max: usize,
}

impl Default for CompatOptions {
    fn default() -> Self {
        CompatOptions {
            cors: Vec::new(),
            open_join: false,
            health_as_etcd: false,
            errors_as_text: false,
            key_bytes_max: 100,
            value_bytes_max: 200,
            keys_max: 1000,
        }
    }
}

/// Options for logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthOptions {
    /// A token of [`AuthToken::Simple`] expires this long after its last use.
    pub token_ttl: Duration,
    /// The cost of hashing a password, as the binary logarithm of bcrypt's number of rounds: [`BCRYPT_COST_MIN`] to
    /// [`BCRYPT_COST_MAX`].
    pub bcrypt_cost: u32,
}

impl Default for AuthOptions {
    fn default() -> Self {
        AuthOptions {
            token_ttl: Duration::from_secs(300),
            bcrypt_cost: BCRYPT_COST,
        }
    }
}

/// All options of a member. [`MemberOptions::default`] is a one-member cluster on loopback.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberOptions {
    /// This member's name. The ID of an initial member is computed from its name and the cluster token.
    pub name: String,
    /// The data directory; created with mode 0700 if it is missing.
    pub data_dir: PathBuf,
    /// Distinguishes two clusters that use the same member names.
    pub cluster_token: String,
    /// How a member gets into its cluster.
    pub start: StartOptions,
    /// The addresses of a member.
    pub network: NetworkOptions,
    /// TLS for clients: the server's certificate, and the requirements for client certificates. Without a server
    /// certificate, clients use plaintext.
    pub tls: kvorum_tls::ServerOptions,
    /// TLS between members. Without a certificate, members use plaintext.
    pub peer_tls: kvorum_tls::PeerOptions,
    /// The permissions for connections without TLS.
    pub plaintext: PlaintextOptions,
    /// The timing of elections and replication.
    pub raft: RaftOptions,
    /// How long requests wait, and how a member stops serving them.
    pub serving: ServingOptions,
    /// The limits on requests, connections and their buffers.
    pub limits: LimitOptions,
    /// The places and sizes of the log and the store.
    pub storage: StorageOptions,
    /// Total memory for caches and buffers, in bytes. Determines the sizes in [`MemberOptions::memory_parts`], and the
    /// defaults that `kvorum-commands` computes for options such as [`StorageOptions::cache_bytes`].
    pub memory_budget: usize,
    /// Options of the APIs of other key-value stores that kvorum replaces.
    pub compat: CompatOptions,
    /// Options of a member that replaces an etcd server.
    pub etcd: EtcdOptions,
    /// Options for logins.
    pub auth: AuthOptions,
    /// The kind of token issued at login.
    pub auth_token: AuthToken,
    /// The audit log.
    pub audit: AuditOptions,
    /// How the cluster forms, and who leads it.
    pub formation: FormationOptions,
    /// The continuous backup, and the scrub.
    pub backup: BackupOptions,
    /// The running etcd or the other site that the cluster copies, if it is a standby.
    pub standby: StandbyOptions,
    /// How messages name the settings.
    pub spelling: Spelling,
}

impl Default for MemberOptions {
    fn default() -> Self {
        MemberOptions {
            name: "node-1".to_owned(),
            data_dir: PathBuf::from("data"),
            cluster_token: "kvorum".to_owned(),
            start: StartOptions::default(),
            network: NetworkOptions::default(),
            tls: kvorum_tls::ServerOptions::default(),
            peer_tls: kvorum_tls::PeerOptions::default(),
            plaintext: PlaintextOptions::default(),
            raft: RaftOptions::default(),
            serving: ServingOptions::default(),
            limits: LimitOptions::default(),
            storage: StorageOptions::default(),
            memory_budget: MEMORY_BUDGET,
            compat: CompatOptions::default(),
            etcd: EtcdOptions::default(),
            auth: AuthOptions::default(),
            auth_token: AuthToken::default(),
            audit: AuditOptions::default(),
            formation: FormationOptions::default(),
            backup: BackupOptions::default(),
            standby: StandbyOptions::default(),
            spelling: Spelling::default(),
        }
    }
}

impl MemberOptions {
    /// Checks that the options are valid and consistent.
    ///
    /// # Errors
    /// Fails if an option is invalid or conflicts with another. The error describes the first such option and how to
    /// fix it, in one line.
    pub fn validate(&self) -> Result<(), OptionsError> {
        self.validate_member()?;
        self.backup.validate()?;
        self.roster()?;
        self.standby.validate(&self.client_urls())
    }

    fn validate_member(&self) -> Result<(), OptionsError> {
        check_name(&self.spelling.name(Key::Name), &self.name)?;
        self.validate_token()?;
        self.etcd.validate()?;
        self.validate_cluster()?;
        self.tls.validate().map_err(OptionsError)?;
        if !self.has_peer_tls_only_for_calls() {
            self.peer_tls.validate().map_err(OptionsError)?;
        }
        self.validate_listeners()?;
        self.raft.validate(&self.spelling)?;
        require(!self.auth.token_ttl.is_zero(), || {
            "auth-token-ttl must be greater than 0, for example 5m".to_owned()
        })?;
        if let AuthToken::Jwt(jwt) = &self.auth_token {
            jwt.validate()?;
        }
        let costs = BCRYPT_COST_MIN..=BCRYPT_COST_MAX;
        require(costs.contains(&self.auth.bcrypt_cost), || {
            format!("bcrypt-cost must be a number from {BCRYPT_COST_MIN} to {BCRYPT_COST_MAX}")
        })?;
        for origin in &self.compat.cors {
            let is_url = origin.contains("://") && origin.bytes().all(|b| b.is_ascii_graphic());
            let legal = is_url || origin == "*" || origin == LOOPBACK_ORIGINS;
            require(legal, || {
                format!("cors: `{origin}` is not an origin; write http://host:port, or * for all")
            })?;
        }
        self.limits.validate(&self.spelling)?;
        require(self.audit.files_max > 0, || {
            "audit-files-max must be greater than 0".to_owned()
        })?;
        self.storage.validate()
    }
}

/// Checks that a member name is usable in a `name=host:port,...` list and on one line of the `identity` file.
pub fn check_name(option: &str, name: &str) -> Result<(), OptionsError> {
    let is_legal = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.trim() == name
        && !name.contains(|c: char| c.is_control() || matches!(c, ',' | '='));
    require(is_legal, || {
        format!(
            "{option} `{}` must have 1 to {NAME_BYTES_MAX} bytes, and must not contain commas, `=`, control \
             characters, or leading or trailing spaces",
            name.escape_debug()
        )
    })
}

pub(crate) fn require(holds: bool, message: impl FnOnce() -> String) -> Result<(), OptionsError> {
    if holds {
        Ok(())
    } else {
        Err(OptionsError(message()))
    }
}

/// Fails with the name of the first option that is given.
fn refuse_first(given: &[(&str, bool)], why: &str) -> Result<(), OptionsError> {
    let mut given = given.iter();
    given.try_for_each(|(option, is_given)| require(!is_given, || format!("{option} {why}")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
