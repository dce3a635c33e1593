//! The peers that a member may reach in plaintext while its cluster moves to TLS in etcd's steps.
//!
//! etcd takes the scheme of a peer from the member list, but kvorum's list has only addresses. So a member that has a
//! certificate and still an `http://` URL records the addresses at which it finds no TLS. With an `https://` URL, it uses
//! plaintext only for these, and only until it has reached them with TLS once. After that, a host that answers in
//! plaintext cannot downgrade the connection.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::{fs, io};

use kvorum_datadir::is_initialized;
use kvorum_options::MemberOptions;

/// The file in the data directory, with one address per line. It exists only while there are such peers.
const FILE: &str = "fixtures/plaintext-peers";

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
            // Without the file, no peer is reached in plaintext.
            let text = fs::read_to_string(options.data_dir.join(FILE)).unwrap_or_default();
            state.addresses = text.split_whitespace().map(str::to_owned).collect();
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
            if let Err(error) = self.store(&state.addresses) {
                tracing::warn!("cannot write {}: {error}", self.data_dir.join(FILE).display());
            }
        }
    }

    /// Does not sync, because it runs on the replica's thread. A lost removal is repeated at the next connection. After
    /// a lost addition, the error of the connection names the remedy.
    fn store(&self, addresses: &BTreeSet<String>) -> io::Result<()> {
        let path = self.data_dir.join(FILE);
        if addresses.is_empty() {
            return if path.exists() {
                fs::remove_file(path)
            } else {
                Ok(())
            };
        }
        fs::create_dir_all(path.parent().expect("it is in a directory"))?;
        let temporary = path.with_extension("tmp");
        let lines: Vec<&str> = addresses.iter().map(String::as_str).collect();
        fs::write(&temporary, lines.join("\n") + "\n")?;
        fs::rename(temporary, path)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while held")
    }
}
