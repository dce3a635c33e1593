//! Limits how often the transfer of a snapshot is retried.

use kvorum_raft::Micros;

/// Attempts in a row without progress before a transfer counts as failed.
const TRIES: usize = 5;

/// The attempts at one snapshot transfer to a peer.
#[derive(Clone, Debug, Default)]
pub struct Tries {
    made: usize,
    since_progress: usize,
    /// The highest chunk that the receiver has asked for.
    furthest: Option<u64>,
}

impl Tries {
    /// Pause between two attempts, in microseconds.
    pub const PAUSE: Micros = 500_000;

    /// The address for the next attempt; `None` after the last one. Each address is tried in turn. Look up `addresses`
    /// before each attempt, because the peer may have moved.
    pub fn next<'a>(&mut self, addresses: &'a [String]) -> Option<&'a str> {
        let next = addresses
            .iter()
            .cycle()
            .nth(self.made)
            .filter(|_| self.since_progress < TRIES);
        self.made += 1;
        self.since_progress += 1;
        next.map(String::as_str)
    }

    /// Records the chunk at which the present attempt resumes. Only a new highest chunk is progress, so a transfer to a receiver
    /// that keeps losing its chunks still ends.
    pub fn resumes_at(&mut self, chunk: u64) {
        if Some(chunk) > self.furthest {
            self.furthest = Some(chunk);
            self.since_progress = 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_tried_at_each_address_and_then_given_up() {
        let (mut tries, addresses) = (Tries::default(), ["a:1", "b:1"].map(str::to_owned));
        let tried: Vec<_> = std::iter::from_fn(|| tries.next(&addresses)).collect();
        assert_eq!(tried, ["a:1", "b:1", "a:1", "b:1", "a:1"]);
        assert_eq!(Tries::default().next(&[]), None);
    }

    #[test]
    fn only_new_progress_resets_the_count() {
        let addresses = ["a:1".to_owned()];
        let mut tries = Tries::default();
        for chunk in (0..20).chain([0, 7, 19, 19]) {
            assert!(tries.next(&addresses).is_some());
            tries.resumes_at(chunk);
        }
        assert_eq!(tries.next(&addresses), None);
    }
}
