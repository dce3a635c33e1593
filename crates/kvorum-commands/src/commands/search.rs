//! `search`: finds a text in keys and values, at one revision. However it stops, it says how to go on.

use std::ffi::OsString;
use std::io::Write;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{Failure, revision_failure};
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, revision_at};
use kvorum_cli::permitted::{Permitted, RESTRICTED};
use kvorum_client::proto::auth::permission::Type;
use kvorum_client::proto::v1::{Match, SearchRequest};
use kvorum_client::{Client, Code, Error, prefix_range};
use serde_json::json;

use crate::inspect::command_line::CommandLine;
use crate::inspect::json::{Lists, with_bytes};
use crate::inspect::words::{count, excerpt, number};
use crate::kubernetes::secret::{self, HIDDEN};
use crate::signals::Signals;
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

const TEXT_BYTES_MAX: usize = 1024;
const PAGE_MATCHES: u64 = 1000;

/// Find a text in keys and values
#[derive(Args)]
#[command(before_help = example(&["kvorum search db.example.com app/ --values"]))]
#[command(after_help = moment::HELP)]
pub struct SearchArgs {
    /// Text to find, taken literally
    text: OsString,
    /// Prefix of the keys
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    // It takes its value, because `--prefix app/` may stand before the text.
    #[arg(long = "prefix", value_name = "PREFIX", hide = true, num_args = 0..=1)]
    flagged_prefix: Option<Option<OsString>>,
    /// Search in keys only
    #[arg(long)]
    keys: bool,
    /// Search in values only
    #[arg(long)]
    values: bool,
    /// Ignore the case of letters
    #[arg(short, long)]
    ignore_case: bool,
    /// Stop after N matching keys [default: 100 on a terminal, else all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Time or revision to read at
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    /// Position to resume from, as printed by a search that stopped
    #[arg(long, value_name = "POSITION", value_parser = position)]
    start: Option<Bytes>,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long)]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

fn position(text: &str) -> Result<Bytes, String> {
    escape::unescape(text.as_bytes()).map(Bytes::from)
}

struct Search<'a> {
    args: &'a SearchArgs,
    /// The request for the next page.
    request: SearchRequest,
    out: Output,
    lists: Lists,
    matches: u64,
    searched: u64,
    can_go_on: bool,
}

pub fn run(args: SearchArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: SearchArgs) -> Result<(), Failure> {
    let text = bytes(args.syntax.read(args.text.clone())?);
    if !(1..=TEXT_BYTES_MAX).contains(&text.len()) {
        let length = text.len();
        return Err(Failure::usage(format!(
            "the text has {length} bytes; give 1 to {TEXT_BYTES_MAX}"
        )));
    }
    let prefix = match args.flagged_prefix.clone().flatten() {
        Some(_) if !args.prefix.is_empty() => return Err(Failure::usage("two prefixes are given; give one")),
        flagged => flagged.unwrap_or_else(|| args.prefix.clone()),
    };
    let client = args.client.client(TIMEOUT)?;
    let inspect = client.inspect().serializable(args.serializable);
    let request = SearchRequest {
        prefix: bytes(args.syntax.read(prefix)?),
        text,
        in_keys: args.keys,
        in_values: args.values,
        ignore_case: args.ignore_case,
        revision: revision_at(inspect, args.at).await?.unwrap_or(0),
        start: args.start.clone().unwrap_or_default(),
        limit: 0,
        value_bytes_max: 0,
    };
    let mut search = Search {
        args: &args,
        request,
        out: Output::start(),
        lists: Lists::default(),
        matches: 0,
        searched: 0,
        can_go_on: true,
    };
    let mut signals = Signals::new()?;
    // The search waits only between pages, so the printed matches and the position agree.
    let outcome = tokio::select! {
        outcome = search.pages(&client) => outcome,
        () = signals.next() => Err(Failure::error("interrupted")),
    };
    let range = prefix_range(&search.request.prefix);
    search.end(outcome)?;
    // The response does not say it.
    if let Ok(Some(readable)) = Permitted::of_caller(&client, Type::Read).await
        && !readable.covers(&range)
    {
        eprintln!("{RESTRICTED}");
    }
    Ok(())
}

