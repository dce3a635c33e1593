//! The program `kvorum`: command line, configuration, signals and exit codes.
//!
//! `serve` runs a member, `demo` runs a local cluster, and `bench` measures a cluster. Most other commands are clients. A
//! command that fails prints one line to standard error and returns an exit code (see [`kvorum_cli::failure`]).

// Only the program itself, not the replicated state machine, may use the clock, threads and blocking calls.
#![allow(clippy::disallowed_methods)]

#[macro_use(println, eprintln)]
extern crate kvorum_cli;

mod allocator;
mod arguments;
mod cli;
mod command;
mod config;
mod demo;
mod etcd;
mod ignored_input;
mod serve;

use std::process::ExitCode;

use kvorum_cli::failure::Failure;

fn main() -> ExitCode {
    if let Some(code) = kvorum_cli::job::keeper::intercept() {
        return code;
    }
    kvorum_cli::advice::set_definition(cli::definition);
    let command = match cli::parse(std::env::args_os().collect()) {
        Ok(command) => command,
        Err(exit) => return exit,
    };

    let warning = ignored_input::Warning::of(&command);
    let outcome = command.run();
    if let (Ok(()), Some(warning)) = (&outcome, warning) {
        warning.print_if_due();
    }

    // A command that could not print its result has failed.
    let outcome = outcome.and_then(|()| kvorum_cli::output::printed().map_err(Failure::from));
    let code = match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    };
    kvorum_cli::output::finish();
    code
}
