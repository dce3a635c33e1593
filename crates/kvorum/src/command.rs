//! The table of all commands. A command's own file has its arguments, help and example: see [`kvorum_commands::commands`].

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_commands::commands::*;

use crate::{cli, config, demo, etcd, serve};

type Define = fn(clap::Command) -> clap::Command;

/// Defines [`Command`], its `run` and [`GROUPS`] from one row for each command, so that none of them can lack one.
macro_rules! commands {
    ($($heading:literal { $($variant:ident($args:ty) => $run:expr,)+ })+) => {
        #[derive(Subcommand)]
        pub enum Command {
            $($($variant($args),)+)+
            /// Print the version
            // In no group, because the help lists `--version`.
            Version,
        }

        impl Command {
            pub fn run(self) -> Result<(), Failure> {
                match self {
                    $($(Command::$variant(args) => ($run)(args),)+)+
                    Command::Version => {
                        println!("kvorum {}", cli::version());
                        Ok(())
                    }
                }
            }
        }

        /// For each variant, the function that gives an empty command its arguments and help.
        const DEFINITIONS: &[(&str, Define)] = &[$($((stringify!($variant), <$args as Args>::augment_args),)+)+];

        /// The commands grouped by purpose, in the order of the help.
        pub const GROUPS: &[Group] = &[$(Group {
            heading: $heading,
            variants: &[$(stringify!($variant)),+],
        }),+];
    };
}

commands! {
    "Start a cluster" {
        Demo(demo::DemoArgs) => demo::run,
        Serve(serve::ServeArgs) => serve::run,
        Config(config::ConfigArgs) => config::run,
        Ui(ui::UiArgs) => ui::run,
    }
    "Read and write keys" {
        Put(put::PutArgs) => put::run,
        Get(get::GetArgs) => get::run,
        Del(del::DelArgs) => del::run,
        Edit(edit::EditArgs) => edit::run,
        Cp(cp::CpArgs) => cp::run,
        Mv(mv::MvArgs) => mv::run,
        Ls(ls::LsArgs) => ls::run,
        Tree(tree::TreeArgs) => tree::run,
        Watch(watch::WatchArgs) => watch::run,
        Txn(txn::TxnArgs) => txn::run,
        History(history::HistoryArgs) => history::run,
        Import(import::ImportArgs) => import::run,
        Export(export::ExportArgs) => export::run,
        Apply(apply::ApplyArgs) => apply::run,
    }
    "Find a problem, and undo a mistake" {
        Doctor(doctor::DoctorArgs) => doctor::run,
        Top(top::TopArgs) => top::run,
        Du(du::DuArgs) => du::run,
        Search(search::SearchArgs) => search::run,
        Diff(diff::DiffArgs) => diff::run,
        Undo(undo::UndoArgs) => undo::run,
    }
    "Coordinate processes" {
        Exec(exec::ExecArgs) => exec::run,
        Lease(lease::LeaseArgs) => lease::run,
        Lock(lock::LockArgs) => lock::run,
        Elect(elect::ElectArgs) => elect::run,
    }
    "Operate a cluster" {
        Status(status::StatusArgs) => status::run,
        Member(member::MemberArgs) => member::run,
        Cluster(cluster::ClusterArgs) => cluster::run,
        Settings(settings::SettingsArgs) => settings::run,
        Upgrade(upgrade::UpgradeArgs) => upgrade::run,
        Backup(backup::BackupArgs) => backup::run,
        Snapshot(snapshot::SnapshotArgs) => snapshot::run,
        Recover(recover::RecoverArgs) => recover::run,
        Restore(restore::RestoreArgs) => restore::run,
        Promote(promote::PromoteArgs) => promote::run,
        Standby(standby::StandbyArgs) => standby::run,
        Compact(compact::CompactArgs) => compact::run,
        Defrag(defrag::DefragArgs) => defrag::run,
        Alarm(alarm::AlarmArgs) => alarm::run,
        Auth(auth::AuthArgs) => auth::run,
        User(user::UserArgs) => user::run,
        Role(role::RoleArgs) => role::run,
        Token(token::TokenArgs) => token::run,
        Cert(cert::CertArgs) => |args| cert::run(&args),
        Bench(kvorum_bench::BenchArgs) => kvorum_bench::run,
        Send(send::SendArgs) => send::run,
    }
    "Replace etcd" {
        Etcd(etcd::EtcdArgs) => etcd::run,
        Etcdctl(etcdctl::EtcdctlArgs) => etcdctl::run,
        Etcdutl(etcdutl::EtcdutlArgs) => etcdutl::run,
        Choose(choose::ChooseArgs) => choose::run,
        Unswap(unswap::UnswapArgs) => unswap::run,
    }
    "Set up the shell" {
        Context(context::ContextArgs) => context::run,
        Completion(completion::CompletionArgs) => |args| completion::run(&args, cli::definition()),
    }
}

/// The definition of one command, without the cost of all others. It knows no aliases.
pub fn definition_of(name: &str) -> Option<clap::Command> {
    let (_, define) = DEFINITIONS.iter().find(|(variant, _)| is_named(variant, name))?;
    // clap keeps names for the life of the process.
    Command::has_subcommand(name).then(|| define(clap::Command::new(&*name.to_owned().leak())))
}

fn is_named(variant: &str, name: &str) -> bool {
    // clap would call a variant `MoveLeader` `move-leader`.
    variant.eq_ignore_ascii_case(&name.replace('-', ""))
}

/// The commands below one heading of the help.
pub struct Group {
    pub heading: &'static str,
    variants: &'static [&'static str],
}

impl Group {
    /// The definitions of these commands in `program`.
    pub fn commands<'a>(&self, program: &'a clap::Command) -> Vec<&'a clap::Command> {
        let is_in_group = |command: &&clap::Command| {
            self.variants
                .iter()
                .any(|variant| is_named(variant, command.get_name()))
        };
        program.get_subcommands().filter(is_in_group).collect()
    }
}
