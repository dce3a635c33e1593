//! The listening sockets of a member. They are bound before the data directory is opened. So if a port is in use, the
//! start fails before it changes a member's data.
//!
//! If a client address is also the peer address, clients and peers share one socket. Requests of peers are recognized
//! by their gRPC service.

mod certificates;
pub(crate) mod expiry;

use std::net::TcpListener;
use std::sync::Arc;

use kvorum_api::port::http;
use kvorum_api::port::sockets::Socket;
use kvorum_options::etcd::{Endpoint, Listener, Serves};
use kvorum_options::{Address, Key, MemberOptions};
use kvorum_tls::{PeerTls, ServerTls};

use crate::ending::ServeError;
use crate::peers::dial::{Calls, PlaintextPeers};

/// The bound sockets.
pub struct Listeners {
    /// Sockets for clients, in the configured order. Sockets for `listen_client_optional` come last. An optional
    /// address that could not be bound is omitted.
    pub clients: Vec<ClientListener>,
    /// Sockets for peers. Empty if peers share a socket with clients.
    pub peers: Vec<Socket>,
    peer_tls: Option<Arc<PeerTls>>,
    plaintext_peers: Arc<PlaintextPeers>,
}

/// One socket for clients.
pub struct ClientListener {
    pub socket: Socket,
    /// The APIs that this socket serves.
    pub serves: Serves,
    /// Whether this socket also serves peers.
    pub is_shared: bool,
}

/// Binds an address that is from `setting`.
fn listen(setting: Key, address: &Address) -> Result<TcpListener, ServeError> {
    http::listen(address).map_err(|error| ServeError::Bind { setting, error })
}

impl Listeners {
    /// Binds all addresses in the options.
    ///
    /// # Errors
    /// The TLS files cannot be loaded, or a required address cannot be bound. An address in `listen_client_optional`
    /// that cannot be bound is skipped with a warning.
    pub fn open(options: &MemberOptions) -> Result<Listeners, ServeError> {
        let clients = Self::open_clients(options)?;
        let peer_tls = certificates::of_peers(options).map_err(ServeError::Listen)?;
        let of_ports = peer_tls.as_ref().filter(|_| options.peer_tls.is_on());
        let tls = of_ports.map(|tls| tls.port().clone());
        let own = (!options.shares_peer_port()).then_some(&options.network.listen_peer);
        let peers = own.into_iter().chain(&options.etcd.listen_peer_also);
        let peers = peers.map(|address| {
            let listener = listen(Key::ListenPeer, address)?;
            Ok(Socket::on(listener, tls.as_ref()))
        });
        Ok(Listeners {
            clients,
            peers: peers.collect::<Result<_, ServeError>>()?,
            peer_tls,
            plaintext_peers: Arc::new(PlaintextPeers::open(options)),
        })
    }

    /// The client URLs, with the ports that the system has chosen in the place of port 0.
    pub fn client_urls(&self, options: &MemberOptions) -> Vec<String> {
        let mut bound = options.clone();
        for (address, client) in bound.network.listen_client.iter_mut().zip(&self.clients) {
            if let Socket::Tcp(listener) | Socket::Tls(listener, _) = &client.socket
                && let Ok(local) = listener.local_addr()
            {
                address.port = local.port();
            }
        }
        bound.client_urls()
    }

