//! The timer of the replica's event loop.
//!
//! Tokio keeps its timers in a hierarchical wheel, and wakes the thread twice for a pause of more than 64 ms. An idle member does little
//! else than pause, so on Linux the timer is the kernel's.

use std::io;
use std::time::Duration;

use kvorum_api::clock;
use kvorum_raft::Micros;

use self::platform::OneShot;

/// A deadline in the past must not make the loop spin.
const PAUSE_MIN: Micros = 1_000;

/// Fires once for each deadline. It may also fire early, and must then be set again.
pub(crate) struct Timer {
    one_shot: OneShot,
    deadline: Option<Micros>,
}

impl Timer {
    /// Must be called within a Tokio runtime.
    pub(crate) fn new() -> io::Result<Timer> {
        Ok(Timer {
            one_shot: OneShot::new()?,
            deadline: None,
        })
    }

    /// Replaces the deadline, which is a time of [`clock::now`].
    pub(crate) fn fire_at(&mut self, deadline: Micros) {
        if self.deadline.replace(deadline) != Some(deadline) {
            let pause = deadline.saturating_sub(clock::now()).max(PAUSE_MIN);
            self.one_shot.start(Duration::from_micros(pause));
        }
    }

    /// Like [`Timer::fire_at`], but keeps an earlier deadline, which saves a system call.
    pub(crate) fn fire_by(&mut self, deadline: Micros) {
        self.fire_at(self.deadline.map_or(deadline, |known| known.min(deadline)));
    }

    /// Waits until the timer fires. Dropping the future leaves the timer running.
    pub(crate) async fn fired(&mut self) {
        self.one_shot.expired().await;
        self.deadline = None;
    }
}

#[cfg(target_os = "linux")]
mod platform {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Duration;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    pub(super) struct OneShot(AsyncFd<OwnedFd>);

    impl OneShot {
        // The successor of `with_interest` is unsafe. It asks that the descriptor stays open, which `OwnedFd` guarantees.
        #[allow(deprecated)]
        pub(super) fn new() -> io::Result<OneShot> {
            let timer = timerfd_create(
                TimerfdClockId::Monotonic,
                TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
            )?;
            AsyncFd::with_interest(timer, Interest::READABLE).map(OneShot)
        }

        pub(super) fn start(&mut self, pause: Duration) {
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: Timespec::try_from(pause).expect("the seconds of any `Micros` fit"),
            };
            timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)
                .expect("the timer and the time are valid");
        }

        pub(super) async fn expired(&mut self) {
            match self.0.readable().await {
                // The next start resets the count of expirations, so it need not be read.
                Ok(mut readiness) => readiness.clear_ready(),
                // The runtime is shutting down, and will drop this task.
                Err(_) => std::future::pending().await,
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod platform {
    use std::io;
    use std::pin::Pin;
    use std::time::Duration;

    use tokio::time::{Sleep, sleep};

    pub(super) struct OneShot(Pin<Box<Sleep>>);

    impl OneShot {
        pub(super) fn new() -> io::Result<OneShot> {
            Ok(OneShot(Box::pin(sleep(Duration::MAX))))
        }

        pub(super) fn start(&mut self, pause: Duration) {
            self.0.set(sleep(pause));
        }

        pub(super) async fn expired(&mut self) {
            self.0.as_mut().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const HOUR: Micros = 3_600_000_000;

    #[tokio::test]
    async fn fires_for_each_deadline_also_for_a_past_or_repeated_one() {
        let mut timer = Timer::new().unwrap();
        for deadline in [clock::now() + 5_000, 0, 0] {
            timer.fire_at(clock::now() + HOUR);
            timer.fire_by(deadline);
            timer.fire_by(clock::now() + HOUR);
            timeout(Duration::from_secs(60), timer.fired()).await.unwrap();
            assert!(clock::now() >= deadline);
        }
    }

    #[tokio::test]
    async fn postponed_deadline_does_not_fire() {
        let mut timer = Timer::new().unwrap();
        timer.fire_at(0);
        timer.fire_at(clock::now() + HOUR);
        assert!(timeout(Duration::from_millis(20), timer.fired()).await.is_err());
    }
}
