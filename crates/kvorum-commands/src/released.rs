//! Released names that the program no longer uses. Each keeps working at its old path.
//!
//! The two enums only refer to the commands' arguments, which bring their own help and parser. New commands are not added.

#![allow(deprecated)]

mod former_status;
pub(crate) mod paths;
#[cfg(test)]
mod tests;

use clap::Subcommand;
use kvorum_cli::failure::Failure;

use crate::commands::*;

#[deprecated = "use the arguments and `run` of each command in `commands`"]
#[derive(Subcommand)]
pub enum Command {
    Etcdctl(etcdctl::EtcdctlArgs),
    Put(put::PutArgs),
    Get(get::GetArgs),
    Del(del::DelArgs),
    Ls(ls::LsArgs),
    Tree(tree::TreeArgs),
    History(history::HistoryArgs),
    Txn(txn::TxnArgs),
    Watch(watch::WatchArgs),
    Lease(lease::LeaseArgs),
    Lock(lock::LockArgs),
    Elect(elect::ElectArgs),
    Status(status::StatusArgs),
    Import(import::ImportArgs),
    Export(export::ExportArgs),
    Compact(compact::CompactArgs),
    Defrag(defrag::DefragArgs),
    Alarm(alarm::AlarmArgs),
    Snapshot(snapshot::SnapshotArgs),
    Restore(restore::RestoreArgs),
    Send(send::SendArgs),
    Member(member::MemberArgs),
    Auth(auth::AuthArgs),
    User(user::UserArgs),
    Role(role::RoleArgs),
    Cert(cert::CertArgs),
    Ui(ui::UiArgs),
}

#[deprecated = "use the arguments and `run` of each command in `commands`"]
pub fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Etcdctl(args) => etcdctl::run(args),
        Command::Put(args) => put::run(args),
        Command::Get(args) => get::run(args),
        Command::Del(args) => del::run(args),
        Command::Ls(args) => ls::run(args),
        Command::Tree(args) => tree::run(args),
        Command::History(args) => history::run(args),
        Command::Txn(args) => txn::run(args),
        Command::Watch(args) => watch::run(args),
        Command::Lease(args) => lease::run(args),
        Command::Lock(args) => lock::run(args),
        Command::Elect(args) => elect::run(args),
        Command::Status(args) => status::run(args),
        Command::Import(args) => import::run(args),
        Command::Export(args) => export::run(args),
        Command::Compact(args) => compact::run(args),
        Command::Defrag(args) => defrag::run(args),
        Command::Alarm(args) => alarm::run(args),
        Command::Snapshot(args) => snapshot::run(args),
        Command::Restore(args) => restore::run(args),
        Command::Send(args) => send::run(args),
        Command::Member(args) => member::run(args),
        Command::Auth(args) => auth::run(args),
        Command::User(args) => user::run(args),
        Command::Role(args) => role::run(args),
        Command::Cert(args) => cert::run(&args),
        Command::Ui(args) => ui::run(args),
    }
}

pub(crate) mod inspect {
    use super::*;

    #[deprecated = "use the arguments and `run` of each command in `commands`"]
    #[derive(Subcommand)]
    #[non_exhaustive]
    pub enum Command {
        Doctor(doctor::DoctorArgs),
        Top(top::TopArgs),
        Du(du::DuArgs),
        Search(search::SearchArgs),
        Diff(diff::DiffArgs),
        Undo(undo::UndoArgs),
    }

    #[deprecated = "use the arguments and `run` of each command in `commands`"]
    pub fn run(command: Command) -> Result<(), Failure> {
        match command {
            Command::Doctor(args) => doctor::run(args),
            Command::Top(args) => top::run(args),
            Command::Du(args) => du::run(args),
            Command::Search(args) => search::run(args),
            Command::Diff(args) => diff::run(args),
            Command::Undo(args) => undo::run(args),
        }
    }
}
