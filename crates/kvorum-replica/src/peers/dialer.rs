//! Decides where and when to try a connection.

use kvorum_raft::Micros;

/// A connection or a Hello without an answer is retried after this time, in microseconds.
pub const PATIENCE: Micros = 2_000_000;

/// Pauses between attempts. Each is twice as long as the one before, up to a limit.
#[derive(Clone, Debug)]
pub struct Backoff(Micros);

impl Backoff {
    const FIRST: Micros = 50_000;
    const LONGEST: Micros = 1_000_000;

    /// The pause before the next attempt.
    pub fn pause(&mut self) -> Micros {
        let pause = self.0;
        self.0 = (pause * 2).min(Self::LONGEST);
        pause
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff(Self::FIRST)
    }
}

/// A connection that must stay open. If it breaks, it is opened again at one of the peer's addresses.
#[derive(Clone, Debug)]
pub struct Dialer {
    addresses: Vec<String>,
    at: usize,
    backoff: Backoff,
    /// The attempts in a row that were refused.
    refusals: usize,
}

impl Dialer {
    /// For a peer with these addresses.
    pub fn new(addresses: Vec<String>) -> Self {
        Dialer {
            addresses,
            at: 0,
            refusals: 0,
            backoff: Backoff::default(),
        }
    }

    /// The next address to try; `None` if no address is known. An address that worked stays the first: others may
    /// belong to a machine that is down, and take long to fail.
    pub fn address(&self) -> Option<&str> {
        self.addresses.get(self.at).map(String::as_str)
    }

    /// Records that the connection opened.
    pub fn connected(&mut self) {
        self.backoff = Backoff::default();
        self.refusals = 0;
    }

    /// Records that the connection did not open at this address.
    pub fn failed(&mut self) {
        self.refusals = 0;
        self.next_address();
    }

    /// Records that nothing listens at this address. Returns whether that holds for all addresses of the peer.
    pub fn refused(&mut self) -> bool {
        self.refusals = self.refusals.saturating_add(1);
        self.next_address();
        self.refusals >= self.addresses.len()
    }

    fn next_address(&mut self) {
        self.at = (self.at + 1) % self.addresses.len().max(1);
    }

    /// The pause before the next attempt.
    pub fn pause(&mut self) -> Micros {
        // An election may wait for the refusals of the remaining addresses.
        if (1..self.addresses.len()).contains(&self.refusals) {
            return 0;
        }
        self.backoff.pause()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_refused_when_all_its_addresses_did_in_a_row() {
        let mut dialer = Dialer::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        assert!(!dialer.refused());
        assert_eq!(dialer.pause(), 0);
        dialer.failed();
        assert_eq!(dialer.pause(), 50_000);
        assert!(!dialer.refused());
        assert!(dialer.refused());
        assert_eq!(dialer.pause(), 100_000);
        dialer.connected();
        assert!(!dialer.refused());
    }

    #[test]
    fn the_address_that_worked_is_tried_first() {
        let mut dialer = Dialer::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        let mut pauses = vec![dialer.pause()];
        dialer.failed();
        assert_eq!(dialer.address(), Some("b:1"));
        pauses.extend((0..5).map(|_| dialer.pause()));
        assert_eq!(pauses, [50_000, 100_000, 200_000, 400_000, 800_000, 1_000_000]);
        dialer.connected();
        assert_eq!(dialer.pause(), 50_000);
        assert_eq!(dialer.address(), Some("b:1"));
        dialer.failed();
        assert_eq!(dialer.address(), Some("a:1"));
        assert_eq!(Dialer::new(Vec::new()).address(), None);
    }
}
