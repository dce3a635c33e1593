//! `tree`: shows keys as a tree, with slashes between the levels.

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_cli::records::tree::Tree;
use kvorum_client::prefix_range;
use kvorum_client::proto::etcd::RangeRequest;

use crate::inspect::folders;
use crate::range::{ImpliedPrefix, pages};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Show keys as a tree of paths
#[derive(Args)]
#[command(before_help = example(&["kvorum tree app/ --depth 2"]))]
#[command(after_help = moment::HELP)]
pub struct TreeArgs {
    /// Prefix of the keys
    #[arg(default_value = "")]
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Show only N levels below the prefix, with the number of keys in each folder
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    depth: Option<u16>,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Prints keys as a tree.
pub fn run(args: TreeArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: TreeArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let prefix = bytes(args.syntax.read(args.prefix)?);
    let inspect = client.inspect().serializable(args.serializable);
    let revision = revision_at(inspect.clone(), args.at).await?.unwrap_or(0);
    if let Some(depth) = args.depth {
        let folders = folders::Reader::new(client, inspect, revision);
        return folders.tree(prefix, depth.into(), args.client.json()).await;
    }
    let (key, range_end) = prefix_range(&prefix);
    let request = RangeRequest {
        key,
        range_end,
        revision,
        keys_only: true,
        serializable: args.serializable,
        ..Default::default()
    };
    let mut out = Output::start();
    let mut tree = Tree::new(args.client.json(), out.is_terminal());
    pages(&client, request, None, |page| match page.first_of {
        Some((revision, _)) => tree
            .begin(&mut out, revision)
            .and_then(|()| tree.keys(&mut out, page.kvs)),
        None => tree.keys(&mut out, page.kvs),
    })
    .await?;
    tree.end(&mut out)?;
    out.end()
}
