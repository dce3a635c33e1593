//! The keeper: a second process of this binary, which is the parent of one job.
//!
//! It adopts and reaps the job's orphans, and reports the exit of the first process. It stops the job if kvorum is killed, or
//! if the lock's lease is about to end. For that it needs nothing from kvorum, which may be suspended.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, WaitOptions, getpid, setsid, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::Rules;
use super::lease::{Deadlines, sigterm_due};
use super::link::{Link, Order, Report};
use super::processes::Processes;
use super::shutdown::Shutdown;
use super::signals::Signals;
use crate::child::cannot_run;
use crate::failure::{self, Failure};

/// The name does not contain "kvorum", so that `pkill -9 kvorum` spares the keeper.
const NAME: &str = "job-keeper";
const ARGUMENT: &str = "--keep-job";

/// Set if this binary calls [`intercept`], which another program that links the commands does not.
static IS_SUPPORTED: AtomicBool = AtomicBool::new(false);

/// Call it first in `main`. If this process was started as a keeper, it does that work and returns the exit code.
pub fn intercept() -> Option<ExitCode> {
    if !std::env::args_os().skip(1).eq([ARGUMENT]) {
        IS_SUPPORTED.store(true, Ordering::Relaxed);
        return None;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Some(match runtime.and_then(|runtime| runtime.block_on(run())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => cannot_start(&error).report(),
    })
}

pub(super) fn cannot_start(error: &io::Error) -> Failure {
    Failure::error(format!(
        "cannot start kvorum's process `{NAME}`: {}",
        failure::os(error)
    ))
}

/// The command that starts a keeper, if this binary can be one.
pub(super) fn command() -> Option<Command> {
    if !IS_SUPPORTED.load(Ordering::Relaxed) {
        return None;
    }
    let binary = match cfg!(target_os = "linux") {
        // This path also works after an upgrade has replaced the file.
        true => PathBuf::from("/proc/self/exe"),
        false => std::env::current_exe().ok()?,
    };
    let mut command = Command::new(&binary);
    command.arg0(NAME).arg(ARGUMENT);
    binary.exists().then_some(command)
}

/// Makes this process the parent of the orphans among its descendants, where the system can do that.
pub(super) fn adopt_orphans() {
    // Ignore the error: some emulators lack the call, and the job is then followed as on other systems.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

async fn run() -> io::Result<()> {
    // A service manager may signal all processes at once. The keeper must outlive the job.
    let _caught = Signals::listen()?;
    let exits = signal(SignalKind::child())?;
    // Ignore the error: only Linux has this file, and the name is only for people.
    let _ = std::fs::write("/proc/self/comm", NAME);
    adopt_orphans();

    let mut link = Link::accept()?;
    let Some(Order::Start(program, rules, deadlines)) = link.receive().await else {
        return Ok(());
    };
    if deadlines.is_some_and(|deadlines| deadlines.until_sigterm().is_zero()) {
        let message = "lock lost: its lease could not be renewed; the command was not started";
        link.send(Report::NotStarted(message.to_owned())).await;
        return Ok(());
    }
    let mut command = program.job_command();
    let first = match command.spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            link.send(Report::NotStarted(cannot_run(&command, &error).to_string()))
                .await;
            return Ok(());
        }
    };
    // The job stays in kvorum's session. Outside of it, the keeper is safe from signals to kvorum's process group, and
    // does not change whether the terminal may suspend that group.
    setsid()?;
    link.send(Report::Started(first.as_raw_pid())).await;

    let keeper = Keeper {
        link,
        rules,
        deadlines,
        is_terminated: false,
        first: Some(first),
        processes: Processes::default().started(Some(first), Some(getpid())),
    };
    keeper.keep(exits).await;
    Ok(())
}

struct Keeper {
    link: Link,
    rules: Rules,
    deadlines: Option<Deadlines>,
    /// Whether kvorum has sent SIGTERM to the job.
    is_terminated: bool,
    first: Option<Pid>,
    processes: Processes,
}

impl Keeper {
    async fn keep(mut self, mut exits: tokio::signal::unix::Signal) {
        while self.reap().await {
            tokio::select! {
                biased;
                order = self.link.receive() => match order {
                    Some(Order::Postpone(deadlines)) => self.deadlines = Some(deadlines),
                    Some(Order::Terminated) => self.is_terminated = true,
                    Some(Order::Release) => return,
                    Some(Order::Start(..)) | None => return self.stop_job().await,
                },
                () = sigterm_due(self.deadlines) => {
                    self.link.send(Report::LeaseEnding).await;
                    self.stop_job().await;
                }
                _ = exits.recv() => {}
            }
        }
        self.link.send(Report::Finished).await;
    }

    /// Reaps the children that have exited, and returns whether any are left.
    async fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if Some(pid) == self.first => {
                    self.first = None;
                    self.processes.forget_first();
                    let wait_status = status.as_raw();
                    self.link.send(Report::FirstExited { wait_status }).await;
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Stops the job, before its lease can end.
    async fn stop_job(&mut self) {
        let mut shutdown = Shutdown::begin();
        shutdown.limit(self.rules.grace_period());
        if let Some(deadlines) = self.deadlines {
            shutdown.limit(deadlines.until_sigkill());
        }
        if !self.is_terminated {
            self.processes.signal(Signal::TERM, |_| true);
        }
        while self.reap().await || !self.processes.have_exited() {
            sleep(shutdown.poll_pause()).await;
            shutdown.enforce(&mut self.processes);
        }
    }
}
