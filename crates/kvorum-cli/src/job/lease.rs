//! The times at which a job under a lock must stop, unless its lease is renewed first.

use std::future::pending;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The lease under which a job runs.
pub struct LeaseLimit {
    /// When the job must be dead. Each confirmed renewal postpones it.
    pub deadline: watch::Receiver<Instant>,
    /// How long before that the job gets SIGTERM.
    pub notice: Duration,
}

impl LeaseLimit {
    pub(super) fn deadlines(&mut self) -> Deadlines {
        let deadline = *self.deadline.borrow_and_update();
        // In this order, a pause between the two readings of the clock makes the deadlines earlier.
        let kill = monotonic_now() + deadline.saturating_duration_since(Instant::now());
        Deadlines {
            terminate: kill.saturating_sub(self.notice),
            kill,
        }
    }
}

/// Waits for the next renewal, if there is a lease. Dropping the future loses nothing.
pub(super) async fn renewal(lease: Option<&mut LeaseLimit>) -> Deadlines {
    let Some(lease) = lease else {
        return pending().await;
    };
    match lease.deadline.changed().await {
        Ok(()) => lease.deadlines(),
        Err(_) => pending().await,
    }
}

/// Times on the system's monotonic clock, which kvorum and its keeper share. So a message that is delayed extends nothing.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Deadlines {
    terminate: Duration,
    kill: Duration,
}

impl Deadlines {
    pub(super) fn until_sigterm(self) -> Duration {
        self.terminate.saturating_sub(monotonic_now())
    }

    pub(super) fn until_sigkill(self) -> Duration {
        self.kill.saturating_sub(monotonic_now())
    }
}

/// Waits until SIGTERM is due, if there are deadlines.
pub(super) async fn sigterm_due(deadlines: Option<Deadlines>) {
    match deadlines {
        Some(deadlines) => sleep(deadlines.until_sigterm()).await,
        None => pending().await,
    }
}

fn monotonic_now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).expect("the monotonic clock is not negative")
}
