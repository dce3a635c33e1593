//! Divides the TTL of a lock or a leadership into three parts.
//!
//! ```text
//! renewal sent              holder gives up      job killed   lease can end
//!      ├────── patience ──────────┼───── notice ─────┼── margin ──┤
//! ```
//!
//! A holder survives an outage that is shorter than its patience, less one interval between renewals.

use std::time::Duration;

use kvorum_client::Lease;

use crate::job::DEFAULT_STOP_TIMEOUT;

/// The longest TTL of `lock` and `elect`, in seconds.
pub const TTL_S_MAX: i64 = 86_400;
/// Without `--ttl`, the TTL is the stop timeout plus this time for the patience and the margin.
const TTL_BEYOND_STOP_TIMEOUT: Duration = Duration::from_secs(20);
const RENEWALS_PER_PATIENCE: u32 = 6;

/// The times of a lease.
#[derive(Clone, Copy)]
pub struct Timing {
    pub(super) ttl: Duration,
    /// The time for a holder to stop, before its lease counts as lost.
    pub(super) notice: Duration,
}

impl Timing {
    /// For a TTL that the user has chosen. The holder gives up when a third of it is left.
    pub fn of_ttl(ttl_s: i64) -> Timing {
        let ttl = Duration::from_secs(ttl_s.unsigned_abs());
        Timing {
            ttl,
            notice: ttl / 3 - Lease::safety_margin(ttl),
        }
    }

    /// Chooses a TTL that has room for the value of `--stop-timeout`.
    pub fn of_stop_timeout(stop_timeout: Option<Duration>) -> Timing {
        let notice_max = Duration::from_secs(TTL_S_MAX.unsigned_abs()) - TTL_BEYOND_STOP_TIMEOUT;
        let notice = stop_timeout
            .unwrap_or_default()
            .clamp(DEFAULT_STOP_TIMEOUT, notice_max);
        Timing {
            ttl: TTL_BEYOND_STOP_TIMEOUT + notice,
            notice,
        }
    }

    fn patience(self) -> Duration {
        self.ttl - self.notice - Lease::safety_margin(self.ttl)
    }

    pub(super) fn renewal_interval(self) -> Duration {
        self.patience() / RENEWALS_PER_PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_ttl_fits_the_stop_timeout_and_an_outage_of_15_seconds() {
        for (stop_timeout_s, ttl_s) in [
            (None, 30),
            (Some(1), 30),
            (Some(60), 80),
            (Some(u64::MAX), 86_400),
        ] {
            let timing = Timing::of_stop_timeout(stop_timeout_s.map(Duration::from_secs));
            assert_eq!(
                (timing.ttl.as_secs(), timing.notice.as_secs()),
                (ttl_s, ttl_s - 20)
            );
            assert!(timing.patience() - timing.renewal_interval() > Duration::from_secs(15));
        }
    }

    #[test]
    fn holder_gives_up_when_a_third_of_a_chosen_ttl_is_left() {
        for ttl_s in [1, 3, 10, 60, TTL_S_MAX] {
            let timing = Timing::of_ttl(ttl_s);
            assert_eq!(timing.ttl - timing.patience(), timing.ttl / 3);
            assert!(!timing.notice.is_zero());
        }
    }
}
