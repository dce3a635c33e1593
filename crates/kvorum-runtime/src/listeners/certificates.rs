//! Opens the TLS configurations of a member. With etcd's flags, self-signed certificates are kept in the data directory,
//! where scripts expect them.

use std::path::Path;
use std::sync::Arc;

use kvorum_datadir::is_initialized;
use kvorum_options::etcd::Endpoint;
use kvorum_options::{Address, MemberOptions};
use kvorum_tls::{PeerOptions, PeerTls, ServerOptions};

/// The TLS options of the client ports.
pub(super) fn of_clients(options: &MemberOptions) -> ServerOptions {
    if !options.tls.auto || options.tls.cert_file.is_some() {
        return options.tls.clone();
    }
    let more = options
        .etcd
        .listeners
        .iter()
        .filter_map(|listener| match &listener.at {
            Endpoint::Tls(address) => Some(address.clone()),
            Endpoint::Tcp(_) | Endpoint::Unix(_) => None,
        });
    let urls = options.network.advertise_client.iter();
    let advertised = urls.filter_map(|url| url.split_once("://")?.1.parse().ok());
    let addresses = options
        .network
        .listen_client
        .iter()
        .cloned()
        .chain(more)
        .chain(advertised);
    stored(options, &options.auto_tls_dir("client"), addresses).unwrap_or_else(|| options.tls.clone())
}

/// The TLS configuration between members. `None` if this member has no certificate for its peers.
///
/// # Errors
/// The peer ports use TLS, and a file cannot be used.
pub(super) fn of_peers(options: &MemberOptions) -> Result<Option<Arc<PeerTls>>, String> {
    let mut peer = options.peer_tls.clone();
    let dir = options.auto_tls_dir("peer");
    let is_own = match options.has_peer_tls_only_for_calls() {
        true => peer.client_cert_file.iter().any(|file| file.starts_with(&dir)),
        false => peer.auto && peer.cert_file.is_none(),
    };
    let addresses = options
        .peer_addresses()
        .into_iter()
        .chain([options.network.listen_peer.clone()]);
    let own = is_own.then(|| stored(options, &dir, addresses)).flatten();
    let open = |peer| PeerTls::open(&peer, &options.tls, options.takes_plaintext()).map(Arc::new);
    if options.has_peer_tls_only_for_calls() {
        // No socket uses the configuration of the port, so any certificate will do for it.
        let opened = open(PeerOptions { auto: true, ..peer });
        let warn =
            |why: &String| tracing::warn!("cannot connect to members that have an https:// URL: {why}");
        return Ok(opened.inspect_err(warn).ok());
    }
    for address in options.peer_addresses() {
        peer.warn_unless_valid_for(&address.host);
    }
    if let Some(own) = own {
        (peer.cert_file, peer.key_file) = (own.cert_file, own.key_file);
    }
    peer.is_on().then(|| open(peer)).transpose()
}

/// Options with the self-signed certificate in `dir`. `None` if the port must use one in memory.
fn stored(
    options: &MemberOptions,
    dir: &Path,
    addresses: impl Iterator<Item = Address>,
) -> Option<ServerOptions> {
    // The data directory of an etcd may be refused later, and must stay unchanged until then.
    let is_of_etcd = options.data_dir.join("member/snap").exists() && !is_initialized(&options.data_dir);
    if options.etcd.identity.is_none() || is_of_etcd {
        return None;
    }
    let addresses = addresses.filter(|address| !address.is_unspecified() && address.host.is_ascii());
    let hosts: Vec<String> = addresses.map(|address| address.host).collect();
    let warn = |why: &String| tracing::warn!("using a self-signed certificate that is not stored: {why}");
    options
        .tls
        .with_stored_certificate(dir, &hosts)
        .inspect_err(warn)
        .ok()
}
