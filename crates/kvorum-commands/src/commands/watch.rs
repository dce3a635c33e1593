//! `watch`: prints changes as they happen until it is interrupted. It reconnects if a connection is lost.

use std::ffi::OsString;
use std::io::Write;

use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment, Resolver};
use kvorum_cli::records::event::{print_json, record_of};
use kvorum_client::proto::mvcc;
use kvorum_client::{WatchItem, WatchOptions};

use crate::inspect::objects::{self, Stored};
use crate::range::{RangeArgs, note_folder};
use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// Print changes of keys as they happen
#[derive(Args)]
#[command(before_help = example(&["kvorum watch --prefix app/", "kvorum watch greeting --since 10m"]))]
#[command(after_help = moment::HELP)]
pub struct WatchArgs {
    /// Key
    key: OsString,
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    syntax: KeySyntax,
    /// Begin with the changes after this time or revision [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    since: Option<Moment>,
    /// Print the previous record of each change, too
    #[arg(long)]
    prev_kv: bool,
    /// Exit after N changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Prints changes.
pub fn run(args: WatchArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: WatchArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let (key, range_end) = args.range.resolve_in(args.syntax, args.key)?;
    let start_revision = match args.since {
        None => 0,
        // This needs no request, so it also works with etcd.
        Some(Moment::Revision(revision)) => revision.saturating_add(1),
        Some(time) => {
            Resolver::new(client.inspect())
                .resolve("--since", time)
                .await?
                .revision
                + 1
        }
    };
    if !args.range.is_range() {
        let (client, key) = (client.clone(), key.clone());
        // Beside the watch, which must not begin later for it.
        tokio::spawn(async move { note_folder(&client, &key).await });
    }
    let mut watcher = client.watch(WatchOptions {
        key,
        range_end,
        start_revision,
        prev_kv: args.prev_kv,
        progress_notify: true,
    });
    let mut out = Output::start();
    let mut left = args.count.unwrap_or(u64::MAX);
    loop {
        let WatchItem::Events(events) = watcher.next().await? else {
            continue;
        };
        for event in &events {
            print(&mut out, event, args.client.json())?;
            left -= 1;
            if left == 0 {
                return out.end();
            }
        }
        out.flush()?;
    }
}

fn print(out: &mut Output, event: &mvcc::Event, json: bool) -> Result<(), Failure> {
    if json {
        return print_json(out, event);
    }
    let (kv, deleted) = record_of(event)?;
    if deleted {
        out.write_all(b"DELETE\t")?;
        out.key_line(&kv.key)?;
    } else {
        out.write_all(b"PUT\t")?;
        print_record(out, kv)?;
    }
    if let Some(prev) = &event.prev_kv {
        out.write_all(b"PREV\t")?;
        print_record(out, prev)?;
    }
    Ok(())
}

/// A terminal gets Kubernetes' objects decoded, and without the data of Secrets.
fn print_record(out: &mut Output, kv: &mvcc::KeyValue) -> Result<(), Failure> {
    let stored = out.is_terminal().then(|| Stored::of(&kv.value)).flatten();
    let Some(stored) = stored.filter(|stored| !stored.is_plain()) else {
        return out.pair(&kv.key, &kv.value);
    };
    out.pair(&kv.key, stored.summary(kv.value.len() as u64).as_bytes())?;
    if let Stored::Object(object) = stored {
        objects::print_fields(out, &object)?;
    }
    Ok(())
}