    /// Logs a warning if other machines can reach ports without encryption or authentication.
    pub fn warn_of_exposure(options: &MemberOptions) {
        let is_open = |address: &Address| !address.is_loopback();
        if options.takes_plaintext() {
            tracing::warn!(
                "ports with a certificate accept unencrypted connections, too, because of migrate-to-tls; remove it after the migration"
            );
        } else {
            let also = |setting| {
                let mut addresses = options.etcd.addresses();
                addresses.any(|(named, address)| named == setting && is_open(address))
            };
            let clients = options.network.listen_client.iter().any(is_open) && !options.tls.is_on();
            let clients = clients || also(Key::ListenClient);
            let peers =
                (is_open(&options.network.listen_peer) || also(Key::ListenPeer)) && !options.peer_tls.is_on();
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
        let peer = &options.peer_tls;
        if peer.auto && peer.cert_file.is_none() && !peer.is_open_to_all() {
            tracing::warn!(
                "no member can join: peer-trusted-ca-file cannot verify the self-signed certificates of peer-auto-tls"
            );
        }
        if peer.is_on() && peer.is_open_to_all() {
            tracing::warn!(
                "without peer-trusted-ca-file, any host that reaches the peer port can act as a member"
            );
        }
    }

    /// Creates the client for calls to other members.
    pub fn calls(&self, options: &MemberOptions) -> Calls {
        Calls::new(options, self.peer_tls.clone(), self.plaintext_peers.clone())
    }

    /// Creates that client for a command that runs beside the member.
    pub fn calls_without_ports(options: &MemberOptions) -> Result<Calls, String> {
        Ok(Calls::new(
            options,
            certificates::of_peers(options)?,
            Arc::default(),
        ))
    }

    /// Duplicates the socket that serves peers, so that a temporary server can use it during startup.
    pub fn peer_socket(&self) -> std::io::Result<Socket> {
        let shared = self.clients.iter().find(|client| client.is_shared);
        let socket = self.peers.first().or(shared.map(|client| &client.socket));
        socket.expect("peers are served on one of them").once_more()
    }

    /// Binds only the sockets for clients.
    ///
    /// # Errors
    /// As [`Listeners::open`].
    pub fn open_clients(options: &MemberOptions) -> Result<Vec<ClientListener>, ServeError> {
        // As in etcd, certificate files are not read if no port uses TLS.
        let is_secure = |listener: &Listener| matches!(listener.at, Endpoint::Tls(_));
        let is_asked_for =
            !options.network.listen_client.is_empty() || options.etcd.listeners.iter().any(is_secure);
        let tls_options = (options.tls.is_on() && is_asked_for).then(|| certificates::of_clients(options));
        let open = |takes_plaintext| {
            let opened = tls_options.clone().map(ServerTls::open).transpose();
            let opened = opened.map_err(ServeError::Listen)?;
            Ok::<_, ServeError>(opened.map(|tls| Arc::new(tls.beside_plaintext(takes_plaintext))))
        };
        let tls = open(options.takes_plaintext())?;
        let tls_at = |address, serves| match has_both_schemes(options, address, serves) {
            true => open(true),
            false => Ok(tls.clone()),
        };
        let mut clients = Vec::new();
        for address in &options.network.listen_client {
            let listener = listen(Key::ListenClient, address)?;
            clients.push(ClientListener {
                socket: Socket::on(listener, tls_at(address, Serves::All)?.as_ref()),
                serves: Serves::All,
                is_shared: *address == options.network.listen_peer,
            });
        }
        for listener in &options.etcd.listeners {
            let setting = match listener.serves {
                Serves::All | Serves::Grpc => Key::ListenClient,
                Serves::Http => Key::ListenClientHttp,
                Serves::Metrics => Key::ListenMetrics,
            };
            let socket = match &listener.at {
                Endpoint::Tcp(address) if has_both_schemes(options, address, listener.serves) => continue,
                Endpoint::Tcp(address) => listen(setting, address).map(Socket::from),
                Endpoint::Tls(address) => {
                    let tls = tls_at(address, listener.serves)?;
                    listen(setting, address).map(|socket| Socket::on(socket, tls.as_ref()))
                }
                Endpoint::Unix(path) => {
                    Socket::open_unix(path).map_err(|error| ServeError::Bind { setting, error })
                }
            };
            clients.push(ClientListener {
                socket: socket?,
                serves: listener.serves,
                is_shared: false,
            });
        }
        for address in &options.network.listen_client_optional {
            let mut own = options
                .network
                .listen_client
                .iter()
                .chain([&options.network.listen_peer]);
            if own.any(|own| own.port == address.port) {
                tracing::info!("not listening on {address}: this member already serves that port");
                continue;
            }
            match listen(Key::ListenClientOptional, address) {
                Ok(socket) => clients.push(ClientListener {
                    socket: Socket::on(socket, tls.as_ref()),
                    serves: Serves::All,
                    is_shared: false,
                }),
                Err(error) => {
                    tracing::warn!("not listening on {address}: {}", error.spelled(&options.spelling))
                }
            }
        }
        Ok(clients)
    }
}

/// Whether an address is listed with `http://` and with `https://`, for the same APIs. One socket then accepts both.
fn has_both_schemes(options: &MemberOptions, address: &Address, serves: Serves) -> bool {
    let is_listed = |at| options.etcd.listeners.contains(&Listener { at, serves });
    let is_first =
        options.tls.is_on() && serves == Serves::All && options.network.listen_client.contains(address);
    let has_tls = is_first || is_listed(Endpoint::Tls(address.clone()));
    address.port != 0 && has_tls && is_listed(Endpoint::Tcp(address.clone()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_is_taken_is_left_out_only_where_it_is_optional() {
        let holder = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = Address::new("127.0.0.1", holder.local_addr().unwrap().port());
        let free = Address::new("127.0.0.1", 0);
        let mut options = MemberOptions::default();
        options.network.listen_client = vec![free.clone()];
        options.network.listen_peer = free.clone();
        options.network.listen_client_optional = vec![taken.clone(), Address::new("127.0.0.2", 0)];
        let opened = Listeners::open(&options).map_err(|e| e.to_string()).unwrap();
        assert!(opened.peers.is_empty(), "one port for both");
        let shared: Vec<bool> = opened.clients.iter().map(|client| client.is_shared).collect();
        assert_eq!(
            shared,
            [true],
            "of the optional addresses, the first is taken, and the second has a port of this member"
        );
        options.network.listen_client = vec![taken];
        let refused = Listeners::open(&options).err().unwrap();
        assert!(
            refused.to_string().contains("in use by another process"),
            "{refused}"
        );
        let of_etcd = refused.spelled(&kvorum_options::Spelling::Etcd);
        assert!(of_etcd.ends_with("with --listen-client-urls"), "{of_etcd}");
    }
}
