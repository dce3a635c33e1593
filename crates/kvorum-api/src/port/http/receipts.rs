//! Shows a peer that its bytes still arrive.
//!
//! Data between members flows in one direction of a connection, and the sender's pings wait behind it. The other direction is free.
//! Without a receipt there, the sender could not tell a narrow link from a dead peer.

use std::time::{Duration, Instant};

/// An empty HTTP/2 frame of an unassigned type. Every implementation must ignore it (RFC 9113, section 5.5).
pub(super) const RECEIPT: [u8; 9] = [0, 0, 0, 0xf7, 0, 0, 0, 0, 0];
/// Several receipts must fit into the silence that a member tolerates.
const INTERVAL: Duration = Duration::from_secs(2);

/// Decides when a connection sends a [`RECEIPT`].
#[derive(Default)]
pub(super) struct Receipts {
    /// `None` until the server has sent its settings, which must be the first frame.
    output_at: Option<Instant>,
    has_input: bool,
}

impl Receipts {
    pub(super) fn note_input(&mut self) {
        self.has_input = true;
    }

    /// Whether to send a receipt now. Any other output takes its place.
    pub(super) fn take_due(&mut self, now: Instant, has_output: bool) -> bool {
        let is_quiet = !has_output && self.output_at.is_some_and(|at| now >= at + INTERVAL);
        let is_due = std::mem::take(&mut self.has_input) && is_quiet;
        if has_output || is_due {
            self.output_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_follows_input_on_a_quiet_connection() {
        let start = Instant::now();
        let mut receipts = Receipts::default();
        let mut after_input = |seconds, has_output| {
            receipts.note_input();
            receipts.take_due(start + Duration::from_secs(seconds), has_output)
        };
        assert!(!after_input(5, false), "the settings come first");
        assert!(!after_input(6, true));
        assert!(after_input(8, false));
        assert!(!after_input(9, false));
        assert!(!after_input(20, true), "a frame may be incomplete");
        assert!(
            !receipts.take_due(start + 100 * INTERVAL, false),
            "nothing has arrived"
        );
    }
}
