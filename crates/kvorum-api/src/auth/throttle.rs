//! Limits the failed logins of each user name at a member without a leader.
//!
//! An attempt is counted before its check and refunded after a success, so concurrent or cancelled attempts count too.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Failed logins that a name may have in a row.
const BURST: u32 = 10;
/// After those, the time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);
/// Names share so many counters. That bounds the memory, and treats unknown names like those of users.
const COUNTERS: usize = 256;

#[derive(Debug)]
pub(crate) struct Throttle {
    hasher: RandomState,
    /// When each counter has no failures left. Each failure moves that time by [`INTERVAL`].
    clear_at: Mutex<Vec<Option<Instant>>>,
}

impl Default for Throttle {
    fn default() -> Self {
        Throttle {
            hasher: RandomState::new(),
            clear_at: Mutex::new(vec![None; COUNTERS]),
        }
    }
}

impl Throttle {
    /// Counts an attempt. Returns false, and counts nothing, if the name has failed too often.
    pub fn admit(&self, user: &str, now: Instant) -> bool {
        let counter = &mut self.counters()[self.position(user)];
        let clear_at = counter.map_or(now, |at| at.max(now)) + INTERVAL;
        let is_admitted = clear_at <= now + INTERVAL * BURST;
        if is_admitted {
            *counter = Some(clear_at);
        }
        is_admitted
    }

    /// Takes back an attempt that had the right password.
    pub fn refund(&self, user: &str) {
        let counter = &mut self.counters()[self.position(user)];
        *counter = counter.and_then(|at| at.checked_sub(INTERVAL));
    }

    fn position(&self, user: &str) -> usize {
        self.hasher.hash_one(user) as usize % COUNTERS
    }

    fn counters(&self) -> MutexGuard<'_, Vec<Option<Instant>>> {
        self.clear_at.lock().expect("no holder of the lock panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_of_failures_a_name_gets_one_attempt_per_interval() {
        let throttle = Throttle::default();
        let start = Instant::now();
        let admitted = |now| (0..100).filter(|_| throttle.admit("root", now)).count();
        assert_eq!(admitted(start), BURST as usize);
        assert_eq!(admitted(start + INTERVAL / 2), 0);
        assert_eq!(admitted(start + INTERVAL), 1);
        assert_eq!(admitted(start + 1000 * INTERVAL), BURST as usize);
        assert!((0..10).any(|other| throttle.admit(&other.to_string(), start)));
    }

    #[test]
    fn successful_logins_are_not_limited() {
        let throttle = Throttle::default();
        let now = Instant::now();
        for _ in 0..100 {
            assert!(throttle.admit("root", now));
            throttle.refund("root");
        }
    }
}
