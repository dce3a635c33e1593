//! The ways to run the future of a command.

use std::future::Future;

use kvorum_cli::args::ClientArgs;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::output;

use crate::CommandFuture;

/// Runs a client command. If it times out, or the cluster is full, the error names the cause.
pub(crate) fn run_client(
    args: ClientArgs,
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    // Boxed, so that `block_on` and `run_with_diagnosis` are compiled once, not for each command.
    block_on(crate::diagnosis::run_with_diagnosis(args, Box::pin(command)))
}

/// Runs a command that acts as a server, such as `ui`. Output is written by a background thread, so that a full output
/// pipe cannot block the server.
pub fn in_background(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let notice = |lines: u64, reason: &str| format!("lost {lines} lines of output: {reason}\n");
    output::in_background(notice).map_err(cannot_start)?;
    block_on(work)
}

fn cannot_start(error: std::io::Error) -> Failure {
    Failure::error(format!("cannot start: {}", failure::os(&error)))
}

/// Runs a command on a runtime with a single thread.
pub fn block_on(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let work: CommandFuture<'_> = Box::pin(work);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(cannot_start)?;
    let outcome = runtime.block_on(work);
    // Do not wait for a thread that still reads standard input.
    runtime.shutdown_background();
    outcome
}
