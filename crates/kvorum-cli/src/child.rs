//! The error and the exit code of a user's command. [`crate::job`] supervises such a command.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use crate::failure::{self, Failure};

/// The variables that may hold the caller's password or token.
pub const CREDENTIALS_VARIABLES: [&str; 3] = ["KVORUM_USER", "KVORUM_TOKEN", "KVORUM_TOKEN_FILE"];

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
