//! The command line of this crate's commands, and the functions that run them.

use std::future::Future;

use clap::Subcommand;
use kvorum_cli::args::ClientArgs;
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::output;

use crate::CommandFuture;

/// The commands of this crate.
#[derive(Subcommand)]
pub enum Command {
    /// Run a command of etcdctl, with etcdctl's flags and output
    Etcdctl(crate::etcdctl::EtcdctlArgs),
    /// Write a key
    #[command(visible_alias = "set")]
    Put(crate::kv::PutArgs),
    /// Read a key or a range
    Get(crate::kv::GetArgs),
    /// Delete a key or a range
    #[command(visible_alias = "delete")]
    Del(crate::kv::DelArgs),
    /// List keys, or the folders below a prefix
    #[command(visible_alias = "list")]
    Ls(crate::kv::LsArgs),
    /// Show keys as a tree of paths
    Tree(crate::tree::TreeArgs),
    /// Print all stored versions of a key, or the changes of a prefix
    History(crate::history::HistoryArgs),
    /// Run a transaction from standard input
    Txn(crate::txn::TxnArgs),
    /// Print changes of keys as they happen
    Watch(crate::watch::WatchArgs),
    /// Grant, renew, list and revoke leases
    Lease(crate::lease::LeaseArgs),
    /// Hold a lock while a command runs, or until interrupted
    Lock(crate::concurrency::LockArgs),
    /// Take part in a leader election, or observe it
    Elect(crate::concurrency::ElectArgs),
    /// Show the state of the members
    Status(crate::status::StatusArgs),
    /// Import records from a JSON file
    Import(crate::import::ImportArgs),
    /// Export records as JSON lines
    Export(crate::export::ExportArgs),
    /// Discard the history before a revision
    Compact(crate::upkeep::CompactArgs),
    /// Free disk space on all members
    Defrag(crate::upkeep::DefragArgs),
    /// List and disarm alarms
    Alarm(crate::upkeep::AlarmArgs),
    /// Save and check backups
    Snapshot(crate::snapshot::SnapshotArgs),
    /// Create a data directory from a backup, or from a member of a cluster that lost its majority
    Restore(crate::snapshot::RestoreArgs),
    /// Write random keys
    Send(crate::send::SendArgs),
    /// List, add, promote, remove and replace members
    Member(crate::member::MemberArgs),
    /// Enable and disable authentication
    Auth(crate::auth::AuthArgs),
    /// Manage users
    User(crate::auth::UserArgs),
    /// Manage roles and their permissions
    Role(crate::auth::RoleArgs),
    /// Create certificates for members and clients
    Cert(crate::cert::CertArgs),
    /// Serve the web console
    Ui(crate::ui::UiArgs),
}

/// Runs a command.
///
/// # Errors
/// The command fails, or its runtime cannot be started.
pub fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Etcdctl(args) => block_on(crate::etcdctl::run(args)),
        Command::Put(args) => client(args.client.clone(), crate::kv::put(args)),
        Command::Get(args) => client(args.client.clone(), crate::kv::get(args)),
        Command::Del(args) => client(args.client.clone(), crate::kv::del(args)),
        Command::Ls(args) => client(args.client.clone(), crate::kv::ls(args)),
        Command::Tree(args) => client(args.client.clone(), crate::tree::run(args)),
        Command::History(args) => client(args.client.clone(), crate::history::run(args)),
        Command::Txn(args) => client(args.client.clone(), crate::txn::run(args)),
        Command::Watch(args) => client(args.client.clone(), crate::watch::run(args)),
        Command::Lease(args) => client(args.client().clone(), crate::lease::run(args)),
        Command::Lock(args) => client(args.client.clone(), crate::concurrency::lock(args)),
        Command::Elect(args) => client(args.client.clone(), crate::concurrency::elect(args)),
        Command::Status(args) => block_on(crate::status::run(args)),
        Command::Import(args) => client(args.client.clone(), crate::import::run(args)),
        Command::Export(args) => client(args.client.clone(), crate::export::run(args)),
        Command::Compact(args) => client(args.client.clone(), crate::upkeep::compact(args)),
        Command::Defrag(args) => client(args.client.clone(), crate::upkeep::defrag(args)),
        Command::Alarm(args) => client(args.client().clone(), crate::upkeep::alarm(args)),
        Command::Snapshot(args) => client(args.client().clone(), crate::snapshot::run(args)),
        Command::Restore(args) => crate::snapshot::restore(args),
        Command::Send(args) => client(args.client.clone(), crate::send::run(args)),
        Command::Member(args) => client(args.client().clone(), crate::member::run(args)),
        Command::Auth(args) => client(args.client().clone(), crate::auth::auth(args)),
        Command::User(args) => client(args.client().clone(), crate::auth::user(args)),
        Command::Role(args) => client(args.client().clone(), crate::auth::role(args)),
        Command::Cert(args) => crate::cert::run(&args),
        Command::Ui(args) => in_background(crate::ui::run(args)),
    }
}

/// Runs a client command.
pub(crate) fn client(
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
