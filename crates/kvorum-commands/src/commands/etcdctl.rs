//! `etcdctl`: passes its arguments to the command line in [`kvorum_etcdctl`].

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;

use crate::block_on;
pub use crate::etcdctl::{NAME, definition};

/// Run a command of etcdctl, with etcdctl's flags and output
#[derive(Args, Debug)]
#[command(before_help = example(&["kvorum etcdctl endpoint health"]))]
#[command(disable_help_flag = true)]
pub struct EtcdctlArgs {
    /// etcdctl's command and flags; `kvorum etcdctl --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
}

pub fn run(args: EtcdctlArgs) -> Result<(), Failure> {
    block_on(execute(args))
}

pub(crate) async fn execute(args: EtcdctlArgs) -> Result<(), Failure> {
    crate::etcdctl::run(args.arguments).await
}
