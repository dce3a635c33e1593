//! What `cp` and `mv` share. They read sources and targets, and then write in one transaction, which fails if another client
//! has changed those keys since.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::permitted::Range;
use kvorum_cli::text::counted;
use kvorum_client::proto::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::{Compare, RangeRequest};
use kvorum_client::{Client, Committed, Condition, KeyValue, Op, Txn, prefix_range};
use serde_json::json;

use crate::one_transaction::{self, RAISE_LIMITS};
use crate::range::{folder_hint, pages};
use crate::{ClientArgs, Output, TIMEOUT, key, neighbours};

pub(crate) const HELP: &str = "\
Nothing is written if a key has a lease, the prefixes overlap, or another client changes the keys meanwhile. With the \
members' default limits, one transaction holds 126 keys and 1.5MiB.";

#[derive(Args)]
pub(crate) struct CopyingArgs {
    /// Source key
    #[arg(value_name = "KEY")]
    source: OsString,
    /// Target key
    #[arg(value_name = "NEW_KEY")]
    target: OsString,
    /// All keys that start with KEY; NEW_KEY replaces that prefix
    #[arg(long)]
    prefix: bool,
    /// Overwrite targets that exist
    #[arg(long)]
    force: bool,
    /// Accept a prefix such as `app` that selects `apple/` as well as `app/`
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Copy,
    Move,
}

/// How the key of a source becomes that of its target.
struct Renaming {
    source: Bytes,
    target: Bytes,
    is_prefix: bool,
}

/// The records to copy at one revision, in key order. There is at least one.
#[derive(Default)]
struct Sources {
    revision: i64,
    records: Vec<KeyValue>,
}

pub(crate) async fn execute(args: CopyingArgs, mode: Mode) -> Result<(), Failure> {
    let renaming = Renaming {
        source: key(args.syntax.read(args.source)?)?,
        target: key(args.syntax.read(args.target)?)?,
        is_prefix: args.prefix,
    };
    renaming.check()?;

    let client = args.client.client(TIMEOUT)?;
    if args.prefix && !args.yes {
        neighbours::check(&client, &renaming.source).await?;
    }
    let sources = read_sources(&client, &renaming).await?;
    let targets = read_targets(&client, &renaming, &sources).await?;
    if let Some(leased) = sources
        .records
        .iter()
        .chain(&targets)
        .find(|record| record.lease != 0)
    {
        let reason = format!("key `{}` has a lease", escape::key(&leased.key));
        return Err(refusal(&reason).advise("choose other keys, or wait until the lease ends"));
    }
    if let Some(existing) = targets.first().filter(|_| !args.force) {
        let reason = format!("key `{}` already exists", escape::key(&existing.key));
        let keys = counted(targets.len() as u64, "key");
        return Err(refusal(&reason).advise(format!("add --force to overwrite {keys}")));
    }

    let committed = commit(&client, transaction(&renaming, &sources, mode)).await?;
    if !committed.succeeded {
        return Err(refusal("another client has changed the keys meanwhile").advise("run the command again"));
    }

    let keys = sources.records.len() as u64;
    let mut out = Output::start();
    if args.client.json() {
        out.json(&json!({"revision": committed.revision, "keys": keys, "overwritten": targets.len()}))?;
    } else {
        let verb = if mode == Mode::Move { "moved" } else { "copied" };
        let line = format!(
            "{verb} {} at revision {}",
            counted(keys, "key"),
            committed.revision
        );
        out.line(line.as_bytes())?;
    }
    out.end()
}

impl Renaming {
    /// Also refuses arguments that mean something else to the `cp` and `mv` of files.
    fn check(&self) -> Result<(), Failure> {
        let Renaming { source, target, .. } = self;
        let reason = match self.is_prefix {
            true if source.starts_with(target) || target.starts_with(source) => {
                "the prefixes overlap; go through a third prefix in two steps"
            }
            true if source.ends_with(b"/") && target.last().is_some_and(u8::is_ascii_alphanumeric) => {
                "only the first prefix ends with a separator; add `/` to the second"
            }
            false if source == target => "source and target are the same key; give another target",
            false if target.ends_with(b"/") && !source.ends_with(b"/") => {
                "the target ends with `/`; give the whole key"
            }
            _ => return Ok(()),
        };
        Err(refusal(reason).with_code(Code::Usage))
    }

