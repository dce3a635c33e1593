//! `history`: prints every version of a key that compaction has not discarded.

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::failure::{Code, Failure};
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::{Client, Error, WatchItem, WatchOptions};

use crate::record::revision;
use crate::watch::print_json;
use crate::{ClientArgs, Output, TIMEOUT, key};

/// Arguments of `history`.
#[derive(Args)]
pub struct HistoryArgs {
    /// Key
    key: OsString,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Prints the history of a key, the oldest revision first.
pub async fn run(args: HistoryArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let shown = args.key.to_string_lossy().into_owned();
    let read = RangeRequest {
        key: key(args.key)?,
        ..Default::default()
    };
    let now = revision(client.range(read.clone()).await?.header.as_ref());
    let mut out = Output::start();
    let mut printed = Printed(0);
    let mut print = |events: &[Event]| {
        for event in events.iter().filter(|event| printed.is_next(event)) {
            match args.client.json() {
                true => print_json(&mut out, event)?,
                false => print_line(&mut out, event)?,
            }
        }
        Ok::<_, Failure>(())
    };
    // If a compaction discards unread revisions, `events` returns the compaction revision as `error`. Restart there.
    let mut compacted = 0;
    while let Err(error) = events(&client, &read, compacted, now, &mut print).await? {
        compacted = error;
    }
    out.end()?;
    match printed {
        Printed(1..) => Ok(()),
        Printed(_) => Err(Failure::new(
            Code::NotFound,
            format!("key `{shown}` has no history: it never existed, or its history is compacted"),
        )),
    }
}

/// The revision of the last printed event; 0 before the first one.
struct Printed(i64);

impl Printed {
    /// Returns `true` and records the event's revision if the event is newer than all printed events. This filters out
    /// duplicates when a compaction forces the watch to restart.
    fn is_next(&mut self, event: &Event) -> bool {
        let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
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
                Err(Error::Rejected { message, .. }) if message.contains("compacted") => None,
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
        match watcher.next().await {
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

/// Prints the revision, the type of the event, and the value.
fn print_line(out: &mut Output, event: &Event) -> Result<(), Failure> {
    let kv = event.kv.clone().unwrap_or_default();
    match event.r#type() {
        EventType::Put => out.line(&[format!("{}\tPUT\t", kv.mod_revision).as_bytes(), &kv.value].concat()),
        EventType::Delete => out.line(format!("{}\tDELETE", kv.mod_revision).as_bytes()),
    }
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
