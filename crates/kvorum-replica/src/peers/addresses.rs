//! The addresses at which this member tries to reach the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use kvorum_raft::MemberId;

/// Whether the connections to a peer at the addresses `known` can stay although it is now expected at `sought`: the
/// addresses are the same, in any order.
pub fn are_same_addresses(known: &[String], sought: &[String]) -> bool {
    known.len() == sought.len() && sought.iter().all(|address| known.contains(address))
}

/// The addresses of all peers, as `host:port`.
///
/// Options and the cluster's records contain addresses. A member that connects reports its own: these are tried first,
/// because it may have moved. Addresses that other members report for it are tried last.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    recorded: BTreeMap<MemberId, Vec<String>>,
    announced: BTreeMap<MemberId, Vec<String>>,
    hearsay: BTreeMap<MemberId, Vec<String>>,
}

impl AddressBook {
    /// Takes over the addresses from the options and the records. Forgets removed members.
    pub fn record(&mut self, recorded: BTreeMap<MemberId, Vec<String>>, removed: &BTreeSet<MemberId>) {
        self.recorded = recorded;
        for said in [&mut self.announced, &mut self.hearsay] {
            said.retain(|id, _| !removed.contains(id));
        }
    }

    /// Records the addresses that a member reported for itself when it connected. They replace its earlier ones.
    pub fn announce(&mut self, id: MemberId, addresses: Vec<String>) {
        if !addresses.is_empty() {
            self.announced.insert(id, addresses);
            self.hearsay.remove(&id);
        }
    }

    /// Records where another member has reached this one.
    pub fn hear_of(&mut self, id: MemberId, addresses: Vec<String>) {
        self.hearsay.insert(id, addresses);
    }

    /// The addresses that members reported for themselves.
    pub fn announced(&self) -> &BTreeMap<MemberId, Vec<String>> {
        &self.announced
    }

    /// Whether any address of this member is known.
    pub fn has(&self, id: MemberId) -> bool {
        self.books().iter().any(|book| book.contains_key(&id))
    }

    fn books(&self) -> [&BTreeMap<MemberId, Vec<String>>; 3] {
        [&self.announced, &self.recorded, &self.hearsay]
    }

    /// The addresses at which to try this member, in this order.
    pub fn addresses(&self, id: MemberId) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        for address in self
            .books()
            .into_iter()
            .filter_map(|book| book.get(&id))
            .flatten()
        {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// All peers with their addresses.
    pub fn peers(&self) -> BTreeMap<MemberId, Vec<String>> {
        let ids = self.books().into_iter().flat_map(BTreeMap::keys);
        ids.map(|id| (*id, self.addresses(*id))).collect()
    }
}

/// Whether others can use the address. A member without a configured address may report one that means every interface.
pub fn is_reachable(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.port() != 0 && !address.ip().is_unspecified(),
        Err(_) => address.rsplit_once(':').is_some_and(|(host, port)| {
            !["", "*"].contains(&host) && matches!(port.parse(), Ok(1..=u16::MAX))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn only_addresses_that_others_can_use_are_kept() {
        for address in ["h:1", "127.0.0.1:1", "[::1]:1"] {
            assert!(is_reachable(address), "{address}");
        }
        for address in ["h", "h:0", "0.0.0.0:1", "[::]:1", "127.0.0.1:0", "h:99999"] {
            assert!(!is_reachable(address), "{address}");
        }
    }

    /// A member with a new address must find a leader: the others must try that address, too.
    #[test]
    fn a_member_that_moved_is_looked_for_where_it_says() {
        let mut book = AddressBook::default();
        let recorded = BTreeMap::from([(1, texts(&["a:1", "b:1"]))]);
        book.record(recorded.clone(), &BTreeSet::new());
        let mut check = |announced: &[&str], expected: &[&str]| {
            book.announce(1, texts(announced));
            assert_eq!(book.addresses(1), texts(expected));
        };
        check(&[], &["a:1", "b:1"]);
        check(&["b:1"], &["b:1", "a:1"]);
        check(&["b:1", "c:1"], &["b:1", "c:1", "a:1"]);
        check(&["d:1"], &["d:1", "a:1", "b:1"]);

        book.announce(2, texts(&["x:1"]));
        assert_eq!(book.peers().len(), 2, "the records do not name 2 yet");
        book.record(recorded, &BTreeSet::from([2]));
        assert_eq!(book.peers().into_keys().collect::<Vec<_>>(), [1]);
        assert_eq!(book.addresses(2), texts(&[]));
    }
}
