//! Counts the connections of each host, so that one host cannot take all of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

/// A host may have this many connections for each free one. The ratio is high, because all clients may be behind one proxy.
const HELD_PER_FREE: usize = 32;

/// The hosts that have connections, and how many.
#[derive(Debug, Default)]
pub(crate) struct HostCounts(Mutex<BTreeMap<IpAddr, usize>>);

impl HostCounts {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.0.lock().expect("no holder of the lock panics")
    }

    pub(crate) fn add(&self, host: IpAddr) {
        *self.counts().entry(host).or_default() += 1;
    }

    pub(crate) fn remove(&self, host: IpAddr) {
        let mut counts = self.counts();
        if let Some(count @ 2..) = counts.remove(&host) {
            counts.insert(host, count - 1);
        }
    }

    /// Whether a host may take one of the `free` connections that are left.
    pub(crate) fn is_within_share(&self, host: IpAddr, free: usize) -> bool {
        self.counts().get(&host).copied().unwrap_or(0) / HELD_PER_FREE < free
    }

    pub(crate) fn largest(&self) -> Option<(IpAddr, usize)> {
        let counts = self.counts();
        let (host, count) = counts.iter().max_by_key(|(_, count)| **count)?;
        Some((*host, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_leaves_connections_for_others() {
        let hosts = HostCounts::default();
        let [leaky, other] = [1, 2].map(|last: u8| IpAddr::from([127, 0, 0, last]));
        let mut free = 330;
        while hosts.is_within_share(leaky, free) {
            hosts.add(leaky);
            free -= 1;
        }
        assert_eq!(hosts.largest(), Some((leaky, 320)));
        assert!(hosts.is_within_share(other, free));

        (0..320).for_each(|_| hosts.remove(leaky));
        assert_eq!(hosts.largest(), None);
    }
}
