//! `export`. Its arguments, help and work are in [`kvorum_cli::records::export`], which a release build optimizes.

use kvorum_cli::failure::Failure;
pub use kvorum_cli::records::export::ExportArgs;

use crate::run_client;

pub fn run(args: ExportArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), kvorum_cli::records::export::run(args))
}
