//! Options of a standby: a cluster that copies its source, a running etcd or another site, until it is promoted.

use std::fmt;

use super::{OptionsError, refuse_first, require};

/// How a standby reaches its source. By default, a cluster is no standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StandbyOptions {
    /// The client URLs of the source's members. An empty data directory is filled from the source's snapshot.
    pub endpoints: Vec<String>,
    /// The certificates for them.
    pub tls: kvorum_tls::ClientOptions,
    /// A user that may copy the source, if authentication is on and no certificate names one.
    pub user: Option<SourceUser>,
    /// The quota of an etcd 3.4 or 3.5 whose client URLs do not serve `/metrics`.
    pub quota_bytes: Option<u64>,
}

impl StandbyOptions {
    /// Whether the options name a source.
    pub fn is_on(&self) -> bool {
        !self.endpoints.is_empty()
    }

    pub(crate) fn validate(&self, own_urls: &[String]) -> Result<(), OptionsError> {
        if !self.is_on() {
            // With a forgotten `standby-of`, the member would found an empty cluster that takes writes.
            let given = [
                ("standby-cacert", self.tls.ca_file.is_some()),
                ("standby-cert", self.tls.cert_file.is_some()),
                ("standby-key", self.tls.key_file.is_some()),
                ("standby-user", self.user.is_some()),
                ("standby-quota-bytes", self.quota_bytes.is_some()),
            ];
            return refuse_first(&given, "needs standby-of; set that, or remove it");
        }
        let address = |url: &str| self.tls.endpoint(url).map(|(_, address)| address.to_owned());
        let is_own = |url: &String| own_urls.iter().any(|own| address(own) == address(url));
        require(!self.endpoints.iter().all(is_own), || {
            "standby-of names this member itself; give the client URLs of the cluster that it is to copy"
                .to_owned()
        })?;
        require(
            self.tls.cert_file.is_some() == self.tls.key_file.is_some(),
            || "standby-cert and standby-key need each other; set both, or neither".to_owned(),
        )
    }
}

/// A user of the source. `Debug` hides the password.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceUser {
    /// The user's name.
    pub name: String,
    /// `None` counts as empty. `kvorum serve` first reads a missing password from standard input.
    pub password: Option<String>,
}

impl SourceUser {
    /// A user with this name and password.
    pub fn new(name: String, password: Option<String>) -> SourceUser {
        SourceUser { name, password }
    }
}

impl fmt::Debug for SourceUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SourceUser({:?})", self.name)
    }
}
