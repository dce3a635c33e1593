//! Time limits for attempts whose progress cannot be observed.

use std::time::Duration;

/// No limit grows beyond this.
const GROWN_MAX: Duration = Duration::from_secs(32);

/// A time limit that doubles after each attempt that has used it up.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    first: Duration,
    limit: Duration,
}

impl Patience {
    pub fn new(first: Duration) -> Self {
        Patience { first, limit: first }
    }

    /// The limit of the next attempt.
    pub fn limit(self) -> Duration {
        self.limit
    }

    pub fn grow(&mut self) {
        self.limit = self.limit.saturating_mul(2).min(GROWN_MAX).max(self.first);
    }

    pub(crate) fn reset(&mut self) {
        self.limit = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_doubles_up_to_a_bound_and_never_falls_below_the_first() {
        for (first, later) in [(5, [10, 20, 32, 32]), (60, [60; 4])] {
            let mut patience = Patience::new(Duration::from_secs(first));
            for seconds in later {
                patience.grow();
                assert_eq!(patience.limit().as_secs(), seconds);
            }
            patience.reset();
            assert_eq!(patience.limit().as_secs(), first);
        }
    }
}
