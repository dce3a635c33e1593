//! The table of settings: name, help text, parser and formatter of each.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use kvorum_cli::moment::{self, Moment};
use kvorum_cli::password::parse_user;
use kvorum_model::units::{
    bare_duration_warning, format_duration, format_size, parse_bool, parse_duration_in,
    parse_duration_with_unit, parse_size,
};
use kvorum_options::Address;
pub use kvorum_options::LogOutput;
use kvorum_options::OnAuditFailure;
use kvorum_options::backup::{BackupMoment, parse_location};
use kvorum_options::etcd::{Endpoint, Listener, Serves};
use kvorum_options::formation::Discover;
use kvorum_options::standby::SourceUser;

use super::{ServeSettings, auth_token};

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Destinations, format and level of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Destinations of log lines; at least one.
    pub outputs: Vec<LogOutput>,
    /// Format of log lines.
    pub format: LogFormat,
    /// The least severe level that is logged.
    pub level: tracing::Level,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            outputs: vec![LogOutput::Stderr],
            format: LogFormat::Text,
            level: tracing::Level::INFO,
        }
    }
}

/// The TOML type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string, also for durations and sizes.
    Text,
    /// A string with a password, in which spaces at the ends count.
    Secret,
    /// A comma-separated string, or an array of strings.
    List,
    /// `true` or `false`.
    Bool,
    /// An integer.
    Number,
}

/// One setting.
pub(super) struct Setting {
    /// The setting's name, used both as the flag and as the key in the configuration file.
    pub(super) key: &'static str,
    /// Placeholder for the value in the help text.
    pub(super) hint: &'static str,
    pub(super) kind: Kind,
    /// Help text.
    pub(super) help: &'static str,
    /// Formats the current value so that [`Setting::set`] accepts it; empty if unset.
    pub(super) show: fn(&ServeSettings) -> String,
    /// Parses and stores a value.
    pub(super) set: fn(&mut ServeSettings, &str) -> Result<(), String>,
}

impl Setting {
    /// The name that a release had for this setting. It still works as a flag, a variable and a key.
    pub(super) fn former_key(&self) -> Option<&'static str> {
        match self.key {
            "standby-of" => Some("follow"),
            "standby-cacert" => Some("follow-cacert"),
            "standby-cert" => Some("follow-cert"),
            "standby-key" => Some("follow-key"),
            "standby-user" => Some("follow-user"),
            _ => None,
        }
    }

    /// A warning if this valid value has no unit, and is easily misread.
    pub(super) fn unit_warning(&self, value: &str) -> Option<String> {
        match self.hint {
            "DURATION|HOURS" => bare_duration_warning(value, "h"),
            "DURATION|SECONDS" => bare_duration_warning(value, "s"),
            "DURATION|MILLISECONDS" => bare_duration_warning(value, "ms"),
            "SIZE" if self.key != "key-bytes-max" => {
                (1..1 << 20).contains(&value.parse::<u64>().ok()?).then(|| {
                    format!(
                        "`{value}` has no unit and means bytes; write {value}B, or for example {value}MiB"
                    )
                })
            }
            _ => None,
        }
    }

    /// All names of this setting.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.key).chain(self.former_key())
    }
}

/// The setting with this name. Each start of the program looks up all of them.
pub(super) fn find(key: &str) -> Option<&'static Setting> {
    static BY_KEY: LazyLock<BTreeMap<&str, &Setting>> = LazyLock::new(|| {
        let entries = |setting: &'static Setting| setting.keys().map(move |key| (key, setting));
        TABLE.iter().flat_map(entries).collect()
    });
    BY_KEY.get(key).copied()
}

fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Parses an address to listen on. URLs are refused, because `https://` would wrongly suggest that the scheme enables
/// TLS. A port uses TLS only if a certificate is configured.
fn own_address(text: &str) -> Result<Address, String> {
    match text.split_once("://") {
        Some((_, rest)) => Err(format!(
            "`{text}` is a URL; write {rest} (the port uses TLS if a certificate is configured)"
        )),
        None => parsed(text),
    }
}

fn own_addresses(text: &str) -> Result<Vec<Address>, String> {
    list(text)?
        .iter()
        .map(|part: &String| own_address(part))
        .collect()
}

/// Parses a comma-separated list. Empty parts are skipped.
fn list<T: FromStr<Err: Display>>(text: &str) -> Result<Vec<T>, String> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(parsed)
        .collect()
}

