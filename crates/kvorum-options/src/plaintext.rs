//! Where a member accepts connections without TLS.
//!
//! A port with a certificate accepts them only with `migrate-to-tls`. A port without one needs a permission if other
//! machines can reach it.

use crate::{Address, MemberOptions, OptionsError, require};

/// The permissions for connections without TLS. By default, other machines need TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlaintextOptions {
    /// A member without certificates may listen on addresses that other machines can reach.
    pub allow: bool,
    /// Client ports without a certificate may be reached from other machines.
    pub allow_clients: bool,
    /// A peer port without a certificate may be reached from other machines.
    pub allow_peers: bool,
    /// Ports with a certificate also accept plaintext, and connections to other members fall back to it.
    pub migrate_to_tls: bool,
}

impl MemberOptions {
    /// Whether ports with a certificate also accept plaintext.
    pub fn takes_plaintext(&self) -> bool {
        self.plaintext.migrate_to_tls && self.has_certificate()
    }

    fn has_certificate(&self) -> bool {
        self.tls.is_on() || self.peer_tls.is_on()
    }

    pub(crate) fn validate_plaintext(&self) -> Result<(), OptionsError> {
        // Version 0.7.0 ignores the variables of these two options, and needs `allow-plaintext` in their place. So it may
        // stay beside them, and a rollback needs no other settings.
        let is_explained =
            self.plaintext.migrate_to_tls || (self.plaintext.allow_peers && !self.peer_tls.is_on());
        let is_ambiguous = self.plaintext.allow && self.has_certificate() && !is_explained;
        require(!is_ambiguous, || {
            self.worded(
                "allow-plaintext is set, but a port has a certificate; remove it, and permit a port without a certificate \
                 with --allow-plaintext-clients or --allow-plaintext-peers; only during a migration to TLS, set \
                 --migrate-to-tls, with which all ports also accept connections without a certificate",
            )
        })?;

        // With etcd's flags, an `http://` URL already asks for plaintext.
        if self.plaintext.allow || self.etcd.identity.is_some() {
            return Ok(());
        }
        let clients = self
            .network
            .listen_client
            .iter()
            .map(|address| ("listen-client", address));
        let optional = self.network.listen_client_optional.iter();
        let mut listeners = clients
            .chain(self.etcd.addresses())
            .chain(optional.map(|address| ("listen-client-optional", address)))
            .chain([("listen-peer", &self.network.listen_peer)]);
        listeners.try_for_each(|(option, address)| self.validate_exposure(option, address))
    }

    fn validate_exposure(&self, option: &str, address: &Address) -> Result<(), OptionsError> {
        let (is_settled, certificate, permission) = match option {
            // Metrics contain no keys or values.
            "listen-metrics" => return Ok(()),
            "listen-peer" => (
                self.peer_tls.is_on() || self.plaintext.allow_peers,
                "peer-cert-file",
                "allow-plaintext-peers",
            ),
            _ => (
                self.tls.is_on() || self.plaintext.allow_clients,
                "cert-file",
                "allow-plaintext-clients",
            ),
        };
        let permission = match self.has_certificate() {
            true => permission,
            false => "allow-plaintext",
        };
        require(is_settled || address.is_loopback(), || {
            format!(
                "{option} {address} can be reached from other machines without encryption; set {certificate}, or \
                 listen on 127.0.0.1, or set {permission} if the network is trusted"
            )
        })
    }
}
