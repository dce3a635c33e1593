//! `etcdutl`: passes its arguments to the command line in [`crate::etcdctl::utl`].

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;

pub use crate::etcdctl::utl::NAME;

/// Check or restore a snapshot, with etcdutl's flags and output
#[derive(Args, Debug)]
#[command(before_help = example(&["kvorum etcdutl snapshot status snapshot.db"]))]
#[command(disable_help_flag = true)]
pub struct EtcdutlArgs {
    /// etcdutl's command and flags; `kvorum etcdutl --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
}

pub fn run(args: EtcdutlArgs) -> Result<(), Failure> {
    crate::etcdctl::utl::run(args.arguments)
}