fn joined<T: Display>(values: &[T]) -> String {
    values
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Parses a destination of a log. `-` is standard output, as in all commands.
fn output(text: &str) -> Result<LogOutput, String> {
    parsed(if text == "-" { "stdout" } else { text })
}

fn number(text: &str) -> Result<usize, String> {
    text.parse()
        .map_err(|_| format!("`{text}` is not a whole number"))
}

fn small_number(text: &str) -> Result<u32, String> {
    u32::try_from(number(text)?).map_err(|_| format!("`{text}` is too large"))
}

fn size(text: &str) -> Result<usize, String> {
    usize::try_from(parse_size(text)?)
        .map_err(|_| format!("`{text}` exceeds the address space of this machine"))
}

/// A time ago would mean another moment at each start.
fn fixed_moment(text: &str) -> Result<BackupMoment, String> {
    match (!text.is_empty()).then(|| moment::parse(text)).transpose()? {
        None => Ok(BackupMoment::Newest),
        Some(Moment::Revision(revision)) => Ok(BackupMoment::Revision(revision)),
        Some(Moment::Time(ms)) => Ok(BackupMoment::Time(ms)),
        Some(_) => Err("write a revision, or a time such as 2026-03-01T14:05:30Z".to_owned()),
    }
}

fn show_moment(moment: &BackupMoment) -> String {
    match moment {
        BackupMoment::Revision(revision) => revision.to_string(),
        BackupMoment::Time(ms) => moment::format_time(*ms),
        _ => String::new(),
    }
}

/// Does not ask for a missing password, because `kvorum config` needs none.
fn source_user(text: &str) -> Result<SourceUser, String> {
    let user = parse_user(text)?;
    let password = user.has_password().then(|| user.password()).transpose();
    let password = password.map_err(|failure| failure.to_string())?;
    Ok(SourceUser::new(user.name().to_owned(), password))
}

fn metrics_addresses(listeners: &[Listener]) -> Vec<Address> {
    let addresses = listeners.iter().filter_map(|listener| match &listener.at {
        Endpoint::Tcp(address) => Some(address.clone()),
        Endpoint::Tls(_) | Endpoint::Unix(_) => None,
    });
    addresses.collect()
}

/// A setting whose value is one field of [`ServeSettings`]. `$show` formats the field, and `$parse` parses its new value.
macro_rules! setting {
    ($key:literal, $hint:literal, $kind:ident, $help:literal, $($field:ident).+, $show:expr, $parse:expr) => {
        Setting {
            key: $key,
            hint: $hint,
            kind: Kind::$kind,
            help: $help,
            show: |settings| ($show)(&settings.$($field).+),
            set: |settings, text| {
                settings.$($field).+ = ($parse)(text)?;
                Ok(())
            },
        }
    };
}

macro_rules! text {
    ($key:literal, $hint:literal, $help:literal, $($field:ident).+) => {
        setting!($key, $hint, Text, $help, $($field).+, String::to_owned, parsed::<String>)
    };
}
macro_rules! switch {
    ($key:literal, $help:literal, $($field:ident).+) => {
        setting!($key, "BOOL", Bool, $help, $($field).+, bool::to_string, parse_bool)
    };
}
/// A number without a unit means seconds, unless the first argument says otherwise: etcd counts the timing of Raft in
/// milliseconds and the history in hours, and users copy its values. `with_unit` refuses such a number.
macro_rules! duration {
    (with_unit, $key:literal, $help:literal, $($field:ident).+) => {
        setting!(
            $key,
            "DURATION",
            Text,
            $help,
            $($field).+,
            |d: &Duration| format_duration(*d),
            parse_duration_with_unit
        )
    };
    (ms, $($rest:tt)+) => { duration!(@ "DURATION|MILLISECONDS", "ms", $($rest)+) };
    (h, $($rest:tt)+) => { duration!(@ "DURATION|HOURS", "h", $($rest)+) };
    (@ $hint:literal, $unit:literal, $key:literal, $help:literal, $($field:ident).+) => {
        setting!(
            $key,
            $hint,
            Text,
            $help,
            $($field).+,
            |d: &Duration| format_duration(*d),
            |text| parse_duration_in(text, $unit)
        )
    };
    ($($rest:tt)+) => { duration!(@ "DURATION|SECONDS", "s", $($rest)+) };
}
macro_rules! size {
    ($key:literal, $help:literal, $($field:ident).+) => {
        setting!($key, "SIZE", Text, $help, $($field).+, |bytes: &usize| format_size(*bytes as u64), size)
    };
}
macro_rules! number {
    ($key:literal, $help:literal, $($field:ident).+) => {
        setting!($key, "N", Number, $help, $($field).+, usize::to_string, number)
    };
}
macro_rules! list {
    ($key:literal, $hint:literal, $help:literal, $($field:ident).+) => {
        setting!($key, $hint, List, $help, $($field).+, |all: &Vec<_>| joined(all), list)
    };
}

macro_rules! optional_path {
    ($key:literal, $hint:literal, $help:literal, $($field:ident).+) => {
        setting!(
            $key,
            $hint,
            Text,
            $help,
            $($field).+,
            |path: &Option<PathBuf>| path.as_ref().map_or(String::new(), |path| path.display().to_string()),
            |text: &str| Ok::<_, String>(Some(PathBuf::from(text)).filter(|path| !path.as_os_str().is_empty()))
        )
    };
}

/// The settings grouped by purpose, in the order of the help text.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    (
        "Cluster",
        &[
            "name",
            "initial-cluster",
            "cluster-token",
            "join",
            "bootstrap",
            "listen-before-founding",
            "unnamed-founders",
            "join-through",
            "join-token",
            "join-token-file",
            "join-timeout",
            "open-join",
            "serve-when-voter",
            "preferred-leaders",
            "last-resort-leaders",
        ],
    ),
    (
        "Automatic membership",
        &[
            "discover",
            "cluster-size",
            "founded-file",
            "initial-snapshot",
            "initial-backup",
            "initial-backup-at",
            "initial-revision-bump",
            "initial-keep-revisions",
        ],
    ),
    (
        "Network",
        &[
            "listen-client",
            "listen-peer",
            "listen-metrics",
            "allow-plaintext",
            "allow-plaintext-clients",
            "allow-plaintext-peers",
            "advertise-client",
            "advertise-peer",
            "listen-client-optional",
            "peer-domain",
            "peer-threads",
            "cors",
            "host-whitelist",
        ],
    ),
    (
        "TLS for clients",
        &[
            "cert-file",
            "key-file",
            "trusted-ca-file",
            "client-cert-auth",
            "client-crl-file",
            "client-cert-allowed-hostname",
            "auto-tls",
        ],
    ),
    (
        "TLS between members",
        &[
            "peer-cert-file",
            "peer-key-file",
            "peer-trusted-ca-file",
            "peer-client-cert-file",
            "peer-client-key-file",
            "peer-crl-file",
            "peer-cert-allowed-cn",
            "peer-cert-allowed-hostname",
            "peer-auto-tls",
        ],
    ),
    (
        "TLS",
        &[
            "tls-min-version",
            "tls-max-version",
            "cipher-suites",
            "self-signed-cert-validity",
            "migrate-to-tls",
        ],
    ),
    (
        "Storage",
        &[
            "data-dir",
            "history",
            "quota-bytes",
            "quota-alarm-stays",
            "log-dir",
            "store-dir",
            "in-memory",
            "memory-budget",
            "memtable-bytes",
            "cache-bytes",
            "log-bytes-max",
            "skip-entry",
        ],
    ),
    (
        "Backup and scrub",
        &[
            "backup-to",
            "backup-key-file",
            "backup-keep",
            "backup-base-interval",
            "scrub-interval",
            "scrub-rate",
        ],
    ),
    (
        "Timing",
        &[
            "election-timeout",
            "heartbeat-interval",
            "check-quorum",
            "lease-reads",
            "step-aside",
            "step-aside-at-once",
            "request-timeout",
            "stop-delay",
            "drain-timeout",
            "start-delay",
            "vote-timeout",
            "append-timeout",
        ],
    ),
    (
        "Limits",
        &[
            "request-bytes-max",
            "key-bytes-max",
            "max-txn-ops",
            "requests-max",
            "connections-max",
            "write-bytes-max",
            "range-bytes-max",
            "watch-ring-bytes",
            "watch-stream-bytes-max",
            "append-entries-max",
        ],
    ),
    ("Authentication", &["auth-token", "auth-token-ttl", "bcrypt-cost"]),
    (
        "Logging",
        &[
            "log-level",
            "log-format",
            "log-outputs",
            "audit-log",
            "audit-reads",
            "audit-file-bytes-max",
            "audit-files-max",
            "audit-on-failure",
        ],
    ),
    (
        "Standby",
        &[
            "standby-of",
            "standby-cacert",
            "standby-cert",
            "standby-key",
            "standby-user",
            "standby-quota-bytes",
        ],
    ),
    (
        "Compatibility",
        &[
            "compat-version",
            "errors-as-text",
            "service-key-max-len",
            "service-val-max-len",
            "service-max-map-size",
        ],
    ),
];

