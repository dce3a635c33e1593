//! `ls`: lists keys or folders.

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_client::prefix_range;
use kvorum_client::proto::etcd;

use crate::inspect::folders;
use crate::range::{ImpliedPrefix, print_pages};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// List keys, or the folders below a prefix
#[derive(Args)]
#[command(visible_alias = "list")]
#[command(before_help = example(&["kvorum ls app/", "kvorum ls --children app/"]))]
#[command(after_help = moment::HELP)]
pub struct LsArgs {
    /// Prefix of the keys
    #[arg(default_value = "")]
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// List only the keys and folders directly below the prefix, with the number of keys in each folder
    #[arg(short, long)]
    children: bool,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Maximum number of keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    limit: Option<i64>,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Lists keys.
pub fn run(args: LsArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: LsArgs) -> Result<(), Failure> {
    let client = args.client.any_client(TIMEOUT)?;
    let prefix = bytes(args.syntax.read(args.prefix)?);
    let inspect = client.inspect().serializable(args.serializable);
    let revision = revision_at(inspect.clone(), args.at).await?.unwrap_or(0);
    if args.children {
        let folders = folders::Reader::new(client, inspect, revision);
        return folders.children(prefix, args.limit, args.client.output).await;
    }
    let (key, range_end) = prefix_range(&prefix);
    let request = etcd::RangeRequest {
        key,
        range_end,
        revision,
        keys_only: true,
        serializable: args.serializable,
        ..Default::default()
    };
    let mut out = Output::start();
    print_pages(
        &client,
        request,
        args.limit,
        args.client.json(),
        &mut out,
        |out, kv| match args.client.raw() {
            true => out.ended(&kv.key),
            false => out.key_line(&kv.key),
        },
    )
    .await?;
    out.end()
}
