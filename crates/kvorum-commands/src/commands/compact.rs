//! `compact`: discards old history.

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::records::record::revision;
use serde_json::json;

use crate::{ClientArgs, LONG_TIMEOUT, Output, revision_failure, run_client};

/// Discard the history before a revision
#[derive(Args)]
#[command(before_help = example(&["kvorum compact 1000 --physical"]))]
pub struct CompactArgs {
    /// Oldest revision that can still be read after the compaction
    #[arg(value_parser = kvorum_cli::moment::parse_revision)]
    revision: i64,
    /// Wait until the server has removed the discarded versions from its store
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Runs `compact`: discards the history before the given revision.
pub fn run(args: CompactArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: CompactArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let compacted = args.revision;
    let answer = match client.compact(compacted, args.physical).await {
        Ok(answer) => answer,
        Err(error) => return Err(revision_failure(&client, compacted, error).await),
    };
    let mut out = Output::start();
    match args.client.json() {
        true => out.json(&json!({"revision": revision(answer.header.as_ref()), "compacted": compacted}))?,
        false => out.line(b"OK")?,
    }
    out.end()
}
