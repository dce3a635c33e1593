//! The released names, used as a program for version 0.3.0 uses them. No test reaches a server.

use clap::{Args, Subcommand};

use crate::*;

fn parse<C: Subcommand>(words: &[&str]) -> C {
    let program = C::augment_subcommands(clap::Command::new("old").no_binary_name(true));
    let matches = program.try_get_matches_from(words).expect("the line is valid");
    C::from_arg_matches(&matches).expect("the matches are complete")
}

#[track_caller]
fn check(outcome: Result<(), Failure>, expected: &str) {
    let message = outcome.expect_err("the command fails").to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn enums_parse_and_run_their_commands() {
    check(run(parse(&["set", "", "v"])), "the key is empty");
    check(
        inspect::run(parse(&["du", "--cacert", "/dev/null/ca.crt"])),
        "ca.crt",
    );
}

#[test]
fn enums_keep_the_help() {
    let program = Command::augment_subcommands(clap::Command::new("old"));
    let about = program.find_subcommand("put").and_then(clap::Command::get_about);
    assert_eq!(about.map(ToString::to_string).as_deref(), Some("Write a key"));
}

#[test]
fn async_command_runs_on_the_callers_runtime() {
    let Command::Get(args) = parse(&["get", ""]) else {
        panic!("another command was parsed");
    };
    check(block_on(kv::get(args)), "the key is empty");
}

#[test]
fn commands_keep_their_paths_and_signatures() {
    fn is_async<A>(_: impl AsyncFn(A) -> Result<(), Failure>) {}
    fn blocks<A: Args>(_: fn(A) -> Result<(), Failure>) {}
    is_async::<auth::AuthArgs>(auth::auth);
    is_async::<auth::UserArgs>(auth::user);
    is_async::<auth::RoleArgs>(auth::role);
    is_async::<concurrency::LockArgs>(concurrency::lock);
    is_async::<concurrency::ElectArgs>(concurrency::elect);
    is_async::<etcdctl::EtcdctlArgs>(etcdctl::run);
    is_async::<history::HistoryArgs>(history::run);
    is_async::<join_token::TokenCommand>(join_token::run);
    is_async::<kv::PutArgs>(kv::put);
    is_async::<kv::GetArgs>(kv::get);
    is_async::<kv::DelArgs>(kv::del);
    is_async::<kv::LsArgs>(kv::ls);
    is_async::<lease::LeaseArgs>(lease::run);
    is_async::<member::MemberArgs>(member::run);
    is_async::<send::SendArgs>(send::run);
    is_async::<snapshot::SnapshotArgs>(snapshot::run);
    is_async::<status::StatusArgs>(status::run);
    is_async::<tree::TreeArgs>(tree::run);
    is_async::<txn::TxnArgs>(txn::run);
    is_async::<ui::UiArgs>(ui::run);
    is_async::<upkeep::AlarmArgs>(upkeep::alarm);
    is_async::<upkeep::CompactArgs>(upkeep::compact);
    is_async::<upkeep::DefragArgs>(upkeep::defrag);
    is_async::<watch::WatchArgs>(watch::run);
    blocks::<backup::BackupArgs>(backup::run);
    blocks::<cluster::ClusterArgs>(cluster::run);
    blocks::<context::ContextArgs>(context::run);
    blocks::<upgrade::UpgradeArgs>(upgrade::run);
    blocks::<etcdctl::utl::EtcdutlArgs>(etcdctl::utl::run);
    blocks::<follow::PromoteArgs>(follow::promote);
    blocks::<snapshot::RestoreArgs>(snapshot::restore);
    let _: fn(&cert::CertArgs) -> _ = cert::run;
    let _: fn(&completion::CompletionArgs, clap::Command) -> _ = completion::run;
}

#[test]
fn etcdctl_keeps_its_names_and_its_error() {
    assert_eq!([etcdctl::NAME, etcdctl::utl::NAME], ["etcdctl", "etcdutl"]);
    let failed = etcdctl::Failed::from(Failure::error("why"));
    assert_eq!(format!("{failed:?}"), r#"Failed { code: 1, message: "why" }"#);
}
