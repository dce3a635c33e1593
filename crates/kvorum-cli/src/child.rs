//! A command of the user that runs as a child process, as under `lock` and `exec`: its start, its stop and its exit code.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, kill_process_group, test_kill_process_group, waitpgid,
};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::failure::{self, Failure};

/// The variable that may hold the caller's password.
pub const CREDENTIALS_VARIABLE: &str = "KVORUM_USER";

/// Grace period between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks of whether a process group is empty.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A command that was started.
pub struct Child {
    process: tokio::process::Child,
    /// The process group, if the command has its own.
    group: Option<Pid>,
}

impl Child {
    /// Starts the command in the process group of this process, where it can read the terminal.
    pub fn start(mut command: Command) -> Result<Child, Failure> {
        let process = command
            .spawn()
            .map_err(|error| cannot_run(command.as_std(), &error))?;
        Ok(Child { process, group: None })
    }

    /// Starts the command in a new process group, so that a stop also ends the processes that the command starts.
    pub fn start_as_group(mut command: Command) -> Result<Child, Failure> {
        command.process_group(0);
        let mut child = Child::start(command)?;
        child.group = child.pid();
        Ok(child)
    }

    /// Waits until the command exits. Dropping the future loses nothing.
    pub async fn wait(&mut self) -> Result<ExitStatus, Failure> {
        self.process
            .wait()
            .await
            .map_err(|error| Failure::error(format!("cannot wait for the command: {}", failure::os(&error))))
    }

    /// Sends a signal to the command's first process.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            // Ignore the error: the process may already have exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends a signal to the command's own process group, or without one to its first process.
    pub fn signal_all(&self, signal: Signal) {
        let Some(group) = self.group else {
            return self.signal(signal);
        };
        // Ignore the error: the group may already be empty.
        let _ = kill_process_group(group, signal);
    }

    /// Ends the command with SIGTERM, or after the grace period with SIGKILL.
    pub async fn stop(&mut self) {
        for signal in [Signal::TERM, Signal::KILL] {
            self.signal_all(signal);
            if timeout(STOP_TIMEOUT, self.wait_for_all()).await.is_ok() {
                return;
            }
        }
    }

    async fn wait_for_all(&mut self) {
        // Ignore the error: it means that there is no process to wait for.
        let _ = self.process.wait().await;

        let Some(group) = self.group else { return };
        while test_kill_process_group(group).is_ok() {
            // The first process of a container inherits orphans, and they stay in their group until it reaps them.
            while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
            sleep(GROUP_POLL_INTERVAL).await;
        }
    }

    /// `None` once the process is reaped, when another one may get its ID.
    fn pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.process.id()?).ok()?)
    }
}

/// The error of a command that did not start.
pub fn cannot_run(command: &std::process::Command, error: &io::Error) -> Failure {
    let program = command.get_program().to_string_lossy();
    Failure::error(format!("cannot run {program}: {}", failure::os(error)))
}

/// Makes the command's exit code that of this process. If a signal killed the command, the code is 128 plus the signal
/// number, as in shells.
pub fn passed_on(status: ExitStatus) -> Result<(), Failure> {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1) {
        0 => Ok(()),
        code => Err(Failure::of_command(code)),
    }
}
