//! Where a member accepts connections without TLS.
//!
//! A port with a certificate accepts them only with `migrate-to-tls`. A port without one needs a permission if other
//! machines can reach it.

use crate::{Address, Key, MemberOptions, OptionsError, require};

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
            let [clients, peers, migrate] = [
                Key::AllowPlaintextClients,
                Key::AllowPlaintextPeers,
                Key::MigrateToTls,
            ]
            .map(|key| self.spelling.flag(key));
            format!(
                "allow-plaintext is set, but a port has a certificate; remove it, and permit a port without a certificate \
                 with {clients} or {peers}; only during a migration to TLS, set {migrate}, with which all ports also \
                 accept connections without a certificate"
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
            .map(|address| (Key::ListenClient, address));
        let optional = self.network.listen_client_optional.iter();
        let mut listeners = clients
            .chain(self.etcd.addresses())
            .chain(optional.map(|address| (Key::ListenClientOptional, address)))
            .chain([(Key::ListenPeer, &self.network.listen_peer)]);
        listeners.try_for_each(|(key, address)| self.validate_exposure(key, address))
    }

    fn validate_exposure(&self, key: Key, address: &Address) -> Result<(), OptionsError> {
        let (is_settled, certificate, permission) = match key {
            // Metrics contain no keys or values.
            Key::ListenMetrics => return Ok(()),
            Key::ListenPeer => (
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
            let option = self.spelling.about(address).name(key);
            format!(
                "{option} {address} can be reached from other machines without encryption; set {certificate}, or \
                 listen on 127.0.0.1, or set {permission} if the network is trusted"
            )
        })
    }
}
