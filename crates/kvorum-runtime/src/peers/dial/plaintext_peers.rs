//! The peers that a member may reach in plaintext while its cluster moves to TLS in etcd's steps.
//!
//! etcd takes the scheme of a peer from the member list, but kvorum's list has only addresses. So a member that has a
//! certificate and still an `http://` URL records the addresses at which it finds no TLS. With an `https://` URL, it uses
//! plaintext only for these, and only until it has reached them with TLS once. After that, a host that answers in
//! plaintext cannot downgrade the connection.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use kvorum_datadir::{is_initialized, plaintext_peers};
use kvorum_options::MemberOptions;

/// The addresses of peers that have not moved to TLS. The default has none, and never gets any.
#[derive(Debug, Default)]
pub(crate) struct PlaintextPeers {
    data_dir: PathBuf,
    /// Whether this member's own peer port is plaintext. It may then use plaintext with every peer.
    is_plaintext: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    addresses: BTreeSet<String>,
    /// Whether the file lacks a change.
    is_dirty: bool,
}

impl PlaintextPeers {
    /// Reads the file. At a member's first start, the schemes in `--initial-cluster` take its place.
    pub(crate) fn open(options: &MemberOptions) -> PlaintextPeers {
        let Some(identity) = &options.etcd.identity else {
            return PlaintextPeers::default();
        };
        let mut state = State::default();
        if is_initialized(&options.data_dir) {
            state.addresses = plaintext_peers::read(&options.data_dir);
        } else if identity
            .urls(&options.name)
            .iter()
            .all(|url| url.starts_with("https://"))
        {
            let urls = identity.founders.iter().flat_map(|(_, urls)| urls);
            let addresses = urls.filter_map(|url| url.strip_prefix("http://"));
            state.addresses = addresses.map(str::to_owned).collect();
            // The file of an earlier member outlasts the deletion of `member`.
            state.is_dirty = true;
        }
        PlaintextPeers {
            data_dir: options.data_dir.clone(),
            is_plaintext: options.has_peer_tls_only_for_calls(),
            state: Mutex::new(state),
        }
    }

    /// Whether this member's own peer port is plaintext.
    pub(super) fn includes_self(&self) -> bool {
        self.is_plaintext
    }

    /// Whether this member may use plaintext if the peer at `address` does not speak TLS.
    pub(super) fn permits(&self, address: &str) -> bool {
        self.is_plaintext || self.state().addresses.contains(address)
    }

    /// Records whether an attempt to reach `address` with TLS succeeded.
    pub(super) fn note(&self, address: &str, has_tls: bool) {
        let mut state = self.state();
        state.is_dirty |= match has_tls {
            true => state.addresses.remove(address),
            false => self.is_plaintext && state.addresses.insert(address.to_owned()),
        };
        // A new member connects before it has accepted its directory.
        if state.is_dirty && is_initialized(&self.data_dir) {
            state.is_dirty = false;
            if let Err(error) = plaintext_peers::write(&self.data_dir, &state.addresses) {
                tracing::warn!(
                    "cannot write {}: {error}",
                    plaintext_peers::path(&self.data_dir).display()
                );
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while held")
    }
}
