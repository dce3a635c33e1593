//! The names of settings in messages.
//!
//! A member can be started with the flags of `kvorum serve`, of etcd, or of a replaced system, and a message must name what
//! its reader can type. So code refers to a setting by its [`Key`], and the member's [`Spelling`] prints it.

use crate::Address;

/// Defines [`Key`] from one row for each setting: its name in `kvorum serve`, and what sets it with etcd's flags.
macro_rules! keys {
    ($($key:ident: $name:literal, $of_etcd:literal;)+) => {
        /// A setting that messages name, and that some command spells differently. Other settings need no key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Key {
            $(#[doc = concat!("`", $name, "`")] $key,)+
        }

        impl Key {
            /// All keys.
            pub const ALL: &[Key] = &[$(Key::$key),+];

            /// The name in the table of settings.
            pub fn name(self) -> &'static str {
                match self {
                    $(Key::$key => $name,)+
                }
            }

            fn of_etcd(self) -> &'static str {
                match self {
                    $(Key::$key => $of_etcd,)+
                }
            }
        }
    };
}

keys! {
    AdvertisePeer: "advertise-peer", "--initial-advertise-peer-urls";
    AllowPlaintextClients: "allow-plaintext-clients", "KVORUM_ALLOW_PLAINTEXT_CLIENTS=true";
    AllowPlaintextPeers: "allow-plaintext-peers", "KVORUM_ALLOW_PLAINTEXT_PEERS=true";
    AppendEntriesMax: "append-entries-max", "KVORUM_APPEND_ENTRIES_MAX";
    CheckQuorum: "check-quorum", "KVORUM_CHECK_QUORUM";
    ClusterToken: "cluster-token", "--initial-cluster-token";
    DataDir: "data-dir", "--data-dir";
    ElectionTimeout: "election-timeout", "--election-timeout";
    HeartbeatInterval: "heartbeat-interval", "--heartbeat-interval";
    InitialCluster: "initial-cluster", "--initial-cluster";
    Join: "join", "--initial-cluster-state=existing";
    JoinThrough: "join-through", "KVORUM_JOIN_THROUGH";
    ListenClient: "listen-client", "--listen-client-urls";
    ListenClientHttp: "listen-client-http-urls", "--listen-client-http-urls";
    ListenClientOptional: "listen-client-optional", "KVORUM_LISTEN_CLIENT_OPTIONAL";
    ListenMetrics: "listen-metrics", "--listen-metrics-urls";
    ListenPeer: "listen-peer", "--listen-peer-urls";
    LogDir: "log-dir", "--wal-dir";
    MigrateToTls: "migrate-to-tls", "KVORUM_MIGRATE_TO_TLS=true";
    Name: "name", "--name";
    RequestBytesMax: "request-bytes-max", "--max-request-bytes";
    StoreDir: "store-dir", "KVORUM_STORE_DIR";
    UnnamedFounders: "unnamed-founders", "KVORUM_UNNAMED_FOUNDERS";
}

/// How the command that has started a member spells the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Spelling {
    /// As `kvorum serve` does.
    #[default]
    Kvorum,
    /// With etcd's flags, and with kvorum's variables where etcd has no flag.
    Etcd,
    /// As `kvorum serve` does, except for the settings that the user gave in the words of a replaced system.
    Replaced(Vec<Alias>),
}

/// The flag or variable of a replaced system from which a setting has its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alias {
    /// The setting.
    pub key: Key,
    /// Limits the alias to one address, in a setting that collects the addresses of several flags.
    pub address: Option<Address>,
    /// What the user typed, such as `--http-port` or `RAFT_CLUSTER`.
    pub word: String,
}

impl Spelling {
    /// What a user types to set it, such as `--data-dir`.
    pub fn flag(&self, key: Key) -> String {
        match (self, self.alias(key)) {
            (_, Some(word)) => word.to_owned(),
            (Spelling::Etcd, None) => key.of_etcd().to_owned(),
            (_, None) => format!("--{}", key.name()),
        }
    }

    /// The setting in a sentence about its value, which may come from a flag, a variable or a file: `data-dir`.
    pub fn name(&self, key: Key) -> String {
        match (self, self.alias(key)) {
            (_, Some(word)) => word,
            (Spelling::Etcd, None) => key.of_etcd().trim_start_matches('-'),
            (_, None) => key.name(),
        }
        .to_owned()
    }

    /// The spelling for a message about this address.
    pub fn about(&self, address: &Address) -> Spelling {
        let Spelling::Replaced(aliases) = self else {
            return self.clone();
        };
        let of_address = aliases
            .iter()
            .filter(|alias| alias.address.as_ref() == Some(address));
        let of_address = of_address.map(|alias| Alias {
            address: None,
            ..alias.clone()
        });
        Spelling::Replaced(of_address.chain(aliases.iter().cloned()).collect())
    }

    /// The placeholder for an address after a flag.
    pub fn address_hint(&self) -> &'static str {
        match self {
            Spelling::Etcd => "URL",
            Spelling::Kvorum | Spelling::Replaced(_) => "HOST:PORT",
        }
    }

    fn alias(&self, key: Key) -> Option<&str> {
        let Spelling::Replaced(aliases) = self else {
            return None;
        };
        let found = aliases
            .iter()
            .find(|alias| alias.key == key && alias.address.is_none());
        found.map(|alias| alias.word.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both(spelling: &Spelling, key: Key) -> [String; 2] {
        [spelling.name(key), spelling.flag(key)]
    }

    #[test]
    fn a_setting_is_spelled_as_the_running_command_has_it() {
        assert_eq!(
            both(&Spelling::Kvorum, Key::ListenPeer),
            ["listen-peer", "--listen-peer"]
        );
        assert_eq!(
            both(&Spelling::Etcd, Key::ListenPeer),
            ["listen-peer-urls", "--listen-peer-urls"]
        );
        assert_eq!(both(&Spelling::Etcd, Key::StoreDir), ["KVORUM_STORE_DIR"; 2]);
    }

    #[test]
    fn an_address_has_the_name_of_the_flag_that_gave_it() {
        let (metrics, other) = (Address::new("*", 1), Address::new("*", 2));
        let alias = |address, word: &str| Alias {
            key: Key::ListenClient,
            address,
            word: word.to_owned(),
        };
        let spelling = Spelling::Replaced(vec![
            alias(None, "--http-port"),
            alias(Some(metrics.clone()), "--metrics-port"),
        ]);
        assert_eq!(
            both(&spelling.about(&metrics), Key::ListenClient),
            ["--metrics-port"; 2]
        );
        assert_eq!(
            both(&spelling.about(&other), Key::ListenClient),
            ["--http-port"; 2]
        );
        assert_eq!(both(&spelling, Key::DataDir), ["data-dir", "--data-dir"]);
    }
}
