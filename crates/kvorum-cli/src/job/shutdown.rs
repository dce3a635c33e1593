//! The time limit and the messages of the wait for a job's last process.

use std::time::{Duration, Instant};

use super::processes::Processes;

/// After this time, a shutdown names the processes that it waits for.
const NOTICE_DELAY: Duration = Duration::from_secs(15);
/// The pause between two checks of a shutdown grows with its duration, because each check lists all processes of the system.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(20);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(500);

pub(super) struct Shutdown {
    began: Instant,
    /// The start of the time limit, and its length.
    limit: Option<(Instant, Duration)>,
    has_killed: bool,
    has_printed_notice: bool,
}

impl Shutdown {
    pub(super) fn begin() -> Self {
        Shutdown {
            began: Instant::now(),
            limit: None,
            has_killed: false,
            has_printed_notice: false,
        }
    }

    /// Starts a time limit, unless an earlier one ends sooner.
    pub(super) fn limit(&mut self, timeout: Duration) {
        if timeout < self.time_left() {
            self.limit = Some((Instant::now(), timeout));
        }
    }

    fn time_left(&self) -> Duration {
        self.limit.map_or(Duration::MAX, |(start, timeout)| {
            timeout.saturating_sub(start.elapsed())
        })
    }

    pub(super) fn poll_pause(&self) -> Duration {
        let pause = (self.began.elapsed() / 10).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
        match self.has_killed {
            true => pause,
            // SIGKILL must not be late, because the lease may end soon after it.
            false => pause.min(self.time_left()),
        }
    }

    /// Kills the processes if their time is up. Even then some may stay, such as those of another user.
    pub(super) fn enforce(&mut self, processes: &mut Processes) {
        if self.time_left().is_zero() {
            let names = processes.names();
            processes.kill();
            if let (Some(names), false) = (names, self.has_killed) {
                eprintln!("warning: the command did not stop in time; sent SIGKILL to {names}");
            }
            self.has_killed = true;
        }
        if !self.has_printed_notice && self.began.elapsed() >= NOTICE_DELAY {
            self.has_printed_notice = true;
            if let Some(names) = processes.names() {
                eprintln!("waiting for the command's processes to exit: {names}");
            }
        }
    }
}
