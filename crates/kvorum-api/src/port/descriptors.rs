//! Divides the process's file descriptors. Connections from clients get most of them, connections from peers a smaller
//! part. The rest is reserved for the files of the log and the store.

use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::process::{Resource, getrlimit};

/// Maximum number of descriptors that are reserved for files.
const FILES_MAX: u64 = 1024;
/// Maximum number of connections from peers. A member opens only a few connections to each other member.
const PEERS_MAX: u64 = 256;
/// Peer connections get at least this many descriptors, but never more than a quarter of the free ones.
const PEERS_MIN: u64 = 16;

/// Selects which share of the process's file descriptors a server uses: the clients' or the peers'.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Clients.
    Clients,
    /// Other members.
    Peers,
}

/// The limits of a server's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    /// Maximum number of connections.
    pub(crate) connections: usize,
    /// A new connection's file descriptor must be below this number; the rest are reserved for files. The OS always
    /// assigns the lowest free descriptor, so a connection hits this limit only when all lower descriptors are in use.
    pub(crate) below: u64,
}

impl Share {
    /// Computes the limits of this share from the descriptors that are free now.
    pub(crate) fn capacity(self) -> Capacity {
        let all = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        // Estimates the number of descriptors in use by opening a file, which gets the lowest free descriptor. If the
        // open fails, all descriptors count as in use. A bare root has no /dev, and a confined process may not list /.
        let next = File::open("/dev/null").or_else(|_| File::open("/"));
        let next = next.map(|file| file.as_raw_fd());
        let in_use = next.ok().and_then(|number| u64::try_from(number).ok());
        self.of(all, in_use.unwrap_or(all).min(all))
    }

    fn of(self, all: u64, in_use: u64) -> Capacity {
        let free = all - in_use;
        let files = (free / 4).min(FILES_MAX);
        let peers = (free / 8).clamp(PEERS_MIN, PEERS_MAX).min(free / 4);
        let connections = match self {
            Share::Clients => free - files - peers,
            Share::Peers => peers,
        };
        Capacity {
            connections: usize::try_from(connections).unwrap_or(usize::MAX),
            below: all - files,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_fit_and_nobody_gets_nothing() {
        for (all, in_use) in [(64, 48), (256, 50), (1024, 60), (65_536, 80), (u64::MAX, 80)] {
            let [clients, peers] = [Share::Clients, Share::Peers].map(|share| share.of(all, in_use));
            let files = all - clients.below;
            let taken = clients.connections as u64 + peers.connections as u64 + files;
            assert!(taken <= all - in_use, "of {all}");
            assert!(files >= 4 && peers.connections >= 4, "of {all}: {peers:?}");
            assert!(
                clients.connections >= 2 * peers.connections,
                "of {all}: {clients:?}"
            );
        }
        assert_eq!(Share::Clients.of(64, 64).connections, 0);
    }
}
