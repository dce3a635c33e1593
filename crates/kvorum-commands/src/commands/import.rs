//! `import`. Its arguments, help and work are in [`kvorum_cli::records::import`], which a release build optimizes.

use kvorum_cli::failure::Failure;
pub use kvorum_cli::records::import::ImportArgs;

use crate::run_client;

pub fn run(args: ImportArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), kvorum_cli::records::import::run(args))
}
