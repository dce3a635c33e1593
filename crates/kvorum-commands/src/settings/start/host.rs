//! The host names of this machine. A member started with raft-kv-store's flags advertises one of these names by
//! default.

use std::net::{IpAddr, UdpSocket};

use kvorum_options::Address;

/// The host names of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The host name without its domain; empty if unknown.
    pub name: String,
    /// The fully qualified host name, if `uname` or `/etc/hosts` provides one. Kubernetes writes this name to
    /// `/etc/hosts` in the pods of a StatefulSet.
    pub full: Option<String>,
}

impl Host {
    /// The names of this machine.
    pub fn of_this_machine() -> Host {
        let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let hosts = std::fs::read("/etc/hosts").unwrap_or_default();
        Host::from_hosts(&node, &hosts)
    }

    pub(super) fn from_hosts(node: &str, hosts: &[u8]) -> Host {
        // Tolerate invalid UTF-8, because comments in `/etc/hosts` may have any encoding.
        let hosts = String::from_utf8_lossy(hosts);
        let name = node.split('.').next().unwrap_or_default().to_owned();
        let is_full = |word: &str| {
            word.strip_prefix(name.as_str())
                .is_some_and(|rest| rest.starts_with('.'))
        };
        let lines = hosts
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default());
        let translation = lines.flat_map(|line| line.split_whitespace().skip(1));
        let full = [node].into_iter().chain(translation).find(|word| is_full(word));
        Host {
            full: full.filter(|_| !name.is_empty()).map(str::to_owned),
            name,
        }
    }

    /// Whether an address is on this machine, as far as that is known without a name server.
    pub(super) fn has(&self, address: &Address) -> bool {
        let mut names = [&self.name].into_iter().chain(&self.full);
        // Only the addresses of this machine's interfaces can be bound.
        let is_own = |ip: IpAddr| UdpSocket::bind((ip, 0)).is_ok();
        address.is_loopback()
            || names.any(|name| name.eq_ignore_ascii_case(&address.host))
            || address.host.parse().is_ok_and(is_own)
    }

    /// The domain of the full name.
    pub fn domain(&self) -> Option<&str> {
        let (_, domain) = self.full.as_ref()?.split_once('.')?;
        Some(domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_full_name_is_looked_up() {
        let hosts = b"127.0.0.1 localhost # B\xfcro\n# 10.0.0.1 raft-kv-store-0.commented.out\n\
                     10.1.2.3\traft-kv-store-0.raft-kv-headless.default.svc.cluster.local\traft-kv-store-0\n";
        let host = Host::from_hosts("raft-kv-store-0", hosts);
        assert_eq!(
            host.full.as_deref(),
            Some("raft-kv-store-0.raft-kv-headless.default.svc.cluster.local")
        );
        assert_eq!(host.domain(), Some("raft-kv-headless.default.svc.cluster.local"));
        let bare = Host::from_hosts("laptop", b"127.0.1.1 laptop\n");
        assert_eq!((bare.name.as_str(), bare.domain()), ("laptop", None));
        let whole = Host::from_hosts("db1.example.org", b"");
        assert_eq!(
            (whole.name.as_str(), whole.domain()),
            ("db1", Some("example.org"))
        );
        assert_eq!(Host::from_hosts("", b"1.2.3.4 .x\n").full, None);
    }
}