impl Search<'_> {
    async fn pages(&mut self, client: &Client) -> Result<(), Failure> {
        let inspect = client.inspect().serializable(self.args.serializable);
        let default = if self.out.is_terminal() { 100 } else { u64::MAX };
        let limit = self.args.limit.unwrap_or(default);
        while self.can_go_on && self.matches < limit {
            self.request.limit = (limit - self.matches).min(PAGE_MATCHES) as u32;
            let page = match inspect.search(self.request.clone()).await {
                Ok(page) => page,
                Err(error) => {
                    if matches!(
                        error,
                        Error::Rejected {
                            code: Code::OutOfRange,
                            ..
                        }
                    ) {
                        // The search can only go on at another revision.
                        let revision = std::mem::take(&mut self.request.revision);
                        return Err(revision_failure(client, revision, error).await);
                    }
                    return Err(error.into());
                }
            };
            if self.request.revision == 0 {
                self.request.revision = page.revision;
            }
            for found in &page.matches {
                self.print(found)?;
            }
            self.out.flush()?;
            self.searched += page.searched;
            self.can_go_on = !page.next.is_empty();
            self.request.start = page.next;
        }
        Ok(())
    }

    fn print(&mut self, found: &Match) -> Result<(), Failure> {
        self.matches += 1;
        if !self.args.client.json() {
            let key = self.out.escaped_key(&found.key);
            let value = excerpt(&found.excerpt, found.excerpt_offset, found.value_bytes);
            return match found.in_value {
                true if secret::is_key(&found.key) => Ok(writeln!(self.out, "{key}\t{HIDDEN}")?),
                true => Ok(writeln!(self.out, "{key}\t{value}")?),
                false => self.out.line(key.as_bytes()),
            };
        }
        if self.matches == 1 {
            self.lists.open(&mut self.out, &json!({}), "matches")?;
        }
        let mut item =
            json!({"in_key": found.in_key, "in_value": found.in_value, "value_bytes": found.value_bytes});
        if found.in_value {
            item["excerpt_offset"] = found.excerpt_offset.into();
            item = with_bytes(item, "excerpt", &found.excerpt);
        }
        self.lists
            .item(&mut self.out, &with_bytes(item, "key", &found.key))
    }

    fn end(mut self, outcome: Result<(), Failure>) -> Result<(), Failure> {
        if outcome.is_err() && self.searched == 0 {
            return outcome;
        }
        let next = self.can_go_on.then(|| escape::escaped(&self.request.start));
        let command = next.as_deref().map(|next| self.command(next));
        if self.args.client.json() {
            if self.matches == 0 {
                self.lists.open(&mut self.out, &json!({}), "matches")?;
            }
            let tail = json!({"revision": self.request.revision, "searched": self.searched, "next": next});
            self.lists.close(&mut self.out, &tail)?;
        }
        self.out.end()?;
        let found = format!(
            "found in {} of {}",
            number(self.matches),
            count(self.searched, "key")
        );
        match command {
            Some(command) => eprintln!("{found} so far; to go on, run:\n  {command}"),
            None if self.args.client.json() => {}
            None => eprintln!("{found}"),
        }
        outcome
    }

    fn command(&self, next: &str) -> String {
        let (args, request) = (self.args, &self.request);
        CommandLine::new("search", &[&request.text, &request.prefix])
            .flag("--keys", args.keys)
            .flag("--values", args.values)
            .flag("--ignore-case", args.ignore_case)
            .flag("--serializable", args.serializable)
            .option("--limit", args.limit)
            .option("--at", Some(request.revision).filter(|revision| *revision > 0))
            .option("--start", Some(next))
            .flag("-o json", args.client.json())
            .for_client(&args.client)
    }
}
