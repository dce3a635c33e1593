//! `get`: reads a key or a range.

use std::ffi::OsString;
use std::io::Write;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_cli::permitted::RESTRICTED;
use kvorum_cli::records::record::{records, revision};
use kvorum_client::proto::etcd;
use serde_json::json;

use crate::inspect::objects;
use crate::range::{RangeArgs, count, folder_hint, print_pages};
use crate::{ClientArgs, Format, Output, TIMEOUT, revision_failure, run_client};

/// Read a key or a range
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum get greeting",
    "kvorum get --prefix app/ --limit 10",
    "kvorum get greeting --at 10m",
]))]
#[command(after_help = moment::HELP)]
pub struct GetArgs {
    /// Key
    key: OsString,
    #[command(flatten)]
    range: RangeArgs,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Maximum number of records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    limit: Option<i64>,
    /// Print the number of keys only
    #[arg(long)]
    count: bool,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Reads a key or a range.
pub fn run(args: GetArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: GetArgs) -> Result<(), Failure> {
    let client = args.client.any_client(TIMEOUT)?;
    let is_range = args.range.is_range();
    let shown = args.key.to_string_lossy().into_owned();
    let (key, range_end) = args.range.resolve_in(args.syntax, args.key)?;
    let inspect = client.inspect().serializable(args.serializable);
    let request = etcd::RangeRequest {
        key,
        range_end,
        revision: revision_at(inspect, args.at).await?.unwrap_or(0),
        count_only: args.count,
        serializable: args.serializable,
        ..Default::default()
    };
    let mut out = Output::start();
    let asked = request.revision;
    if args.count {
        let counted = match count(&client, &request).await {
            Ok(counted) => counted,
            Err(error) => return Err(revision_failure(&client, asked, error).await),
        };
        match args.client.json() {
            true => out.json(&json!({"revision": counted.revision, "count": counted.count}))?,
            false => out.line(counted.count.to_string().as_bytes())?,
        }
        if counted.parts.is_some() {
            eprintln!("{RESTRICTED}");
        }
        if !is_range
            && counted.count == 0
            && let Some(hint) = folder_hint(&client, &request).await
        {
            eprintln!("there is no key {shown}; {hint}");
        }
        return out.end();
    }
    if is_range {
        print_pages(
            &client,
            request,
            args.limit,
            args.client.json(),
            &mut out,
            |out, kv| match args.client.raw() {
                true => out.ended(&kv.key).and_then(|()| out.ended(&kv.value)),
                false if out.is_terminal() => out.pair(&kv.key, &objects::for_get(&kv.value, true)),
                false => out.pair(&kv.key, &kv.value),
            },
        )
        .await?;
        return out.end();
    }
    let answer = match client.range(request.clone()).await {
        Ok(answer) => answer,
        Err(error) => return Err(revision_failure(&client, asked, error).await),
    };
    if args.client.json() {
        let revision = revision(answer.header.as_ref());
        // In the order of a range's fields: `import` needs the revision first.
        write!(out, r#"{{"revision":{revision},"count":{},"kvs":"#, answer.count)?;
        out.json_part(&json!(records(&answer.kvs)))?;
        out.line(b"}")?;
    }
    let Some(kv) = answer.kvs.first() else {
        out.end()?;
        let failure = Failure::new(Code::NotFound, format!("key `{shown}` not found"));
        return Err(match folder_hint(&client, &request).await {
            Some(hint) => failure.advise(hint),
            None => failure,
        });
    };
    match args.client.output {
        Format::Json => {}
        Format::Raw => out.write_all(&out.value(&kv.value))?,
        Format::Text if out.is_terminal() => out.value_line(&objects::for_get(&kv.value, false))?,
        Format::Text => out.value_line(&kv.value)?,
    }
    out.end()
}