/// The settings that most members need: `serve -h` shows only these.
pub(super) const COMMON: &[&str] = &[
    "name",
    "initial-cluster",
    "discover",
    "join",
    "listen-client",
    "listen-peer",
    "allow-plaintext",
    "cert-file",
    "key-file",
    "data-dir",
    "history",
    "quota-bytes",
    "log-level",
    "standby-of",
];

/// All settings, in the order in which `kvorum config` prints them.
pub(super) static TABLE: &[Setting] = &[
    text!(
        "name",
        "NAME",
        "Name of this member, unique in the cluster",
        serve.name
    ),
    setting!(
        "data-dir",
        "DIR",
        Text,
        "Data directory of this member; created if missing",
        serve.data_dir,
        |path: &PathBuf| path.display().to_string(),
        |text: &str| match text {
            "" => Err("the path is empty".to_owned()),
            path => Ok(PathBuf::from(path)),
        }
    ),
    optional_path!(
        "log-dir",
        "DIR",
        "Directory of the Raft log [default: `log` in data-dir]",
        serve.storage.log_dir
    ),
    optional_path!(
        "store-dir",
        "DIR",
        "Directory of the store [default: `store` in data-dir]",
        serve.storage.store_dir
    ),
    switch!(
        "in-memory",
        "Keep the data in a temporary directory that is deleted at exit",
        in_memory
    ),
    list!(
        "initial-cluster",
        "NAME=HOST:PORT,...",
        "Names and peer addresses of the initial members, including this one. Defines the cluster if the data \
         directory is empty; keep it afterwards, because it still supplies addresses",
        serve.start.initial_cluster
    ),
    setting!(
        "discover",
        "DOMAIN:PORT|NAME=HOST:PORT,...",
        List,
        "Bootstrap, join or rejoin the cluster automatically. The peers are in this list, or in this domain, where the member STEM-N is \
         at STEM-N.DOMAIN:PORT",
        start.discover,
        |discover: &Option<Discover>| discover.as_ref().map_or(String::new(), ToString::to_string),
        |text: &str| (!text.is_empty()).then(|| parsed(text)).transpose()
    ),
    number!(
        "cluster-size",
        "Number of members at bootstrap; `kvorum cluster resize` changes it later [default: all in the list, or 3]",
        serve.formation.size
    ),
    optional_path!(
        "founded-file",
        "FILE",
        "File outside data-dir in which this member remembers its cluster. Without it, bootstrapping needs `kvorum cluster bootstrap`",
        serve.formation.founded_file
    ),
    optional_path!(
        "initial-snapshot",
        "FILE",
        "Snapshot or data directory of kvorum or etcd from which the first member bootstraps the cluster",
        serve.formation.initial_snapshot
    ),
    setting!(
        "initial-backup",
        "DIR|s3://BUCKET/PREFIX",
        Text,
        "Backup from which the first member bootstraps the cluster; read with backup-key-file",
        serve.formation.initial_backup,
        String::to_owned,
        parse_location
    ),
    setting!(
        "initial-backup-at",
        "REVISION|TIME",
        Text,
        "Point in time to restore from initial-backup, such as 41 or 2026-03-01T14:05:30Z [default: the newest]",
        serve.formation.initial_backup_at,
        show_moment,
        fixed_moment
    ),
    number!(
        "initial-revision-bump",
        "Add this to the revision of initial-snapshot or initial-backup, instead of the default bump",
        serve.formation.initial_revision_bump
    ),
    switch!(
        "initial-keep-revisions",
        "Keep the revisions and the history of initial-snapshot; safe only if its cluster took no later writes",
        serve.formation.initial_keep_revisions
    ),
    setting!(
        "backup-to",
        "DIR|s3://BUCKET/PREFIX",
        Text,
        "Back up continuously to this location; the same on all members",
        serve.backup.to,
        String::to_owned,
        parse_location
    ),
    optional_path!(
        "backup-key-file",
        "FILE",
        "Encrypt the backup with the key in this file. Without it, the backup cannot be restored",
        serve.backup.key_file
    ),
    duration!(
        with_unit,
        "backup-keep",
        "Retention period for point-in-time recovery; 0: forever",
        serve.backup.keep
    ),
    duration!(
        with_unit,
        "backup-base-interval",
        "Longest time between two full backups",
        serve.backup.base_interval
    ),
    duration!(
        with_unit,
        "scrub-interval",
        "Pause between two checks of all files of the log and the store; 0: no checks",
        serve.backup.scrub_interval
    ),
    size!(
        "scrub-rate",
        "Bytes that these checks read in a second",
        serve.backup.scrub_rate
    ),
    list!(
        "preferred-leaders",
        "NAME,...",
        "Members that lead whenever one of them is healthy; the same on all members",
        serve.formation.preferred_leaders
    ),
    list!(
        "last-resort-leaders",
        "NAME,...",
        "Members that lead only if no other can; the same on all members",
        serve.formation.last_resort_leaders
    ),
    text!(
        "cluster-token",
        "TOKEN",
        "Token that distinguishes this cluster from others whose members have the same names",
        serve.cluster_token
    ),
    switch!(
        "bootstrap",
        "Start a new cluster if the data directory is empty",
        start.bootstrap
    ),
    duration!(
        "listen-before-founding",
        "Time to wait before starting a new cluster (0: no wait, but 3s for a standby). If a peer from a running cluster \
         connects during the wait, this member joins that cluster instead",
        serve.start.listen_before_founding
    ),
    switch!(
        "join",
        "Join a running cluster after `kvorum member add` or `kvorum member replace`",
        start.join
    ),
    list!(
        "join-through",
        "HOST:PORT",
        "Client address of a running member through which to join its cluster; requires join-token, unless the members \
         run with --open-join",
        start.join_through
    ),
    Setting {
        key: "join-token",
        hint: "TOKEN",
        kind: Kind::Text,
        help: "Token for join-through, from `kvorum member token create`; `kvorum config` does not print it",
        show: |_| String::new(),
        set: |settings, text| {
            settings.start.join_token = match text {
                "" => None,
                text => Some(parsed(text)?),
            };
            Ok(())
        },
    },
    optional_path!(
        "join-token-file",
        "FILE",
        "File with the token for join-through; alternative to join-token",
        start.join_token_file
    ),
    duration!(
        "join-timeout",
        "Time limit for joining a cluster",
        serve.start.join_timeout
    ),
    switch!(
        "serve-when-voter",
        "Serve clients only after this member has become a voter",
        serve.start.serve_when_voter
    ),
    setting!(
        "listen-client",
        "HOST:PORT",
        List,
        "Addresses to listen on for clients",
        serve.network.listen_client,
        |all: &Vec<_>| joined(all),
        own_addresses
    ),
    setting!(
        "listen-client-optional",
        "HOST:PORT",
        List,
        "Additional addresses to listen on for clients; an address that is in use is skipped",
        serve.network.listen_client_optional,
        |all: &Vec<_>| joined(all),
        own_addresses
    ),
    setting!(
        "listen-peer",
        "HOST:PORT",
        Text,
        "Address to listen on for the other members; may be one of the addresses in listen-client",
        serve.network.listen_peer,
        ToString::to_string,
        own_address
    ),
    Setting {
        key: "listen-metrics",
        hint: "HOST:PORT",
        kind: Kind::List,
        help: "Addresses that serve only /metrics and health checks; they never use TLS",
        show: |settings| joined(&metrics_addresses(&settings.serve.etcd.listeners)),
        set: |settings, text| {
            let addresses = own_addresses(text)?.into_iter();
            let listeners = addresses.map(|address| Listener {
                at: Endpoint::Tcp(address),
                serves: Serves::Metrics,
            });
            settings.serve.etcd.listeners = listeners.collect();
            Ok(())
        },
    },
    text!(
        "peer-domain",
        "DOMAIN",
        "Domain of the initial members: a host name without a dot, such as node-1, is also looked up as node-1.DOMAIN",
        serve.network.peer_domain
    ),
    setting!(
        "peer-threads",
        "auto|N",
        Text,
        "Threads for the connections to other members; with 0, they share the thread of Raft. `auto` is 8 on a machine with \
         at least 8 cores, and otherwise 0",
        serve.network.peer_threads,
        |threads: &Option<usize>| threads.map_or("auto".to_owned(), |threads| threads.to_string()),
        |text: &str| (text != "auto").then(|| number(text)).transpose()
    ),
    list!(
        "unnamed-founders",
        "HOST:PORT",
        "Peer addresses of initial members whose names are unknown; the names are fetched from these addresses before \
         the cluster starts",
        serve.start.unnamed_founders
    ),
    list!(
        "advertise-client",
        "URL",
        "Client URLs to advertise [default: derived from listen-client]",
        serve.network.advertise_client
    ),
    Setting {
        key: "advertise-peer",
        hint: "HOST:PORT",
        kind: Kind::Text,
        help: "Peer address to advertise [default: this member's address in initial-cluster, else listen-peer]. If \
               these two addresses differ only in the port, the default is listen-peer",
        show: |settings| {
            settings
                .serve
                .network
                .advertise_peer
                .as_ref()
                .map_or(String::new(), ToString::to_string)
        },
        set: |settings, text| {
            settings.serve.network.advertise_peer = if text.is_empty() {
                None
            } else {
                Some(parsed(text)?)
            };
            Ok(())
        },
    },
    switch!(
        "open-join",
        "Accept requests to join the cluster without a token (/register-follower); only for trusted networks",
        serve.compat.open_join
    ),
    list!(
        "cors",
        "ORIGIN,...",
        "Origins of web pages that may call /v1, /v3, /kv, /raft/info and /status; `loopback` for all pages on localhost, * for all",
        serve.compat.cors
    ),
    list!(
        "host-whitelist",
        "HOST,...",
        "Further host names that HTTP requests without TLS may use; * for all. With a list, all client ports refuse unknown \
         domain names [default: only ports on loopback refuse them, while authentication is disabled]",
        serve.network.host_whitelist
    ),
    number!(
        "service-key-max-len",
        "Maximum length of a key in POST /key, in bytes",
        serve.compat.key_bytes_max
    ),
    number!(
        "service-val-max-len",
        "Maximum length of a value in POST /key, in bytes",
        serve.compat.value_bytes_max
    ),
    number!(
        "service-max-map-size",
        "Refuse new keys in POST /key once the store holds this many keys",
        serve.compat.keys_max
    ),
    switch!(
        "errors-as-text",
        "Answer unknown paths and methods with plain text instead of JSON",
        serve.compat.errors_as_text
    ),
    switch!(
        "allow-plaintext",
        "Allow unencrypted connections from other machines to a member without certificates",
        serve.plaintext.allow
    ),
    switch!(
        "allow-plaintext-clients",
        "Allow unencrypted connections from other machines to client ports without a certificate",
        serve.plaintext.allow_clients
    ),
    switch!(
        "allow-plaintext-peers",
        "Allow unencrypted connections from other machines to a peer port without a certificate",
        serve.plaintext.allow_peers
    ),
    switch!(
        "migrate-to-tls",
        "Also accept plaintext on ports with a certificate, while a running cluster moves to TLS. Until this is removed, \
         neither clients nor members need a certificate",
        serve.plaintext.migrate_to_tls
    ),
    optional_path!(
        "cert-file",
        "FILE",
        "Certificate that this member presents to clients, followed by intermediate certificates; enables TLS on \
         listen-client",
        serve.tls.cert_file
    ),
    optional_path!("key-file", "FILE", "Private key of cert-file", serve.tls.key_file),
    optional_path!(
        "trusted-ca-file",
        "FILE",
        "CA certificates that verify client certificates; makes a client certificate mandatory (mTLS)",
        serve.tls.trusted_ca_file
    ),
    switch!(
        "client-cert-auth",
        "Use the common name of a client certificate as the user name",
        serve.tls.client_cert_auth
    ),
    optional_path!(
        "client-crl-file",
        "FILE",
        "Revocation lists (CRL) for client certificates",
        serve.tls.client_crl_file
    ),
    list!(
        "client-cert-allowed-hostname",
        "HOST,...",
        "Accepted host names of client certificates; a certificate must have one of them",
        serve.tls.client_hosts
    ),
    switch!(
        "auto-tls",
        "Generate a TLS certificate for the client port at each start, so that no cert-file is needed; clients cannot \
         verify this certificate",
        serve.tls.auto
    ),
    optional_path!(
        "peer-cert-file",
        "FILE",
        "Certificate that this member presents to other members, as server and as client; enables TLS on listen-peer",
        serve.peer_tls.cert_file
    ),
    optional_path!(
        "peer-key-file",
        "FILE",
        "Private key of peer-cert-file",
        serve.peer_tls.key_file
    ),
    optional_path!(
        "peer-trusted-ca-file",
        "FILE",
        "CA certificates that verify member certificates; makes a member certificate mandatory (mTLS) on listen-peer",
        serve.peer_tls.trusted_ca_file
    ),
    optional_path!(
        "peer-client-cert-file",
        "FILE",
        "Certificate for connections that this member opens to other members [default: peer-cert-file]",
        serve.peer_tls.client_cert_file
    ),
    optional_path!(
        "peer-client-key-file",
        "FILE",
        "Private key of peer-client-cert-file",
        serve.peer_tls.client_key_file
    ),
    optional_path!(
        "peer-crl-file",
        "FILE",
        "Revocation lists (CRL) for member certificates",
        serve.peer_tls.crl_file
    ),
    list!(
        "peer-cert-allowed-cn",
        "NAME,...",
        "Accepted common names of member certificates; a certificate must have one of them",
        serve.peer_tls.allowed_names
    ),
    list!(
        "peer-cert-allowed-hostname",
        "HOST,...",
        "Accepted host names of member certificates; a certificate must have one of them",
        serve.peer_tls.allowed_hosts
    ),
    switch!(
        "peer-auto-tls",
        "Encrypt connections between members without verifying peers; any host that reaches listen-peer can act as a member",
        serve.peer_tls.auto
    ),
    setting!(
        "self-signed-cert-validity",
        "YEARS",
        Number,
        "Lifetime of the certificates generated by auto-tls and peer-auto-tls, in years",
        serve.tls.auto_years,
        ToString::to_string,
        parsed
    ),
    setting!(
        "tls-min-version",
        "TLS1.2|TLS1.3",
        Text,
        "Minimum TLS version",
        serve.tls.min_version,
        ToString::to_string,
        parsed
    ),
    setting!(
        "tls-max-version",
        "TLS1.2|TLS1.3",
        Text,
        "Maximum TLS version",
        serve.tls.max_version,
        ToString::to_string,
        parsed
    ),
    list!(
        "cipher-suites",
        "SUITE,...",
        "Allowed cipher suites, by their standard names; if no TLS 1.3 suite is listed, all TLS 1.3 suites are \
         allowed [default: all safe ones]",
        serve.tls.cipher_suites
    ),
    duration!(
        ms,
        "election-timeout",
        "Minimum time without a leader before an election",
        serve.raft.election_timeout
    ),
    duration!(
        ms,
        "heartbeat-interval",
        "Interval between the leader's heartbeats",
        serve.raft.heartbeat_interval
    ),
    duration!(
        ms,
        "check-quorum",
        "How long a leader waits for responses from a majority before it steps down (0: two election timeouts). The \
         actual wait is random, between this value and twice this value",
        serve.raft.check_quorum
    ),
    duration!(
        ms,
        "vote-timeout",
        "Time limit for opening the peer connection that carries votes and heartbeats; 0 means 4s",
        serve.raft.vote_timeout
    ),
    duration!(
        ms,
        "append-timeout",
        "How long to wait for a peer to respond to log entries before reconnecting; 0: no limit",
        serve.raft.append_timeout
    ),
    number!(
        "append-entries-max",
        "Maximum number of log entries in one message to another member",
        serve.raft.append_entries_max
    ),
    duration!(
        "start-delay",
        "Minimum delay before a started member takes part in the cluster; the actual delay is random, up to twice this value",
        serve.start.delay
    ),
    switch!(
        "lease-reads",
        "Serve linearizable reads from a leader lease; relies on bounded clock drift",
        serve.raft.lease_reads
    ),
    switch!(
        "step-aside",
        "After two election timeouts without a leader, refuse calls so that gRPC clients retry them on another member",
        serve.serving.step_aside
    ),
    switch!(
        "step-aside-at-once",
        "Refuse calls without letting them wait for a leader first; faster in a partition, but they fail if no member has a leader",
        serve.serving.step_aside_at_once
    ),
    duration!(
        h,
        "history",
        "How long automatic compaction keeps old revisions (0: forever). Applies when the cluster is bootstrapped or \
         restored, and when a member restarts with a longer value; `kvorum settings` also changes it",
        serve.storage.history
    ),
    duration!(
        "request-timeout",
        "Time limit of ordinary reads and writes; 0 means 5s plus two election timeouts",
        serve.serving.request_timeout
    ),
    duration!(
        "stop-delay",
        "How long to keep serving requests after SIGTERM; meanwhile /readyz returns 503, so that load balancers stop \
         sending traffic",
        serve.serving.stop_delay
    ),
    duration!(
        "drain-timeout",
        "Time limit of a graceful stop",
        serve.serving.drain_timeout
    ),
    setting!(
        "log-format",
        "text|json",
        Text,
        "Format of log lines",
        log.format,
        |format: &LogFormat| match format {
            LogFormat::Text => "text".to_owned(),
            LogFormat::Json => "json".to_owned(),
        },
        |text: &str| match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err(format!("`{text}` is not a log format: write text or json")),
        }
    ),
    setting!(
        "log-level",
        "LEVEL",
        Text,
        "Minimum level of log lines: error, warn, info, debug or trace",
        log.level,
        |level: &tracing::Level| level.to_string().to_lowercase(),
        |text: &str| text
            .parse()
            .map_err(|_| format!("`{text}` is not a log level: write error, warn, info, debug or trace"))
    ),
    setting!(
        "log-outputs",
        "OUTPUT,...",
        List,
        "Destinations of log lines: stderr, stdout or a file",
        log.outputs,
        |all: &Vec<_>| joined(all),
        |text: &str| match list::<String>(text)? {
            none if none.is_empty() => Err("the list is empty; write stderr, stdout or a file".to_owned()),
            all => all.iter().map(|text| output(text)).collect(),
        }
    ),
    setting!(
        "audit-log",
        "OUTPUT",
        Text,
        "Destination of the audit log: stderr, stdout or a file; the log has a line for each write, login, administrative \
         request and denial [default: none]",
        serve.audit.output,
        |output: &Option<LogOutput>| output.as_ref().map_or(String::new(), ToString::to_string),
        |text: &str| match text {
            "" => Ok(None),
            text => output(text).map(Some),
        }
    ),
    switch!(
        "audit-reads",
        "Add successful reads to the audit log",
        serve.audit.reads
    ),
    size!(
        "audit-file-bytes-max",
        "Size at which the audit log file is rotated; 0: never",
        serve.audit.file_bytes_max
    ),
    number!(
        "audit-files-max",
        "Number of rotated audit log files to keep",
        serve.audit.files_max
    ),
    setting!(
        "audit-on-failure",
        "continue|refuse",
        Text,
        "Action if the audit log cannot be written: `continue` serves requests and counts the lost lines; `refuse` \
         rejects requests. With `refuse`, each response waits until its audit line is written",
        serve.audit.on_failure,
        OnAuditFailure::to_string,
        parsed
    ),
    setting!(
        "compat-version",
        "X.Y.Z",
        Text,
        "etcd version to report to clients",
        serve.etcd.version,
        String::to_owned,
        |text: &str| match kvorum_options::etcd::check_version(text) {
            Ok(()) => Ok(text.to_owned()),
            Err(error) => Err(error.to_string()),
        }
    ),
    size!(
        "request-bytes-max",
        "Maximum size of a request",
        serve.limits.request_bytes_max
    ),
    size!(
        "key-bytes-max",
        "Maximum length of a key, at most 32000 bytes. Applies when the cluster is bootstrapped or restored; `kvorum settings` \
         raises it later",
        serve.limits.key_bytes_max
    ),
    number!(
        "max-txn-ops",
        "Maximum number of comparisons in a transaction, and of operations in each of its branches",
        serve.etcd.txn_ops_max
    ),
    number!(
        "requests-max",
        "Maximum number of waiting requests of each kind: writes, linearizable reads, lease renewals, administration",
        serve.limits.requests_max
    ),
    size!(
        "write-bytes-max",
        "Maximum total size of writes waiting to be appended to the Raft log, and of large writes waiting for their response; further writes are refused",
        serve.limits.write_bytes_max
    ),
    number!(
        "connections-max",
        "Maximum number of client connections",
        serve.limits.connections_max
    ),
    size!(
        "range-bytes-max",
        "Memory for all responses that are being read or sent; further reads wait. A sorted range must fit into it, \
         others may be larger. The limits for watchers and for requests in progress follow from it",
        serve.limits.range_bytes_max
    ),
    size!(
        "watch-ring-bytes",
        "Size of the buffer of recent events for watchers",
        serve.limits.watch_ring_bytes
    ),
    size!(
        "watch-stream-bytes-max",
        "Maximum size of unsent events in one watch stream",
        serve.limits.watch_stream_bytes_max
    ),
    size!(
        "quota-bytes",
        "Size of the store at which writes are refused; 0: no limit",
        serve.storage.quota.bytes
    ),
    switch!(
        "quota-alarm-stays",
        "Raise an alarm when the store exceeds quota-bytes, as etcd does; all members then refuse writes until you run \
         `etcdctl alarm disarm`",
        serve.storage.quota.alarm_stays
    ),
    setting!(
        "auth-token",
        "TYPE[,OPTION=VALUE...]",
        Text,
        "Type of authentication tokens, in etcd's syntax: `simple` or `jwt,priv-key=FILE,sign-method=RS256,ttl=5m`; \
         must be the same on all members",
        serve.auth_token,
        auth_token::show,
        auth_token::read
    ),
    duration!(
        "auth-token-ttl",
        "Lifetime of a simple authentication token after its last use",
        serve.auth.token_ttl
    ),
    setting!(
        "bcrypt-cost",
        "N",
        Number,
        "bcrypt cost of password hashes, 4 to 31",
        serve.auth.bcrypt_cost,
        u32::to_string,
        small_number
    ),
    size!(
        "memory-budget",
        "Total memory for caches, buffers and the key index; their default sizes scale with this budget [default: half \
         of the available memory]",
        serve.memory_budget
    ),
    size!(
        "memtable-bytes",
        "Size of the store's memtable, at least 16KiB",
        serve.storage.memtable_bytes
    ),
    size!(
        "cache-bytes",
        "Size of the store's cache of blocks and large values",
        serve.storage.cache_bytes
    ),
    list!(
        "skip-entry",
        "INDEX-CHECKSUM,...",
        "Log entries to skip because they cannot be applied. A member that stops at such an entry prints its \
         INDEX-CHECKSUM; set that value on all members",
        serve.storage.skip_entries
    ),
    size!(
        "log-bytes-max",
        "Maximum size of the log that a restart replays",
        serve.storage.log_bytes_max
    ),
    list!(
        "standby-of",
        "URLS",
        "Replicate the primary (kvorum or etcd) with these client URLs, and serve only reads and watches until `kvorum promote`",
        serve.standby.endpoints
    ),
    optional_path!(
        "standby-cacert",
        "FILE",
        "CA certificates that verify the primary",
        serve.standby.tls.ca_file
    ),
    optional_path!(
        "standby-cert",
        "FILE",
        "Client certificate for the primary",
        serve.standby.tls.cert_file
    ),
    optional_path!(
        "standby-key",
        "FILE",
        "Private key of standby-cert",
        serve.standby.tls.key_file
    ),
    setting!(
        "standby-user",
        "NAME[:PASSWORD]",
        Secret,
        "A user of the primary with the role root, or in kvorum with kvorum:copy or kvorum:fence; `kvorum config` does not print it. \
         Other users of this machine can see a password in a flag, but not in KVORUM_STANDBY_USER",
        serve.standby.user,
        |_| String::new(),
        |text: &str| (!text.is_empty()).then(|| source_user(text)).transpose()
    ),
    setting!(
        "standby-quota-bytes",
        "SIZE",
        Text,
        "The --quota-backend-bytes of an etcd 3.4 or 3.5 whose client URLs do not serve /metrics",
        serve.standby.quota_bytes,
        |bytes: &Option<u64>| bytes.map_or(String::new(), format_size),
        // etcd's flag is a number without a unit, and people copy it.
        |text: &str| (!text.is_empty())
            .then(|| text.parse::<u64>().or_else(|_| parse_size(text)))
            .transpose()
    ),
];
