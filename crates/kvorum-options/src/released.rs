//! Released names that the program no longer uses. Each keeps working at its old path in `kvorum-api`.

#![allow(deprecated)]

use std::path::PathBuf;
use std::time::Duration;

use crate::etcd::EtcdOptions;
use crate::formation::{FormationOptions, Roster};
use crate::join_token::JoinToken;
use crate::{
    Address, AuditOptions, AuthOptions, AuthToken, CompatOptions, INITIAL_MEMBERS_MAX, InitialMember,
    MemberOptions, MemoryParts, OptionsError, Quota, SkipEntry,
};

/// The former name of [`INITIAL_MEMBERS_MAX`].
#[deprecated = "use `INITIAL_MEMBERS_MAX`"]
pub const FOUNDERS_MAX: usize = INITIAL_MEMBERS_MAX;

/// The former name of [`InitialMember`].
#[deprecated = "use `InitialMember`"]
pub type Founder = InitialMember;

/// The former name of [`CompatOptions`].
#[deprecated = "use `CompatOptions`"]
pub type SurfaceOptions = CompatOptions;

/// Defines the struct and both conversions from one list, so that no conversion can lose a field.
macro_rules! serve_options {
    ($($field:ident: $type:ty,)+) => {
        /// A part of [`MemberOptions`]. It gets no new fields, because programs construct it. `From` converts both ways.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[deprecated = "use `MemberOptions`"]
        pub struct ServeOptions {
            $(
                #[doc = concat!("See [`MemberOptions::", stringify!($field), "`].")]
                pub $field: $type,
            )+
        }

        impl From<ServeOptions> for MemberOptions {
            fn from(options: ServeOptions) -> MemberOptions {
                MemberOptions { $($field: options.$field,)+ ..MemberOptions::default() }
            }
        }

        impl From<MemberOptions> for ServeOptions {
            fn from(options: MemberOptions) -> ServeOptions {
                ServeOptions { $($field: options.$field,)+ }
            }
        }
    };
}

serve_options! {
    name: String,
    data_dir: PathBuf,
    log_dir: Option<PathBuf>,
    store_dir: Option<PathBuf>,
    cluster_token: String,
    initial_cluster: Vec<InitialMember>,
    unnamed_founders: Vec<Address>,
    bootstrap: bool,
    join_through: Vec<Address>,
    join_token: Option<JoinToken>,
    join_token_file: Option<PathBuf>,
    join_timeout: Duration,
    serve_when_voter: bool,
    start_delay: Duration,
    join: bool,
    listen_client: Vec<Address>,
    listen_client_optional: Vec<Address>,
    listen_peer: Address,
    peer_domain: String,
    advertise_client: Vec<String>,
    advertise_peer: Option<Address>,
    tls: kvorum_tls::ServerOptions,
    peer_tls: kvorum_tls::PeerOptions,
    allow_plaintext: bool,
    election_timeout: Duration,
    heartbeat_interval: Duration,
    check_quorum: Duration,
    vote_timeout: Duration,
    append_timeout: Duration,
    append_entries_max: usize,
    lease_reads: bool,
    quota: Quota,
    history: Duration,
    request_timeout: Duration,
    listen_before_founding: Duration,
    stop_delay: Duration,
    drain_timeout: Duration,
    request_bytes_max: usize,
    key_bytes_max: usize,
    requests_max: usize,
    write_bytes_max: usize,
    connections_max: usize,
    range_bytes_max: usize,
    watch_ring_bytes: usize,
    watch_stream_bytes_max: usize,
    memory_budget: usize,
    memtable_bytes: usize,
    cache_bytes: usize,
    log_bytes_max: usize,
    skip_entries: Vec<SkipEntry>,
    surfaces: CompatOptions,
    etcd: EtcdOptions,
    auth: AuthOptions,
    auth_token: AuthToken,
    audit: AuditOptions,
}

impl From<&ServeOptions> for MemberOptions {
    fn from(options: &ServeOptions) -> MemberOptions {
        options.clone().into()
    }
}

impl Default for ServeOptions {
    fn default() -> ServeOptions {
        MemberOptions::default().into()
    }
}

impl ServeOptions {
    /// See [`MemberOptions::initial_members`].
    pub fn initial_members(&self) -> Vec<InitialMember> {
        MemberOptions::from(self).initial_members()
    }

