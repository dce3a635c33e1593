//! The keeper: a second process of this binary, which is the parent of one job.
//!
//! It adopts and reaps the job's orphans, and reports the exit of the first process. It acts by itself only when kvorum
//! cannot: it stops the job if kvorum is killed, and suspends a job under a lock while kvorum is suspended.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, WaitOptions, getpid, setsid, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use super::Rules;
use super::link::{Link, Order, Report};
use super::processes::{Processes, resume};
use super::shutdown::Shutdown;
use super::signals::Signals;
use super::table::Process;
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
    let Some(Order::Start(program, rules)) = link.receive().await else {
        return Ok(());
    };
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
        first: Some(first),
        processes: Processes::default().started(Some(first), Some(getpid())),
    };
    keeper.keep(exits).await;
    Ok(())
}

struct Keeper {
    link: Link,
    rules: Rules,
    first: Option<Pid>,
    processes: Processes,
}

impl Keeper {
    async fn keep(mut self, mut exits: tokio::signal::unix::Signal) {
        let mut last_order = Instant::now();
        let mut suspended: Option<Vec<Process>> = None;
        let mut resumed: Option<Vec<Process>> = None;
        while self.reap().await {
            let silence_max = self.rules.unattended_max().filter(|_| suspended.is_none());
            tokio::select! {
                biased;
                order = self.link.receive() => {
                    let Some(order) = order else { return self.stop_job().await };
                    last_order = Instant::now();
                    if let Some(resumed) = &resumed {
                        self.processes.resume_again(resumed);
                    }
                    resumed = suspended.take().inspect(|suspended| resume(suspended));
                    if matches!(order, Order::Release) {
                        return;
                    }
                }
                () = sleep_until(last_order + silence_max.unwrap_or_default()), if silence_max.is_some() => {
                    suspended = Some(self.processes.suspend(|process| !process.is_suspended()));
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

    /// Stops the job of a killed kvorum, before its lease expires.
    async fn stop_job(mut self) {
        let grace_period = self.rules.grace_period();
        let mut shutdown = Shutdown::begin();
        shutdown.limit(grace_period.min(self.rules.unattended_max().unwrap_or(grace_period)));
        self.processes.signal(Signal::TERM, |_| true);
        while self.reap().await || !self.processes.have_exited() {
            sleep(shutdown.poll_pause()).await;
            shutdown.enforce(&mut self.processes);
        }
    }
}
