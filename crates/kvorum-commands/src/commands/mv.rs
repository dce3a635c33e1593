//! `mv`: moves a key or a prefix atomically.

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;

use crate::copying::{self, CopyingArgs, Mode};
use crate::run_client;

/// Move a key or a prefix in one transaction
#[derive(Args)]
#[command(before_help = example(&["kvorum mv app/db app/database", "kvorum mv --prefix app/ shop/"]))]
#[command(after_help = copying::HELP)]
pub struct MvArgs {
    #[command(flatten)]
    copying: CopyingArgs,
}

pub fn run(args: MvArgs) -> Result<(), Failure> {
    run_client(
        args.copying.client.clone(),
        copying::execute(args.copying, Mode::Move),
    )
}
