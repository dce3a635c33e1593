//! The parent of a job's first process, as the supervisor sees it: a keeper, or this process where no keeper can run.

use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::process::{Pid, WaitOptions, wait, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::lease::Deadlines;
use super::link::{Link, Order, Report};
use super::processes::Processes;
use super::{Program, Rules, keeper};
use crate::child::cannot_run;
use crate::failure::Failure;

pub(super) enum Event {
    FirstExited(ExitStatus),
    /// The keeper has begun to stop the job, because the lease was not renewed.
    LeaseEnding,
    KeeperFinished,
    KeeperKilled,
}

pub(super) enum Parent {
    Keeper(KeeperHandle),
    ThisProcess(tokio::process::Child),
    /// No further event will come.
    Ended,
}

impl Parent {
    pub(super) async fn start(
        program: Program,
        rules: Rules,
        deadlines: Option<Deadlines>,
    ) -> Result<(Parent, Processes), Failure> {
        let Some(command) = keeper::command() else {
            return Parent::start_directly(&program);
        };
        // If the keeper is killed, this process inherits the job.
        keeper::adopt_orphans();
        let processes = Processes::excluding_present();
        let mut handle = KeeperHandle::spawn(command).map_err(|error| keeper::cannot_start(&error))?;
        handle.link.send(Order::Start(program, rules, deadlines)).await;
        let first = match handle.link.receive().await {
            Some(Report::Started(pid)) => Pid::from_raw(pid),
            Some(Report::NotStarted(message)) => {
                handle.reap();
                return Err(Failure::error(message));
            }
            // The keeper was killed, perhaps after it had started the job. `next` reports that.
            _ => None,
        };
        let processes = processes.started(first, Some(handle.pid));
        Ok((Parent::Keeper(handle), processes))
    }

    fn start_directly(program: &Program) -> Result<(Parent, Processes), Failure> {
        let mut command = tokio::process::Command::from(program.job_command());
        let child = command
            .spawn()
            .map_err(|error| cannot_run(command.as_std(), &error))?;
        let first = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok((
            Parent::ThisProcess(child),
            Processes::default().started(first, None),
        ))
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self, Parent::Ended)
    }

    pub(super) fn is_keeper(&self) -> bool {
        matches!(self, Parent::Keeper(_))
    }

    /// Sends an order to the keeper, if there is one.
    pub(super) async fn tell(&mut self, order: Order) {
        if let Parent::Keeper(handle) = self {
            handle.link.send(order).await;
        }
    }

    /// Waits for the next event. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Event {
        let last = match self {
            Parent::Keeper(handle) => {
                let last = match handle.link.receive().await {
                    Some(Report::FirstExited { wait_status }) => {
                        return Event::FirstExited(ExitStatus::from_raw(wait_status));
                    }
                    Some(Report::LeaseEnding) => return Event::LeaseEnding,
                    Some(_) => Event::KeeperFinished,
                    None => Event::KeeperKilled,
                };
                handle.reap();
                last
            }
            Parent::ThisProcess(child) => {
                // If the program that links the commands has reaped the child, the status is lost, and counts as a failure.
                Event::FirstExited(child.wait().await.unwrap_or(ExitStatus::from_raw(1 << 8)))
            }
            Parent::Ended => pending().await,
        };
        *self = Parent::Ended;
        last
    }

    /// Ends the keeper, and leaves the job's remaining processes alone.
    pub(super) async fn release(mut self) {
        if let Parent::Keeper(handle) = &mut self {
            handle.link.send(Order::Release).await;
            self.next().await;
        }
    }
}

pub(super) struct KeeperHandle {
    pid: Pid,
    link: Link,
}

impl KeeperHandle {
    fn spawn(mut command: std::process::Command) -> std::io::Result<Self> {
        let (link, input) = Link::create()?;
        Ok(KeeperHandle {
            pid: Pid::from_child(&command.stdin(input).spawn()?),
            link,
        })
    }

    /// Waits for a keeper that is exiting, so that it leaves no zombie.
    fn reap(&self) {
        // Ignore the error: `reap_orphans` may have been faster.
        let _ = waitpid(Some(self.pid), WaitOptions::empty());
    }
}

/// From now on, reaps all children of this process. The first process of a container inherits each orphan in it.
pub fn reap_orphans() {
    // Without a keeper, this would take away the status of the job, or that of another program's children.
    if keeper::command().is_some()
        && let Ok(mut exits) = signal(SignalKind::child())
    {
        tokio::spawn(async move {
            loop {
                while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
                exits.recv().await;
            }
        });
    }
}
