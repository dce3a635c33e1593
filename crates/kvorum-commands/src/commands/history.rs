//! `history`: prints every version of a key that compaction has not discarded, or the changes of a prefix.

mod backed;
mod lines;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, Resolver};
use kvorum_cli::records::record::revision;
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::proto::v1::{ChangesRequest, MomentRequest, moment_request};
use kvorum_client::{Client, Code as GrpcCode, Error, ErrorKind, WatchItem, WatchOptions};

use self::lines::{Columns, Lines};
use crate::commands::backup::KeyArgs;
use crate::inspect::changes::{self, Span, Versions};
use crate::inspect::command_line::CommandLine;
use crate::range::{folder_hint, folder_of, prefix_words};
use crate::{ClientArgs, Output, TIMEOUT, bytes, key, run_client};

/// After this time without an answer, the watch is asked for its progress again.
const PROGRESS_PAUSE: Duration = Duration::from_millis(200);

/// Print all stored versions of a key, or the changes of a prefix
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum history greeting",
    "kvorum history --prefix app/ --since 15m",
    "kvorum history --prefix app/ --since 7d --from s3://backups/kvorum",
]))]
#[command(after_help = moment::HELP)]
pub struct HistoryArgs {
    /// Key
    key: OsString,
    /// Print the changes of all keys that start with KEY, with their times and authors
    #[arg(long)]
    prefix: bool,
    /// Print the time of each version, too
    #[arg(long)]
    times: bool,
    /// Print the author of each version in a pipe, too. A terminal and JSON always show it
    #[arg(long)]
    authors: bool,
    /// Only changes after this time or revision
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    since: Option<Moment>,
    /// Only changes up to this time or revision
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    until: Option<Moment>,
    /// Read the backup in this directory or s3://BUCKET/PREFIX instead of the cluster. Needs temporary space for the store
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    #[command(flatten)]
    backup_key: KeyArgs,
    /// Print all keys of a revision on a terminal too, not only the first five
    #[arg(long, requires = "prefix")]
    all: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Read from the connected member without asking the others; may return old data
    #[arg(long, requires = "prefix", conflicts_with = "from")]
    serializable: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Prints the history of a key, the oldest revision first.
pub fn run(args: HistoryArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: HistoryArgs) -> Result<(), Failure> {
    if let Some(location) = &args.from {
        return backed::print(&args, location).await;
    }

    let client = args.client.client(TIMEOUT)?;
    let shown = args.key.to_string_lossy().into_owned();
    let argument = args.syntax.read(args.key.clone())?;
    let inspect = client.inspect().serializable(args.serializable);
    let (mut resolver, mut span) = (Resolver::new(inspect.clone()), Span::default());
    if let Some(since) = args.since {
        span.after = resolver.resolve("--since", since).await?.revision;
    }
    if let Some(until) = args.until {
        span.until = Some(resolver.resolve("--until", until).await?.revision);
    }
    if span.until.is_some_and(|until| until < span.after) {
        return Err(Failure::usage("--until is before --since; swap them"));
    }
    if args.prefix {
        let prefix = bytes(argument);
        if let Some(newest) =
            changes::print(&inspect, prefix.clone(), span, args.all, args.client.json()).await?
        {
            offer_undo(&client, &args, &prefix, newest).await;
        }
        return Ok(());
    }
    let read = RangeRequest {
        key: key(argument)?,
        ..Default::default()
    };
    let now = revision(client.range(read.clone()).await?.header.as_ref());
    let now = span.until.unwrap_or(now);
    let mut out = Output::start();

    let needs_versions = args.times || args.authors;
    let mut versions = Versions::default();
    if needs_versions || args.client.json() || out.is_terminal() {
        match Versions::of(&inspect, read.key.clone(), span.after, now).await {
            // etcd has neither times nor authors, but its history can be printed without them.
            Err(Error::Rejected {
                code: GrpcCode::Unimplemented,
                ..
            }) if !needs_versions => {}
            found => versions = found?,
        }
    }
    let columns = Columns {
        is_json: args.client.json(),
        has_time: args.times,
        has_author: args.authors || (out.is_terminal() && versions.has_authors()),
    };

    let mut lines = Lines::new(columns);
    let mut printed = Printed(span.after);
    let mut print = |events: &[Event]| {
        for event in events.iter().filter(|event| printed.is_next(event)) {
            lines.print(&mut out, event, versions.at(revision_of(event)))?;
        }
        Ok::<_, Failure>(())
    };
    // If a compaction discards unread revisions, `events` returns the compaction revision as `error`. Restart there.
    let mut compacted = 0;
    while let Err(error) = events(&client, &read, compacted, now, &mut print).await? {
        compacted = error;
    }
    out.end()?;
    if printed.0 > span.after {
        offer_undo(&client, &args, &read.key, printed.0).await;
        return Ok(());
    }
    let why = match args.since.or(args.until) {
        Some(_) => "has no changes in that time",
        None => "has no history: it never existed, or its history is compacted",
    };
    let failure = Failure::new(Code::NotFound, format!("key `{shown}` {why}"));
    Err(match changed_folder(&client, &read.key).await {
        Some(folder) => failure.advise(format!(
            "keys below it have a history: use {}",
            prefix_words(&folder)
        )),
        None => failure,
    })
}

/// Prints the `undo` for a revision, unless the revision before it is compacted, or the server is etcd, which has no `undo`.
async fn offer_undo(client: &Client, args: &HistoryArgs, key: &[u8], revision: i64) {
    let moment = Some(moment_request::Moment::Revision(revision - 1));
    let inspect = client.inspect().serializable(args.serializable);
    if !args.client.json() && inspect.moment(MomentRequest { moment }).await.is_ok() {
        print_undo(undo_command(args, key, revision), &args.client);
    }
}

fn undo_command(args: &HistoryArgs, key: &[u8], revision: i64) -> CommandLine {
    let key_file = args.from.as_ref().and(args.backup_key.backup_key_file.as_ref());
    CommandLine::new("undo", &[key])
        .flag("--exact", !args.prefix)
        .option("--since", Some(revision - 1))
        .option("--until", Some(revision))
        .option("--from", args.from.as_ref())
        .option("--backup-key-file", key_file.map(|path| path.display()))
}

fn print_undo(undo: CommandLine, client: &ClientArgs) {
    eprintln!(
        "to undo the last of these changes, run:\n  {}",
        undo.for_client(client)
    );
}

/// The folder that the user may have meant by a key, if it has keys or had some within the history.
pub(super) async fn changed_folder(client: &Client, key: &[u8]) -> Option<Vec<u8>> {
    let folder = folder_of(key)?;
    let request = ChangesRequest {
        prefix: folder.clone().into(),
        limit: 1,
        ..Default::default()
    };
    let changes = client.inspect().changes(request).await;
    let read = RangeRequest {
        key: folder.clone().into(),
        ..Default::default()
    };
    let has_keys =
        changes.is_ok_and(|page| !page.changes.is_empty()) || folder_hint(client, &read).await.is_some();
    has_keys.then_some(folder)
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The revision of the last printed event; before the first one, that of `--since` or 0.
struct Printed(i64);

impl Printed {
    /// Returns `true` and records the event's revision if the event is newer than all printed events. This filters out
    /// duplicates when a compaction forces the watch to restart.
    fn is_next(&mut self, event: &Event) -> bool {
        let revision = revision_of(event);
        let is_next = revision > self.0;
        self.0 = self.0.max(revision);
        is_next
    }
}

/// Prints the key's version at revision `compacted`, then the key's changes up to revision `now`. Returns
/// `Ok(Err(revision))` if history is compacted further, up to `revision`.
async fn events(
    client: &Client,
    read: &RangeRequest,
    compacted: i64,
    now: i64,
    print: &mut impl FnMut(&[Event]) -> Result<(), Failure>,
) -> Result<Result<(), i64>, Failure> {
    let mut oldest = match compacted {
        0 => None,
        revision => {
            let read = RangeRequest {
                revision,
                ..read.clone()
            };
            match client.range(read).await {
                Ok(found) => found.kvs.into_iter().next(),
                // Another compaction has discarded `revision` in the meantime. Continue: the watch below will fail with
                // the new compaction revision, and the caller will restart from there.
                Err(error) if error.kind() == ErrorKind::Compacted => None,
                Err(error) => return Err(error.into()),
            }
        }
    };
    let mut watcher = client.watch(WatchOptions {
        key: read.key.clone(),
        start_revision: compacted + 1,
        ..Default::default()
    });
    loop {
        // etcd ignores a request for progress while the watcher catches up.
        let Ok(item) = tokio::time::timeout(PROGRESS_PAUSE, watcher.next()).await else {
            watcher.request_progress();
            continue;
        };
        match item {
            Ok(WatchItem::Created { .. }) => watcher.request_progress(),
            Ok(WatchItem::Interrupted { .. }) => {}
            Ok(WatchItem::Progress { revision }) if revision < now => watcher.request_progress(),
            Ok(WatchItem::Progress { .. }) => break,
            Ok(WatchItem::Events(mut events)) => {
                print(&as_event(oldest.take()))?;
                events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= now));
                print(&events)?;
            }
            Err(Error::Compacted { compact_revision }) if compact_revision > compacted => {
                return Ok(Err(compact_revision));
            }
            Err(error) => return Err(error.into()),
        }
    }
    print(&as_event(oldest))?;
    Ok(Ok(()))
}

/// Converts `record` to a list of one put event, or `None` to an empty list.
fn as_event(record: Option<kvorum_client::proto::mvcc::KeyValue>) -> Vec<Event> {
    let event = |kv| Event {
        r#type: EventType::Put.into(),
        kv: Some(kv),
        prev_kv: None,
    };
    record.map(event).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use kvorum_client::proto::mvcc::KeyValue;

    use super::*;

    #[test]
    fn each_revision_is_printed_once() {
        let mut printed = Printed(0);
        let event = |mod_revision| {
            as_event(Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            }))
            .remove(0)
        };
        let revisions = [2, 5, 5, 2, 6];
        let is_next = revisions.map(|revision| printed.is_next(&event(revision)));
        assert_eq!(is_next, [true, true, false, false, true]);
    }
}
