//! The listening sockets of a member. They are bound before the data directory is opened. So if a port is in use, the
//! start fails before it changes the data directory.
//!
//! If a client address is also the peer address, clients and peers share one socket. Requests of peers are recognized
//! by their gRPC service.

use std::sync::Arc;

use kvorum_api::etcd_options::{Endpoint, Listener, Serves};
use kvorum_api::options::{Address, ServeOptions};
use kvorum_port::sockets::Socket;
use kvorum_tls::{PeerTls, ServerTls};

use crate::dial::Calls;
use crate::ending::ServeError;
use kvorum_port::http;

/// The bound sockets.
pub(crate) struct Listeners {
    /// Sockets for clients, in the configured order. Sockets for `listen_client_optional` come last. An optional
    /// address that could not be bound is omitted.
    pub(crate) clients: Vec<ClientListener>,
    /// Sockets for peers. Empty if peers share a socket with clients.
    pub(crate) peers: Vec<Socket>,
    peer_tls: Option<Arc<PeerTls>>,
}

/// One socket for clients.
pub(crate) struct ClientListener {
    pub(crate) socket: Socket,
    /// The APIs that this socket serves.
    pub(crate) serves: Serves,
    /// Whether this socket also serves peers.
    pub(crate) is_shared: bool,
}

impl Listeners {
    /// Binds all addresses in the options.
    ///
    /// # Errors
    /// The TLS files cannot be loaded, or a required address cannot be bound. An address in `listen_client_optional`
    /// that cannot be bound is skipped with a warning.
    pub(crate) fn open(options: &ServeOptions) -> Result<Listeners, ServeError> {
        let clients = Self::open_clients(options)?;
        let peer_tls = match options.peer_tls.is_on() {
            true => {
                let opened = PeerTls::open(&options.peer_tls, &options.tls, options.takes_plaintext());
                Some(Arc::new(opened.map_err(ServeError::Listen)?))
            }
            false => None,
        };
        let tls = peer_tls.as_ref().map(|tls| tls.port().clone());
        let own = (!options.shares_peer_port()).then_some(&options.listen_peer);
        let peers = own.into_iter().chain(&options.etcd.listen_peer_also);
        let peers = peers.map(|address| {
            let listener = http::listen("listen-peer", address).map_err(ServeError::Listen)?;
            Ok(Socket::on(listener, tls.as_ref()))
        });
        Ok(Listeners {
            clients,
            peers: peers.collect::<Result<_, ServeError>>()?,
            peer_tls,
        })
    }

    /// Logs a warning if other machines can reach ports without encryption or authentication.
    pub(crate) fn warn_of_exposure(options: &ServeOptions) {
        let is_open = |address: &Address| !address.is_loopback();
        if options.takes_plaintext() {
            tracing::warn!(
                "ports with a certificate accept unencrypted connections, too, because of allow-plaintext"
            );
        } else {
            let also = |option| {
                let mut addresses = options.etcd.addresses();
                addresses.any(|(named, address)| named == option && is_open(address))
            };
            let clients = options.listen_client.iter().any(is_open) && !options.tls.is_on();
            let clients = clients || also("listen-client-urls");
            let peers =
                (is_open(&options.listen_peer) || also("listen-peer-urls")) && !options.peer_tls.is_on();
            let what = match (clients, peers) {
                (true, true) => "clients and members",
                (true, false) => "clients",
                (false, true) => "members",
                (false, false) => "",
            };
            if !what.is_empty() {
                tracing::warn!(
                    "connections of {what} are not encrypted: let only trusted machines reach the ports"
                );
            }
        }
        if options.peer_tls.is_on() && options.peer_tls.is_open_to_all() {
            tracing::warn!(
                "without peer-trusted-ca-file, any host that reaches the peer port can act as a member"
            );
        }
    }

    /// Creates the client for calls to other members.
    pub(crate) fn calls(&self, options: &ServeOptions) -> Calls {
        Calls::new(options, self.peer_tls.clone())
    }

