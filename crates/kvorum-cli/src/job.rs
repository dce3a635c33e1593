//! The supervisor of `lock` and `exec --watch`. A *job* is the user's command and all processes that descend from it.
//!
//! [`Supervisor::wait`] returns only when no process of the job is left. There is one exception: if the first process exits
//! by itself, the processes that it leaves behind keep running.
//!
//! ```text
//! kvorum ── keeper ─┬─ first process ── its children
//!                   └─ orphans
//! ```
//!
//! The [`keeper`] holds the job together, and stops it if kvorum is killed, or before its lease can end. If the keeper is
//! killed, kvorum stops the job.
//! docs/internals/adr/0028 says why a process group is not enough.

pub mod keeper;
mod lease;
mod link;
mod parent;
mod processes;
mod program;
mod shutdown;
mod signals;
mod table;

use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

pub use self::lease::LeaseLimit;
use self::lease::{Deadlines, renewal, sigterm_due};
use self::link::Order;
pub use self::parent::reap_orphans;
use self::parent::{Event, Parent};
use self::processes::Processes;
pub use self::program::Program;
use self::shutdown::Shutdown;
use self::signals::{Received, Signals};
use self::table::Process;
use crate::failure::{self, Failure};

/// The help of `--stop-timeout`.
pub const STOP_TIMEOUT_HELP: &str = "Time that the processes of COMMAND get to shut down, before SIGKILL \
                                     [default: 10s, or no limit after a signal to kvorum]";

pub(crate) const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How a supervisor treats its jobs.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
struct Rules {
    /// The value of `--stop-timeout`.
    stop_timeout: Option<Duration>,
}

impl Rules {
    /// The time between SIGTERM and SIGKILL, if the stop is kvorum's own decision.
    fn grace_period(self) -> Duration {
        self.stop_timeout.unwrap_or(DEFAULT_STOP_TIMEOUT)
    }
}

/// How a job has ended.
pub struct Ended<T> {
    /// The status of the first process.
    pub status: ExitStatus,
    /// The output of the future that stopped the job, if it did.
    pub stopped_for: Option<T>,
    /// Whether the job was stopped because its lease was not renewed in time.
    pub is_lease_ending: bool,
    /// Whether a signal has asked kvorum to exit.
    pub is_interrupted: bool,
}

/// Runs one job at a time, and forwards signals to it.
pub struct Supervisor {
    rules: Rules,
    lease: Option<LeaseLimit>,
    signals: Signals,
}

impl Supervisor {
    /// From now on, signals no longer end this process. `stop_timeout` is the value of `--stop-timeout`.
    pub fn new(stop_timeout: Option<Duration>, lease: Option<LeaseLimit>) -> Result<Self, Failure> {
        let signals = Signals::listen()
            .map_err(|error| Failure::error(format!("cannot listen for signals: {}", failure::os(&error))))?;
        Ok(Supervisor {
            rules: Rules { stop_timeout },
            lease,
            signals,
        })
    }

    /// Starts a job. Pass it to [`Self::wait`] at once.
    pub async fn start(&mut self, program: Program) -> Result<Job, Failure> {
        let deadlines = self.lease.as_mut().map(LeaseLimit::deadlines);
        let (parent, processes) = Parent::start(program, self.rules, deadlines).await?;
        let mut job = Job {
            rules: self.rules,
            deadlines,
            parent,
            processes,
            status: None,
            has_seen_signal: false,
            interruption: None,
            shutdown: None,
            is_stopping: false,
            is_lease_ending: false,
        };
        // The terminal could not deliver these signals to a job that did not exist yet.
        while let Some(received) = self.signals.try_next() {
            job.forward(Received::sent(received.signal));
        }
        Ok(job)
    }

