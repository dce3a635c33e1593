//! The network between the members of the demo, which can cut a member off from its peers.
//!
//! The demo listens on each member's peer address and forwards the connections to the member, which listens on the same
//! port of 127.0.0.2. A cut closes the connections to the member and those from it. All connections come from 127.0.0.1
//! and may be encrypted, so the demo looks up in `/proc` which process has opened one.
//!
//! Other systems than Linux have neither that address nor `/proc`. Their members connect directly and cannot be cut off.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::pin::pin;
use std::time::Duration;

use kvorum_cli::failure::{self, Failure};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

const IS_FORWARDED: bool = cfg!(target_os = "linux");
/// Size of the buffer for each direction of a connection.
const BUFFER_BYTES: usize = 64 * 1024;
/// The pause after a failure to accept a connection, for example because no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The members that are cut off: their process IDs by their peer ports.
type Cuts = BTreeMap<u16, u32>;

/// The address on which the member with this peer port listens.
pub fn listen_address(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, if IS_FORWARDED { 2 } else { 1 }), port)
}

/// Forwards the connections between members until it is dropped.
pub struct Network {
    cuts: watch::Sender<Cuts>,
    /// The task that accepts connections, for each open peer port.
    listeners: BTreeMap<u16, JoinSet<()>>,
}

impl Network {
    /// Listens on the peer ports of all members.
    pub async fn start(ports: impl Iterator<Item = u16>) -> Result<Self, Failure> {
        let mut network = Network {
            cuts: watch::Sender::default(),
            listeners: BTreeMap::new(),
        };
        for port in ports {
            network.listen(port).await?;
        }
        Ok(network)
    }

    /// Accepts connections to this peer port.
    pub async fn listen(&mut self, port: u16) -> Result<(), Failure> {
        let task = self.listeners.entry(port).or_default();
        if IS_FORWARDED && task.is_empty() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
            let listener = listener.map_err(|error| super::port_failure(port, &error))?;
            task.spawn(accept(listener, port, self.cuts.subscribe()));
        }
        Ok(())
    }

    /// Closes the peer port of a dead member. Followers replace a leader at once only if their connections are refused.
    pub async fn refuse(&mut self, port: u16) {
        if let Some(mut task) = self.listeners.remove(&port) {
            task.shutdown().await;
        }
    }

    /// Cuts off the member with this peer port and process ID. From now on, no byte passes to or from it.
    pub fn cut_off(&self, port: u16, pid: u32) -> Result<(), String> {
        if !IS_FORWARDED {
            return Err("members can be partitioned only on Linux; pause the member instead".to_owned());
        }
        let descriptors = format!("/proc/{pid}/fd");
        let readable = fs::read_dir(&descriptors).and(fs::File::open(SOCKETS));
        readable.map_err(|error| {
            let why = failure::os(&error);
            format!("cannot read {descriptors} or {SOCKETS}: {why}; pause the member instead")
        })?;
        self.cuts
            .send_if_modified(|cuts| cuts.insert(port, pid) != Some(pid));
        Ok(())
    }

    pub fn reconnect(&self, port: u16) {
        self.cuts.send_if_modified(|cuts| cuts.remove(&port).is_some());
    }

    pub fn is_cut_off(&self, port: u16) -> bool {
        self.cuts.borrow().contains_key(&port)
    }
}

async fn accept(listener: TcpListener, port: u16, cuts: watch::Receiver<Cuts>) {
    loop {
        match listener.accept().await {
            Ok((stream, SocketAddr::V4(from))) => {
                drop(tokio::spawn(forward(stream, from, port, cuts.clone())))
            }
            _ => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Forwards one connection until an end closes it, or is cut off.
async fn forward(mut incoming: TcpStream, from: SocketAddrV4, port: u16, mut cuts: watch::Receiver<Cuts>) {
    let mut copy = pin!(async {
        let mut outgoing = TcpStream::connect(listen_address(port)).await?;
        incoming.set_nodelay(true)?;
        outgoing.set_nodelay(true)?;
        copy_bidirectional_with_sizes(&mut incoming, &mut outgoing, BUFFER_BYTES, BUFFER_BYTES).await
    });
    cuts.mark_changed();
    loop {
        tokio::select! {
            // Nothing is copied until the connection is checked against the newest cuts.
            biased;
            changed = cuts.changed() => {
                let now = cuts.borrow_and_update().clone();
                if changed.is_err() || is_cut(from, port, now).await {
                    return;
                }
            }
            // The members notice a broken connection themselves, and log it.
            _ = &mut copy => return,
        }
    }
}

/// Whether the connection from `from` to the peer port `port` has an end that is cut off.
async fn is_cut(from: SocketAddrV4, port: u16, cuts: Cuts) -> bool {
    if cuts.is_empty() || cuts.contains_key(&port) {
        return !cuts.is_empty();
    }
    let look_up = move || {
        let table = fs::read_to_string(SOCKETS).ok()?;
        let socket = socket_name(&table, from, SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        Some(cuts.values().any(|pid| has_open(*pid, &socket)))
    };
    // A connection of unknown origin is closed. If its member is not cut off, it connects again.
    spawn_blocking(look_up).await.ok().flatten().unwrap_or(true)
}

/// The kernel's table of TCP sockets; see proc_net(5).
const SOCKETS: &str = "/proc/net/tcp";

/// Finds a socket in the text of [`SOCKETS`]. Returns the target of the links to it in `/proc/PID/fd`.
fn socket_name(table: &str, local: SocketAddrV4, remote: SocketAddrV4) -> Option<String> {
    let written =
        |end: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port());
    let ends = format!(" {} {} ", written(local), written(remote));
    let rows = table.lines().filter(|row| row.contains(&ends));
    // A socket that its process has closed has the inode 0.
    let mut inodes = rows.filter_map(|row| row.split_whitespace().nth(9));
    inodes
        .find(|inode| *inode != "0")
        .map(|inode| format!("socket:[{inode}]"))
}

fn has_open(pid: u32, socket: &str) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target.as_os_str() == socket))
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_is_cut_with_its_target_and_with_the_process_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let opened = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let from = SocketAddrV4::new(Ipv4Addr::LOCALHOST, opened.local_addr().unwrap().port());
        let (opener, other) = (std::process::id(), std::os::unix::process::parent_id());
        assert!(!is_cut(from, port, Cuts::new()).await);
        assert!(!is_cut(from, port, [(1, other)].into()).await);
        assert!(is_cut(from, port, [(1, opener)].into()).await);
        assert!(is_cut(from, port, [(port, other)].into()).await);
    }
}