    fn source_range(&self) -> Range {
        match self.is_prefix {
            true => prefix_range(&self.source),
            false => (self.source.clone(), Bytes::new()),
        }
    }

    fn target_of(&self, record: &KeyValue) -> Vec<u8> {
        [&self.target[..], &record.key[self.source.len()..]].concat()
    }

    /// The smallest range with all targets.
    fn target_range(&self, sources: &Sources) -> Range {
        let first = self.target_of(sources.records.first().expect("there is a source"));
        let mut end = self.target_of(sources.records.last().expect("there is a source"));
        end.push(0);
        (first.into(), end.into())
    }
}

async fn read_sources(client: &Client, renaming: &Renaming) -> Result<Sources, Failure> {
    let (key, range_end) = renaming.source_range();
    let request = RangeRequest {
        key,
        range_end,
        ..Default::default()
    };

    // `pages` skips the keys that the caller may not read. A part of a prefix must not pass for all of it.
    client
        .range(RangeRequest {
            count_only: true,
            ..request.clone()
        })
        .await?;

    let mut sources = Sources::default();
    let mut bytes = 0;
    pages(client, request.clone(), None, |page| {
        if let Some((revision, _)) = page.first_of {
            sources.revision = revision;
        }
        sources.records.extend_from_slice(page.kvs);
        // A prefix may be far larger than this machine's memory.
        bytes += page
            .kvs
            .iter()
            .map(|record| record.key.len() + record.value.len())
            .sum::<usize>();
        one_transaction::may_fit(bytes)
            .then_some(())
            .ok_or_else(too_large)
    })
    .await?;
    if !sources.records.is_empty() {
        return Ok(sources);
    }

    let shown = escape::key(&renaming.source);
    if renaming.is_prefix {
        return Err(Failure::new(
            Code::NotFound,
            format!("no key has the prefix `{shown}`"),
        ));
    }
    let failure = Failure::new(Code::NotFound, format!("key `{shown}` not found"));
    Err(match folder_hint(client, &request).await {
        Some(hint) => failure.advise(hint),
        None => failure,
    })
}

/// The targets that exist.
async fn read_targets(
    client: &Client,
    renaming: &Renaming,
    sources: &Sources,
) -> Result<Vec<KeyValue>, Failure> {
    let reads = sources
        .records
        .iter()
        .map(|record| Op::get(renaming.target_of(record)));
    Ok(commit(client, reads.fold(Txn::new(), Txn::then)).await?.records)
}

fn transaction(renaming: &Renaming, sources: &Sources, mode: Mode) -> Txn {
    // A condition on a range notices new keys but not deleted ones, so each source also gets its own.
    let mut txn = Txn::new()
        .when(not_written_after(renaming.source_range(), sources.revision))
        .when(not_written_after(
            renaming.target_range(sources),
            sources.revision,
        ));
    for record in &sources.records {
        let put = Op::put(renaming.target_of(record), &record.value);
        txn = txn.when(Condition::unchanged(record)).then(put);
    }

    match mode {
        Mode::Copy => txn,
        Mode::Move if renaming.is_prefix => txn.then(Op::delete_prefix(&renaming.source)),
        Mode::Move => txn.then(Op::delete(&renaming.source)),
    }
}

fn not_written_after((key, range_end): Range, revision: i64) -> Condition {
    Condition::from(Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(revision + 1)),
        range_end,
    })
}

async fn commit(client: &Client, txn: Txn) -> Result<Committed, Failure> {
    one_transaction::commit(client, txn).await?.ok_or_else(too_large)
}

fn too_large() -> Failure {
    refusal("the keys do not fit into one transaction")
        .advise(format!("choose a narrower prefix, or {RAISE_LIMITS}"))
}

fn refusal(reason: &str) -> Failure {
    Failure::error(format!("nothing was written: {reason}"))
}
