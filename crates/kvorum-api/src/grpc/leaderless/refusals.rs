//! Recognizes the repetition of a refused call, without IO. Clients do not mark it, and do not repeat a second time.
//!
//! A repetition has the connection, method and message of the refused call, and less time left. In doubt a call counts as
//! a repetition, because it then gets the ordinary answer.

use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

/// A call is refused this long after its arrival at the earliest. So its repetition has a shorter timeout than the next
/// call of a client that sends the same message again and again.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(2);
/// A repetition arrives within this time.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);
const REMEMBERED_MAX: usize = 50_000;
/// From here on, the eight digits of `grpc-timeout` cannot count microseconds.
const INEXACT_TIMEOUT: Duration = Duration::from_secs(99);

#[derive(Clone, Copy)]
pub(super) struct Call {
    /// A hash of the connection, the method and the message.
    pub fingerprint: u64,
    pub timeout: Option<Duration>,
}

/// The recent refusals of equal calls. A repetition does not remove it, because more of them may be on their way.
struct Refusal {
    until: Instant,
    /// The longest timeout that a repetition can have.
    timeout_max: Duration,
}

#[derive(Default)]
pub(super) struct Refusals {
    recent: FxHashMap<u64, Refusal>,
    sweep_at: Option<Instant>,
}

impl Refusals {
    fn find(&self, call: Call, now: Instant) -> Option<&Refusal> {
        self.recent
            .get(&call.fingerprint)
            .filter(|refusal| now < refusal.until)
    }

    pub fn is_repetition(&self, call: Call, now: Instant) -> bool {
        self.find(call, now)
            .is_some_and(|refusal| call.timeout.unwrap_or(Duration::MAX) <= refusal.timeout_max)
    }

    /// Remembers a call that is about to be refused. Returns false if there is no room: it must not be refused then.
    pub fn note(&mut self, call: Call, now: Instant) -> bool {
        let until = now + REMEMBERED_FOR;
        if self.sweep_at.is_none_or(|at| at <= now) {
            self.recent.retain(|_, refusal| now < refusal.until);
            self.sweep_at = Some(until);
        }
        if self.recent.len() >= REMEMBERED_MAX {
            return false;
        }
        let own = match call.timeout {
            // The last tenth allows for rounding.
            Some(timeout) if timeout < INEXACT_TIMEOUT => timeout.saturating_sub(REFUSAL_DELAY * 9 / 10),
            _ => Duration::MAX,
        };
        let timeout_max = self
            .find(call, now)
            .map_or(own, |earlier| own.max(earlier.timeout_max));
        self.recent
            .insert(call.fingerprint, Refusal { until, timeout_max });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(fingerprint: u64, timeout_us: Option<u64>) -> Call {
        let timeout = timeout_us.map(Duration::from_micros);
        Call { fingerprint, timeout }
    }

    #[test]
    fn a_repetition_is_the_same_call_at_once_with_less_time() {
        let now = Instant::now();
        let mut refusals = Refusals::default();
        assert!(refusals.note(call(1, Some(1_000_000)), now));
        assert!(refusals.note(call(1, Some(500_000)), now));
        assert!(refusals.is_repetition(call(1, Some(998_000)), now));
        assert!(refusals.is_repetition(call(1, Some(498_000)), now));
        assert!(!refusals.is_repetition(call(1, Some(999_900)), now));
        assert!(!refusals.is_repetition(call(2, Some(998_000)), now));
        assert!(!refusals.is_repetition(call(1, Some(998_000)), now + REMEMBERED_FOR));
    }

    #[test]
    fn without_an_exact_timeout_each_equal_call_is_a_repetition() {
        let now = Instant::now();
        for timeout in [None, Some(3_600_000_000)] {
            let mut refusals = Refusals::default();
            assert!(refusals.note(call(1, timeout), now));
            assert!(refusals.is_repetition(call(1, timeout), now));
        }
    }

    #[test]
    fn a_call_that_cannot_be_remembered_is_not_refused() {
        let now = Instant::now();
        let mut refusals = Refusals::default();
        assert!((1..=REMEMBERED_MAX as u64).all(|n| refusals.note(call(n, None), now)));
        assert!(!refusals.note(call(0, None), now));
        assert!(refusals.note(call(0, None), now + REMEMBERED_FOR));
    }
}