    /// See [`MemberOptions::initial_member_addresses`].
    pub fn initial_member_addresses(&self, initial_member: &InitialMember) -> Vec<String> {
        MemberOptions::from(self).initial_member_addresses(initial_member)
    }

    /// See [`MemberOptions::request_limit`].
    pub fn request_limit(&self) -> Duration {
        MemberOptions::from(self).request_limit()
    }

    /// See [`MemberOptions::write_limit`].
    pub fn write_limit(&self) -> usize {
        MemberOptions::from(self).write_limit()
    }

    /// See [`MemberOptions::takes_plaintext`].
    pub fn takes_plaintext(&self) -> bool {
        MemberOptions::from(self).takes_plaintext()
    }

    /// See [`MemberOptions::shares_peer_port`].
    pub fn shares_peer_port(&self) -> bool {
        MemberOptions::from(self).shares_peer_port()
    }

    /// See [`MemberOptions::peer_address`].
    pub fn peer_address(&self) -> Address {
        MemberOptions::from(self).peer_address()
    }

    /// See [`MemberOptions::peer_addresses`].
    pub fn peer_addresses(&self) -> Vec<Address> {
        MemberOptions::from(self).peer_addresses()
    }

    /// See [`MemberOptions::probe_addresses`].
    pub fn probe_addresses(&self) -> impl Iterator<Item = Address> {
        MemberOptions::from(self).probe_addresses()
    }

    /// See [`MemberOptions::client_urls`].
    pub fn client_urls(&self) -> Vec<String> {
        MemberOptions::from(self).client_urls()
    }

    /// See [`MemberOptions::auto_tls_dir`].
    pub fn auto_tls_dir(&self, port: &str) -> PathBuf {
        MemberOptions::from(self).auto_tls_dir(port)
    }

    /// See [`MemberOptions::has_peer_tls_only_for_calls`].
    pub fn has_peer_tls_only_for_calls(&self) -> bool {
        MemberOptions::from(self).has_peer_tls_only_for_calls()
    }

    /// See [`MemberOptions::memory_parts`].
    pub fn memory_parts(&self) -> MemoryParts {
        MemberOptions::from(self).memory_parts()
    }

    /// See [`MemberOptions::validate`].
    pub fn validate(&self) -> Result<(), OptionsError> {
        MemberOptions::from(self).validate()
    }

    /// Like [`Self::validate`]. With `plaintext_clients`, client ports need no certificate.
    pub fn validate_allowing(&self, plaintext_clients: bool) -> Result<(), OptionsError> {
        let mut options = MemberOptions::from(self);
        options.allow_plaintext_clients = plaintext_clients;
        options.validate()
    }

    /// The former name of [`Self::initial_members`].
    #[deprecated = "use `initial_members`"]
    pub fn founders(&self) -> Vec<InitialMember> {
        self.initial_members()
    }

    /// The former name of [`Self::initial_member_addresses`].
    #[deprecated = "use `initial_member_addresses`"]
    pub fn founder_addresses(&self, initial_member: &InitialMember) -> Vec<String> {
        self.initial_member_addresses(initial_member)
    }
}

impl FormationOptions {
    /// See [`MemberOptions::roster`].
    #[deprecated = "use `MemberOptions::roster`"]
    pub fn roster(&self, serve: &ServeOptions) -> Result<Option<Roster>, OptionsError> {
        let mut options = MemberOptions::from(serve);
        options.formation = self.clone();
        options.roster()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn released_options_answer_with_their_own_fields() {
        assert_eq!(
            MemberOptions::from(ServeOptions::default()),
            MemberOptions::default()
        );
        let options = ServeOptions {
            name: "b".to_owned(),
            listen_client: vec![Address::new("0.0.0.0", 1)],
            ..ServeOptions::default()
        };
        assert_eq!(ServeOptions::from(MemberOptions::from(&options)), options);
        assert_eq!(options.founders()[0].to_string(), "b=127.0.0.1:2380");
        assert_eq!(options.client_urls(), ["http://127.0.0.1:1"]);
        assert!(options.validate().is_err());
        assert_eq!(options.validate_allowing(true), Ok(()));
        let formation = FormationOptions {
            discover: Some("a=h:1,b=h:2".parse().unwrap()),
            ..FormationOptions::default()
        };
        assert_eq!(formation.roster(&options).unwrap().unwrap().own, 1);
    }
}
