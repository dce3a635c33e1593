//! Which requests `top` counts. Counting all of them would cost too much under a heavy load.

use std::cell::Cell;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A thread counts all of its requests up to this rate.
const CALM_PER_SECOND: u32 = 1500;
/// Beyond it, and in the next second, the first requests of a connection are counted one by one, and of the next ones one in [`SOME_IN`]. Of
/// further ones, and once a thread has counted [`COUNTED_PER_SECOND`], one in [`FEW_IN`] is. So a busy client does not hide a quiet one.
const EXACT_PER_SECOND: u32 = 20;
const SOME_PER_SECOND: u32 = 250;
const COUNTED_PER_SECOND: u32 = 100;
const SOME_IN: u64 = 8;
const FEW_IN: u64 = 128;
/// A request of this size is always counted, in bytes.
const LARGE_BYTES: u64 = 32 * 1024;

/// The requests of one connection in the present second.
#[derive(Debug, Default)]
pub(super) struct Recent {
    second: AtomicU32,
    requests: AtomicU32,
}

/// What a thread has counted in the present second.
#[derive(Clone, Copy)]
struct Second {
    end: Option<Instant>,
    number: u32,
    requests: u32,
    /// Whether the second before had more than [`CALM_PER_SECOND`] requests.
    follows_load: bool,
    counted: u32,
    random: u64,
}

thread_local! {
    static SECOND: Cell<Second> = const {
        Cell::new(Second { end: None, number: 0, requests: 0, follows_load: false, counted: 0, random: 0 })
    };
}

impl Recent {
    /// How many requests this one stands for; 0 if it is not counted.
    #[inline]
    pub fn weight(&self, bytes: u64, now: Instant) -> u64 {
        if bytes >= LARGE_BYTES {
            return 1;
        }
        let mut second = SECOND.get();
        if second.end.is_none_or(|end| now >= end) {
            let is_next = second.end.is_some_and(|end| now < end + Duration::from_secs(1));
            second.follows_load = is_next && second.requests > CALM_PER_SECOND;
            second.end = Some(now + Duration::from_secs(1));
            (second.number, second.requests, second.counted) = (second.number.wrapping_add(1), 0, 0);
        }
        second.requests += 1;
        if second.requests <= CALM_PER_SECOND && !second.follows_load {
            SECOND.set(second);
            return 1;
        }
        // A connection stays on one thread, so a load and a store are enough.
        let before = if self.second.load(Relaxed) == second.number {
            self.requests.load(Relaxed)
        } else {
            0
        };
        self.second.store(second.number, Relaxed);
        self.requests.store(before.saturating_add(1), Relaxed);
        let one_in = match before {
            _ if second.counted >= COUNTED_PER_SECOND => FEW_IN,
            ..EXACT_PER_SECOND => 1,
            // Half is left for the first requests of other connections.
            EXACT_PER_SECOND..SOME_PER_SECOND if second.counted < COUNTED_PER_SECOND / 2 => SOME_IN,
            _ => FEW_IN,
        };
        // Knuth's linear congruential generator: a fixed stride could miss one of two keys that take turns.
        second.random =
            (second.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1_442_695_040_888_963_407);
        let is_drawn = (second.random >> 48) & (one_in - 1) == 0;
        second.counted += u32::from(is_drawn && one_in < FEW_IN);
        SECOND.set(second);
        u64::from(is_drawn) * one_in
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_requests_count_at_a_moderate_rate_and_soon_after_a_load() {
        let (start, clients) = (Instant::now(), [(); 31].map(|()| Recent::default()));
        let weights = |second, requests: u32| -> Vec<u64> {
            let now = start + Duration::from_secs(second);
            let senders = clients.iter().cycle().take(requests as usize);
            senders.map(|client| client.weight(0, now)).collect()
        };
        let is_exact = |weights: Vec<u64>| weights.iter().all(|weight| *weight == 1);
        assert!(is_exact(weights(0, CALM_PER_SECOND)));
        assert!(!is_exact(weights(1, 10 * CALM_PER_SECOND)));
        assert!(!is_exact(weights(2, CALM_PER_SECOND)));
        assert!(is_exact(weights(3, CALM_PER_SECOND)));
    }

    #[test]
    fn a_busy_connection_is_estimated_closely_and_hides_no_quiet_one() {
        let (now, busy, quiet, mut sums) = (Instant::now(), Recent::default(), Recent::default(), [0u64; 2]);
        (0..2_000_000).for_each(|number| sums[number % 2] += busy.weight(0, now));
        assert!(
            sums.iter().all(|sum| sum.abs_diff(1_000_000) < 50_000),
            "{sums:?}"
        );
        assert_eq!(busy.weight(LARGE_BYTES, now), 1);
        assert!((0..EXACT_PER_SECOND).all(|_| quiet.weight(0, now) == 1));
    }
}
