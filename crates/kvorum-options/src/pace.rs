//! How often a member looks for changes of which nobody tells it, such as those in another site.
//!
//! A cluster with frequent heartbeats has asked for fast reactions, and has a network that allows them. No timeout and no wait
//! that safety depends on goes through here.

use std::time::Duration;

use crate::MemberOptions;

/// Limits the load that a very short heartbeat interval can cause.
const SPEEDUP_MAX: u32 = 5;

/// Shortens intervals in proportion to a heartbeat interval that is below the default. It never lengthens them.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    heartbeat_interval: Duration,
}

impl Pace {
    /// The heartbeat interval at which each interval has its stated length.
    const USUAL_HEARTBEAT: Duration = Duration::from_millis(100);

    /// The interval to use in place of `usual`.
    pub fn of(self, usual: Duration) -> Duration {
        let share = self.heartbeat_interval.div_duration_f64(Self::USUAL_HEARTBEAT);
        usual.mul_f64(share.min(1.0)).max(usual / SPEEDUP_MAX)
    }
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            heartbeat_interval: Pace::USUAL_HEARTBEAT,
        }
    }
}

impl MemberOptions {
    /// The pace that follows from the heartbeat interval.
    pub fn pace(&self) -> Pace {
        Pace {
            heartbeat_interval: self.raft.heartbeat_interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_heartbeat_changes_an_interval_and_only_up_to_a_limit() {
        let usual = Duration::from_secs(5);
        assert_eq!(MemberOptions::default().pace().of(usual), usual);
        let paced = [1, 20, 50, 100, 10_000].map(|heartbeat_ms| {
            let heartbeat_interval = Duration::from_millis(heartbeat_ms);
            Pace { heartbeat_interval }.of(usual).as_millis()
        });
        assert_eq!(paced, [1000, 1000, 2500, 5000, 5000]);
    }
}
