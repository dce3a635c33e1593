//! `del`: deletes a key or a range.

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::etcd;
use serde_json::json;

use crate::inspect::guard;
use crate::range::{RangeArgs, note_folder};
use crate::record::{records, revision};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Delete a key or a range
#[derive(Args)]
#[command(visible_alias = "delete")]
#[command(before_help = example(&["kvorum del --prefix app/"]))]
pub struct DelArgs {
    /// Key
    key: OsString,
    #[command(flatten)]
    range: RangeArgs,
    /// Print the deleted records, too
    #[arg(long)]
    prev_kv: bool,
    /// Do not ask before deleting a prefix. The command asks only if input and output are terminals
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Deletes a key or a range.
pub fn run(args: DelArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: DelArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let (key, range_end) = args.range.resolve_in(args.syntax, args.key.clone())?;
    let prefix = args.range.prefix.then_some(bytes(args.syntax.read(args.key)?));
    if let Some(prefix) = prefix.as_ref().filter(|_| !args.yes) {
        guard::confirm_deletion(&client, prefix).await?;
    }
    let answer = client
        .delete(etcd::DeleteRangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            prev_kv: args.prev_kv,
        })
        .await?;
    let mut out = Output::start();
    if args.client.json() {
        let mut line = json!({"revision": revision(answer.header.as_ref()), "deleted": answer.deleted});
        if args.prev_kv {
            line["prev_kvs"] = json!(records(&answer.prev_kvs));
        }
        out.json(&line)?;
    } else {
        out.line(answer.deleted.to_string().as_bytes())?;
        for kv in &answer.prev_kvs {
            out.pair(&kv.key, &kv.value)?;
        }
    }
    out.end()?;
    if answer.deleted == 0 && !args.range.is_range() {
        note_folder(&client, &key).await;
    }
    if args.range.is_range() && guard::deserves_undo(answer.deleted) {
        // A prefix that is wider than the range does no harm, because the undo covers only this revision.
        let prefix = prefix
            .as_deref()
            .unwrap_or_else(|| common_prefix(&key, &range_end));
        guard::offer_undo(&client, &args.client, prefix, revision(answer.header.as_ref())).await;
    }
    Ok(())
}

/// A prefix that all keys of a range have.
fn common_prefix<'a>(start: &'a [u8], end: &[u8]) -> &'a [u8] {
    match end {
        // The range has no end.
        [0] => &[],
        _ => &start[..start.iter().zip(end).take_while(|(a, b)| a == b).count()],
    }
}
