//! The commands on `kvorum.v1.Inspect`: what fills a cluster, who loads it, what is wrong, and the way back from a mistake.
//!
//! Their text is for people: keys are always escaped, and long values are cut. Their JSON is exact.

pub(crate) mod changes;
mod command_line;
mod diff;
mod doctor;
pub(crate) mod folders;
pub(crate) mod guard;
mod json;
pub(crate) mod quota;
mod search;
mod top;
mod undo;
mod usage;
pub(crate) mod words;

use clap::Subcommand;
use kvorum_cli::failure::Failure;

use crate::command::{block_on, client};

/// The commands of this module.
#[derive(Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Check the cluster for problems, and say what to do
    Doctor(doctor::DoctorArgs),
    /// Show the busiest clients and keys, slow watchers and slow requests
    Top(top::TopArgs),
    /// Show which prefixes and keys take the space
    Du(usage::DuArgs),
    /// Find a text in keys and values
    Search(search::SearchArgs),
    /// Compare the keys of a prefix at two times
    Diff(diff::DiffArgs),
    /// Set the keys of a prefix back to an earlier time
    Undo(undo::UndoArgs),
}

/// Runs a command.
///
/// # Errors
/// The command fails, or its runtime cannot be started.
pub fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Doctor(args) => block_on(doctor::run(args)),
        Command::Top(args) => client(args.client.clone(), top::run(args)),
        Command::Du(args) => client(args.client.clone(), usage::run(args)),
        Command::Search(args) => client(args.client.clone(), search::run(args)),
        Command::Diff(args) => client(args.client.clone(), diff::run(args)),
        Command::Undo(args) => client(args.client.clone(), undo::run(args)),
    }
}
