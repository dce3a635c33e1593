//! Limits the bytes that an import has in flight.
//!
//! Concurrent batches share the link. On a narrow one, too many of them would all time out before the first has arrived.

use std::time::Duration;

/// One second of a link with 1 Mbit/s.
const LIMIT_BYTES_MIN: usize = 128 << 10;
/// A batch that takes this much longer than the fastest one has waited behind the others.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) struct Window {
    limit_bytes: usize,
    in_flight_bytes: usize,
    fastest: Duration,
}

impl Window {
    pub(super) fn new() -> Self {
        Window {
            limit_bytes: LIMIT_BYTES_MIN,
            in_flight_bytes: 0,
            fastest: Duration::MAX,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_flight_bytes >= self.limit_bytes
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        self.in_flight_bytes += bytes;
    }

    pub(super) fn finished(&mut self, bytes: usize, latency: Duration) {
        self.fastest = self.fastest.min(latency);
        if latency > self.fastest + QUEUE_TIME_MAX {
            self.limit_bytes = self.limit_bytes.saturating_sub(bytes).max(LIMIT_BYTES_MIN);
        } else if self.is_full() {
            self.limit_bytes += bytes;
        }
        self.in_flight_bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::import::BATCH_BYTES;

    /// The most batches in flight, if their latency depends on their number in this way.
    fn peak(latency_ms: impl Fn(u64) -> u64) -> u64 {
        let mut window = Window::new();
        let mut in_flight = 0;
        let mut peak = 0;
        for _ in 0..100 {
            while !window.is_full() && in_flight < 32 {
                window.sent(BATCH_BYTES);
                in_flight += 1;
            }
            peak = peak.max(in_flight);
            window.finished(BATCH_BYTES, Duration::from_millis(latency_ms(in_flight)));
            in_flight -= 1;
        }
        peak
    }

    #[test]
    fn narrow_link_limits_the_batches_and_a_constant_delay_does_not() {
        assert_eq!(peak(|batches| 2100 * batches), 2);
        assert_eq!(peak(|batches| 10 * batches), 32);
        assert_eq!(peak(|_| 2000), 32);
    }
}
