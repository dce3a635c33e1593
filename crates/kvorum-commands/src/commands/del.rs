//! `del`: deletes a key or a range.

mod portions;

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::advice;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::records::record::{records, revision};
use kvorum_client::proto::etcd;
use kvorum_client::{Client, ErrorKind, prefix_range};
use serde_json::json;

use self::portions::History;
use crate::inspect::guard;
use crate::range::{RangeArgs, note_folder};
use crate::{ClientArgs, LONG_TIMEOUT, Output, TIMEOUT, bytes, neighbours, run_client};

/// What a user must know before deleting in portions.
const PORTIONS_WARNING: &str =
    "is not atomic, and discards the history of all keys, so that only a backup can undo it";

/// Delete a key or a range
#[derive(Args)]
#[command(visible_alias = "delete")]
#[command(before_help = example(&["kvorum del --prefix app/"]))]
pub struct DelArgs {
    /// Key
    #[arg(required_unless_present = "all")]
    key: Option<OsString>,
    #[command(flatten)]
    range: RangeArgs,
    /// Delete all keys of the store
    #[arg(long, conflicts_with = "range_end")]
    all: bool,
    /// Print the deleted records, too
    #[arg(long)]
    prev_kv: bool,
    /// Free a full disk: delete in portions that fit, and compact after each. This is not atomic, and discards the history of all keys
    #[arg(long, conflicts_with = "prev_kv")]
    in_portions: bool,
    /// Do not compact after each portion. Use this for millions of keys, whose deletion at once would hold up all other writes
    #[arg(long, requires = "in_portions")]
    keep_history: bool,
    /// Do not ask on a terminal before deleting a prefix, and accept a prefix such as `app` that selects `apple/` as well as `app/`
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

impl DelArgs {
    /// The prefix to delete, if the arguments select one. An unset variable gives an empty key, so only `--all` selects the
    /// whole store.
    fn prefix(&self) -> Result<Option<Bytes>, Failure> {
        let Some(key) = &self.key else {
            return Ok(Some(Bytes::new()));
        };
        let key = bytes(self.syntax.read(key.clone())?);
        let is_whole_store = key.is_empty() && self.range.is_range();
        match (is_whole_store, self.all) {
            (true, true) => Ok(Some(key)),
            (true, false) => Err(Failure::usage(
                "nothing was deleted: the key is empty, so it selects the whole store",
            )
            .advise("check the argument, or use `kvorum del --all`")),
            (false, true) => Err(Failure::usage(
                "nothing was deleted: --all selects the whole store, and takes no key",
            )
            .advise("to delete the keys that start with KEY, use --prefix instead")),
            (false, false) => Ok(self.range.prefix.then_some(key)),
        }
    }
}

/// Deletes a key or a range.
pub fn run(args: DelArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: DelArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let prefix = args.prefix()?;
    let (key, range_end) = match &prefix {
        Some(prefix) => prefix_range(prefix),
        None => args
            .range
            .resolve_in(args.syntax, args.key.clone().unwrap_or_default())?,
    };
    if let Some(prefix) = prefix.as_ref().filter(|_| !args.yes) {
        neighbours::check(&client, prefix).await?;
        guard::confirm_deletion(&client, prefix).await?;
    }
    let request = etcd::DeleteRangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        prev_kv: args.prev_kv,
    };
    if args.in_portions {
        return delete_in_portions(&client, &args, request).await;
    }
    let answer = match client.delete(request.clone()).await {
        Ok(answer) => answer,
        Err(error) if error.kind() == ErrorKind::NoSpace => {
            offer_portions(&args).await?;
            return delete_in_portions(&client, &args, request).await;
        }
        Err(error) => return Err(error.into()),
    };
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
    if answer.deleted == 0 && range_end.is_empty() {
        note_folder(&client, &key).await;
    }
    if !range_end.is_empty() && guard::deserves_undo(answer.deleted) {
        // A prefix that is wider than the range does no harm, because the undo covers only this revision.
        let prefix = prefix
            .as_deref()
            .unwrap_or_else(|| common_prefix(&key, &range_end));
        guard::offer_undo(&client, &args.client, prefix, revision(answer.header.as_ref())).await;
    }
    Ok(())
}

/// Fails unless the user agrees on a terminal. `--yes` does not agree, because scripts that use it expect an atomic deletion.
async fn offer_portions(args: &DelArgs) -> Result<(), Failure> {
    let question = format!(
        "The disks have no room for this deletion.\nDeleting in portions {PORTIONS_WARNING}.\nDelete in portions?"
    );
    if guard::can_ask() && !args.yes && !args.prev_kv && guard::ask(&question).await? {
        return Ok(());
    }
    Err(Failure::error(
        "nothing was deleted: a deletion takes disk space until it is compacted, and this one does not fit",
    )
    .advise(format!(
        "add space, or repeat the command with --in-portions, which {PORTIONS_WARNING}"
    )))
}

async fn delete_in_portions(
    client: &Client,
    args: &DelArgs,
    request: etcd::DeleteRangeRequest,
) -> Result<(), Failure> {
    let client = client.with_timeout(args.client.timeout.unwrap_or(LONG_TIMEOUT));
    let history = if args.keep_history {
        History::Kept
    } else {
        History::Discarded
    };
    let deleted = portions::delete(&client, request, history).await?;
    let compacted = if deleted.is_compacted { deleted.revision } else { 0 };
    if !deleted.is_compacted && history == History::Discarded {
        let hint = format!(
            "no key matches, so the history was kept; to finish an interrupted deletion, run `kvorum compact {} --physical`, \
             which discards the history of all keys",
            deleted.revision
        );
        eprintln!("{}", advice::text(&hint));
    }
    let mut out = Output::start();
    if args.client.json() {
        out.json(&json!({"revision": deleted.revision, "deleted": deleted.keys, "compacted": compacted}))?;
    } else {
        out.line(deleted.keys.to_string().as_bytes())?;
    }
    out.end()
}

/// A prefix that all keys of a range have.
fn common_prefix<'a>(start: &'a [u8], end: &[u8]) -> &'a [u8] {
    match end {
        // The range has no end.
        [0] => &[],
        _ => &start[..start.iter().zip(end).take_while(|(a, b)| a == b).count()],
    }
}