    /// Duplicates the socket that serves peers, so that a temporary server can use it during startup.
    pub(crate) fn peer_socket(&self) -> std::io::Result<Socket> {
        let shared = self.clients.iter().find(|client| client.is_shared);
        let socket = self.peers.first().or(shared.map(|client| &client.socket));
        socket.expect("peers are served on one of them").once_more()
    }

    /// Binds only the sockets for clients.
    ///
    /// # Errors
    /// As [`Listeners::open`].
    pub(crate) fn open_clients(options: &ServeOptions) -> Result<Vec<ClientListener>, ServeError> {
        // As in etcd, certificate files are not read if no port uses TLS.
        let is_secure = |listener: &Listener| matches!(listener.at, Endpoint::Tls(_));
        let is_asked_for = !options.listen_client.is_empty() || options.etcd.listeners.iter().any(is_secure);
        let tls = match options.tls.is_on() && is_asked_for {
            true => {
                let opened = ServerTls::open(options.tls.clone()).map_err(ServeError::Listen)?;
                Some(Arc::new(opened.beside_plaintext(options.takes_plaintext())))
            }
            false => None,
        };
        let tls = tls.as_ref();
        let mut clients = Vec::new();
        for address in &options.listen_client {
            let listener = http::listen("listen-client", address).map_err(ServeError::Listen)?;
            clients.push(ClientListener {
                socket: Socket::on(listener, tls),
                serves: Serves::All,
                is_shared: *address == options.listen_peer,
            });
        }
        for listener in &options.etcd.listeners {
            let option = match listener.serves {
                Serves::All | Serves::Grpc => "listen-client-urls",
                Serves::Http => "listen-client-http-urls",
                Serves::Metrics if options.etcd.identity.is_none() => "listen-metrics",
                Serves::Metrics => "listen-metrics-urls",
            };
            let socket = match &listener.at {
                Endpoint::Tcp(address) => http::listen(option, address).map(Socket::from),
                Endpoint::Tls(address) => http::listen(option, address).map(|socket| Socket::on(socket, tls)),
                Endpoint::Unix(path) => Socket::open_unix(option, path),
            };
            clients.push(ClientListener {
                socket: socket.map_err(ServeError::Listen)?,
                serves: listener.serves,
                is_shared: false,
            });
        }
        for address in &options.listen_client_optional {
            let mut own = options.listen_client.iter().chain([&options.listen_peer]);
            if own.any(|own| own.port == address.port) {
                tracing::info!("not listening on {address}: this member already serves that port");
                continue;
            }
            match http::listen("listen-client-optional", address) {
                Ok(socket) => clients.push(ClientListener {
                    socket: Socket::on(socket, tls),
                    serves: Serves::All,
                    is_shared: false,
                }),
                Err(why) => tracing::warn!("not listening on {address}: {why}"),
            }
        }
        Ok(clients)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn what_is_taken_is_left_out_only_where_it_is_optional() {
        let holder = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = Address::new("127.0.0.1", holder.local_addr().unwrap().port());
        let free = Address::new("127.0.0.1", 0);
        let options = ServeOptions {
            listen_client: vec![free.clone()],
            listen_peer: free.clone(),
            listen_client_optional: vec![taken.clone(), Address::new("127.0.0.2", 0)],
            ..ServeOptions::default()
        };
        let opened = Listeners::open(&options).map_err(|e| e.to_string()).unwrap();
        assert!(opened.peers.is_empty(), "one port for both");
        let shared: Vec<bool> = opened.clients.iter().map(|client| client.is_shared).collect();
        assert_eq!(
            shared,
            [true],
            "of the optional addresses, the first is taken, and the second has a port of this member"
        );
        let options = ServeOptions {
            listen_client: vec![taken],
            ..options
        };
        let refused = Listeners::open(&options).err().unwrap().to_string();
        assert!(refused.contains("in use by another process"), "{refused}");
    }
}
