//! `diff`: the keys of a prefix that differ between two moments.

use std::ffi::OsString;
use std::io::Write;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, Resolver};
use kvorum_client::proto::v1::DiffRequest;
use serde_json::json;

use crate::inspect::authors;
use crate::inspect::hunks;
use crate::inspect::json::{Lists, difference};
use crate::inspect::words::{self, RESTRICTED, existing, number};
use crate::range::ImpliedPrefix;
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Compare the keys of a prefix at two times
#[derive(Args)]
#[command(before_help = example(&["kvorum diff app/ --since 1h --until 10m"]))]
#[command(after_help = format!("Lines begin with + (added), - (deleted) or ~ (changed). The changed lines of a text follow, indented.\n{}", moment::HELP))]
pub struct DiffArgs {
    /// Prefix of the keys
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// The earlier time or revision
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    since: Moment,
    /// The later time or revision [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    until: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: DiffArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: DiffArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let inspect = client.inspect().serializable(args.serializable);
    let is_json = args.client.json();
    let prefix = bytes(args.syntax.read(args.prefix)?);
    let mut resolver = Resolver::new(inspect.clone());
    let from = resolver.resolve("--since", args.since).await?;
    let to = args.until.unwrap_or(Moment::Revision(from.newest_revision));
    let to = resolver.resolve("--until", to).await?;
    let span = format!("from {} to {}", words::moment(&from), words::moment(&to));
    if to.revision < from.revision {
        return Err(Failure::usage(format!(
            "cannot compare backwards, {span}; swap --since and --until"
        )));
    }
    let mut request = DiffRequest {
        prefix,
        from: from.revision,
        revision: to.revision,
        value_bytes_max: u32::MAX,
        ..Default::default()
    };
    let mut page = inspect.diff(request.clone()).await?;
    let (mut out, mut lists) = (Output::start(), Lists::default());
    if is_json {
        lists.open(
            &mut out,
            &json!({"from": from.revision, "to": to.revision}),
            "differences",
        )?;
    }
    let (mut added, mut deleted, mut changed) = (0, 0, 0);
    loop {
        for found in &page.differences {
            let (before, after) = (existing(&found.before), existing(&found.after));
            let (sign, counter) = match (before, after) {
                (None, _) => ('+', &mut added),
                (_, None) => ('-', &mut deleted),
                _ => ('~', &mut changed),
            };
            *counter += 1;
            if is_json {
                lists.item(&mut out, &difference(found))?;
            } else {
                let key = out.escaped_key(&found.key);
                writeln!(out, "{sign} {key}\t{}", words::change(before, after))?;
                if let Some(author) = found.after.as_ref().and_then(authors::text) {
                    writeln!(out, "    (last change: {author})")?;
                }
                hunks::print_versions(&mut out, before, after)?;
            }
        }
        if page.next.is_empty() {
            break;
        }
        out.flush()?;
        request.start = page.next;
        page = inspect.diff(request.clone()).await?;
    }
    if is_json {
        let tail = json!({"added": added, "deleted": deleted, "changed": changed, "is_restricted": page.is_restricted});
        lists.close(&mut out, &tail)?;
        return out.end();
    }
    out.end()?;
    let [added, deleted, changed] = [added, deleted, changed].map(number);
    eprintln!("{added} added, {deleted} deleted, {changed} changed {span}");
    if page.is_restricted {
        eprintln!("{RESTRICTED}");
    }
    Ok(())
}