    /// Waits until the job has ended, and stops it if `stop` completes first.
    ///
    /// # Errors
    /// The keeper was killed. The job has ended in this case too.
    pub async fn wait<T>(
        &mut self,
        mut job: Job,
        stop: impl Future<Output = T>,
    ) -> Result<Ended<T>, Failure> {
        let mut stop = pin!(stop);
        let mut stopped_for = None;
        let mut has_told_keeper = false;
        while !job.has_ended() {
            if job.is_terminated() && !has_told_keeper {
                job.parent.tell(Order::Terminated).await;
                has_told_keeper = true;
            }
            // A restart must not cut a shutdown short, but the loss of a lock must.
            let is_leaving = job.interruption.is_some() || job.shutdown.is_some();
            let may_stop = stopped_for.is_none() && (!is_leaving || job.is_under_lock());
            let pause = job
                .shutdown
                .as_ref()
                .filter(|_| !job.is_stopped_by_keeper())
                .map(Shutdown::poll_pause);
            let own_deadlines = job
                .deadlines
                .filter(|_| !job.parent.is_keeper() && !job.is_lease_ending);
            tokio::select! {
                biased;
                event = job.parent.next() => {
                    // Ctrl-C reaches this process before it ends the job, and decides what that end means.
                    while let Some(received) = self.signals.try_next() {
                        job.forward(received);
                    }
                    job.handle(event);
                }
                deadlines = renewal(self.lease.as_mut()), if !job.is_lease_ending => {
                    job.deadlines = Some(deadlines);
                    job.parent.tell(Order::Postpone(deadlines)).await;
                }
                () = sigterm_due(own_deadlines) => job.stop_before_lease_ends(),
                reason = &mut stop, if may_stop => {
                    stopped_for = Some(reason);
                    job.stop(Some(self.rules.grace_period()));
                }
                received = self.signals.next() => job.forward(received),
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
            if !job.is_stopped_by_keeper()
                && let Some(shutdown) = &mut job.shutdown
            {
                shutdown.enforce(&mut job.processes);
            }
        }
        job.parent.release().await;

        let lost = || Failure::error("kvorum's process `job-keeper` was killed; the command was stopped");
        Ok(Ended {
            status: job.status.ok_or_else(lost)?,
            stopped_for,
            is_lease_ending: job.is_lease_ending,
            is_interrupted: job.interruption.is_some(),
        })
    }
}

/// A job that was started. If it is dropped, its keeper stops it.
pub struct Job {
    rules: Rules,
    /// Set if the job runs under a lock.
    deadlines: Option<Deadlines>,
    parent: Parent,
    processes: Processes,
    /// The status of the first process, once it has exited.
    status: Option<ExitStatus>,
    /// After a signal, the exit of the first process may not be its own decision, and must not release a lock.
    has_seen_signal: bool,
    /// The last request to exit, as the job got it.
    interruption: Option<Received>,
    /// Set once all processes must end.
    shutdown: Option<Shutdown>,
    /// Whether [`Self::stop`] has sent its signals.
    is_stopping: bool,
    /// Whether the job is being stopped because its lease was not renewed in time.
    is_lease_ending: bool,
}

impl Job {
    fn is_under_lock(&self) -> bool {
        self.deadlines.is_some()
    }

    /// Whether all processes have got SIGTERM.
    fn is_terminated(&self) -> bool {
        self.is_stopping
            || self
                .interruption
                .is_some_and(|request| request.signal == Signal::TERM)
    }

    fn is_stopped_by_keeper(&self) -> bool {
        self.is_lease_ending && self.parent.is_keeper()
    }

    fn has_ended(&mut self) -> bool {
        match self.shutdown {
            None => self.status.is_some(),
            Some(_) => self.parent.has_ended() && self.processes.have_exited(),
        }
    }

    fn forward(&mut self, received: Received) {
        self.has_seen_signal |= received.signal != Signal::WINCH;
        // The terminal signals the whole process group, and many programs abort at a second Ctrl-C.
        let is_delivered = received.is_from_terminal && self.processes.first_is_in_our_group();
        match (received.asks_to_exit(), is_delivered) {
            (true, false) => self.interrupt(received.signal),
            // An interactive program survives Ctrl-C, so no shutdown begins yet.
            (true, true) => self.interruption = Some(received),
            // A signal that makes a server reload could kill its workers.
            (false, false) => self.processes.signal_first(received.signal),
            (false, true) => {}
        }
    }

    /// Passes a request to exit on to all processes.
    fn interrupt(&mut self, signal: Signal) {
        // Scripts under `lock` rely on getting SIGTERM for both signals.
        let signal = match signal {
            Signal::INT if self.is_under_lock() => Signal::TERM,
            other => other,
        };
        // A job that is being stopped needs no second signal, unless the caller insists.
        if !self.is_stopping || self.interruption.is_some() {
            self.processes.signal(signal, |_| true);
        }
        self.interruption = Some(Received::sent(signal));
        self.begin_shutdown(self.rules.stop_timeout);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::FirstExited(status) => {
                self.status = Some(status);
                self.processes.forget_first();
                if self.interruption.is_some() {
                    // The sender, such as systemd or Kubernetes, has its own time limit.
                    self.stop(self.rules.stop_timeout);
                } else if status.signal().is_some() || (self.has_seen_signal && self.is_under_lock()) {
                    self.stop(Some(self.rules.grace_period()));
                }
            }
            Event::LeaseEnding => {
                // The keeper has sent SIGTERM. The time limit here counts only if the keeper is killed.
                self.is_stopping = true;
                self.stop_before_lease_ends();
            }
            Event::KeeperFinished => self.processes.forget_keeper(),
            Event::KeeperKilled => {
                self.processes.inherit_from_keeper();
                self.stop(Some(self.rules.grace_period()));
            }
        }
    }

    fn stop_before_lease_ends(&mut self) {
        self.is_lease_ending = true;
        self.stop(Some(self.rules.grace_period()));
        self.begin_shutdown(self.deadlines.map(Deadlines::until_sigkill));
    }

    /// Sends SIGTERM to each process that no signal has asked to exit yet, and SIGKILL after `timeout`.
    fn stop(&mut self, timeout: Option<Duration>) {
        if !self.is_stopping {
            // A first process that has survived Ctrl-C or SIGQUIT may have taken it for something else.
            let request = self
                .interruption
                .filter(|request| request.signal == Signal::TERM || self.status.is_some());
            let is_unaware = |process: &Process| !request.is_some_and(|request| request.has_reached(process));
            self.processes.signal(Signal::TERM, is_unaware);
        }
        self.is_stopping = true;
        self.begin_shutdown(timeout);
    }

    fn begin_shutdown(&mut self, timeout: Option<Duration>) {
        let shutdown = self.shutdown.get_or_insert_with(Shutdown::begin);
        if let Some(timeout) = timeout {
            shutdown.limit(timeout);
        }
    }
}
