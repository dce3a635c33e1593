//! `cp`: copies a key or a prefix atomically.

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;

use crate::copying::{self, CopyingArgs, Mode};
use crate::run_client;

/// Copy a key or a prefix in one transaction
#[derive(Args)]
#[command(before_help = example(&["kvorum cp staging/limit production/limit --force", "kvorum cp --prefix production/ staging/"]))]
#[command(after_help = copying::HELP)]
pub struct CpArgs {
    #[command(flatten)]
    copying: CopyingArgs,
}

pub fn run(args: CpArgs) -> Result<(), Failure> {
    run_client(
        args.copying.client.clone(),
        copying::execute(args.copying, Mode::Copy),
    )
}
