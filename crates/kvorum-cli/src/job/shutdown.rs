//! The time limit and the messages of the wait for a job's last process.

use std::time::{Duration, Instant};

use super::processes::Processes;
use crate::units::format_duration;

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

    /// Starts the time limit, unless it runs already.
    pub(super) fn limit(&mut self, timeout: Duration) {
        self.limit.get_or_insert((Instant::now(), timeout));
    }

    pub(super) fn poll_pause(&self) -> Duration {
        (self.began.elapsed() / 10).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX)
    }

    /// Kills the processes if their time is up. Even then some may stay, such as those of another user.
    pub(super) fn enforce(&mut self, processes: &mut Processes) {
        if let Some((start, timeout)) = self.limit
            && start.elapsed() >= timeout
        {
            let names = processes.names();
            processes.kill();
            if let (Some(names), false) = (names, self.has_killed) {
                let timeout = format_duration(timeout);
                eprintln!("warning: the stop timeout of {timeout} has passed; sent SIGKILL to {names}");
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
