//! `make-mirror`: copies the keys of one revision to another cluster, and then each later change.
//!
//! The changes of one revision are one transaction at the destination, up to `--max-txn-ops`. Leases are not copied.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use clap::ArgMatches;
use kvorum_cli::args::LONG_TIMEOUT;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::{Client, Error, Op, Txn, WatchItem, WatchOptions, prefix_range};

use crate::etcdctl::global::Access;
use crate::etcdctl::line::{exactly, number_of, text_of};
use crate::etcdctl::{Failed, Global, print};

/// How often the number of copied keys and changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

struct Mirror<'a> {
    source: Client,
    destination: Client,
    prefix: &'a str,
    /// Replaces `prefix` at the destination.
    new_prefix: &'a str,
    operations_max: usize,
    copied: Cell<u64>,
}

/// Runs `make-mirror`. It ends only with an error.
pub async fn run(global: &Global, matches: &ArgMatches) -> Result<(), Failed> {
    let destination: [String; 1] = exactly(matches, "make-mirror takes one destination argument")?;
    let prefix = text_of(matches, "prefix");
    let new_prefix = match (
        text_of(matches, "dest-prefix"),
        matches.get_flag("no-dest-prefix"),
    ) {
        ("", false) => prefix,
        (new_prefix, false) | (new_prefix @ "", true) => new_prefix,
        (_, true) => {
            return Err(Failed::arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
    };
    // An election on either side must not end the mirror.
    let connect = async |mut access: Access, endpoints: &[String]| {
        access.timeout = access.timeout.max(LONG_TIMEOUT);
        access.connect(endpoints).await
    };
    let mirror = Mirror {
        destination: connect(Access::read(matches, "dest-")?, &destination).await?,
        source: connect(global.access.clone(), &global.endpoints).await?,
        prefix,
        new_prefix,
        operations_max: usize::try_from(number_of(matches, "max-txn-ops"))
            .unwrap_or(0)
            .max(1),
        copied: Cell::new(0),
    };
    let report = async {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            print::lines(&mirror.copied.get().to_string())?;
        }
    };
    tokio::select! {
        ended = mirror.run(number_of(matches, "rev")) => Ok(ended?),
        failed = report => failed,
    }
}

impl Mirror<'_> {
    /// Copies the changes from `start_revision` on. If it is 1 or less, copies the present keys first.
    async fn run(&self, mut start_revision: i64) -> Result<(), Error> {
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        if start_revision <= 1 {
            let mut export = self.source.export((key.clone(), range_end.clone()), 0, false);
            while let Some(records) = export.next().await? {
                for record in records {
                    self.destination
                        .put(self.renamed(&record.key), record.value)
                        .await?;
                    self.copied.update(|copied| copied + 1);
                }
            }
            start_revision = export.revision() + 1;
        }
        let mut watcher = self.source.watch(WatchOptions {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        loop {
            if let WatchItem::Events(events) = watcher.next().await? {
                self.apply(&events).await?;
            }
        }
    }

    async fn apply(&self, events: &[Event]) -> Result<(), Error> {
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
        for events in revisions.flat_map(|events| events.chunks(self.operations_max)) {
            let operations = events.iter().map(|event| self.operation(event));
            self.destination
                .commit(operations.fold(Txn::new(), Txn::then))
                .await?;
            self.copied.update(|copied| copied + events.len() as u64);
        }
        Ok(())
    }

    fn operation(&self, event: &Event) -> Op {
        let record = event.kv.clone().unwrap_or_default();
        let key = self.renamed(&record.key);
        match event.r#type() {
            EventType::Put => Op::put(key, record.value),
            EventType::Delete => Op::delete(key),
        }
    }

    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_bytes()).unwrap_or(key);
        [self.new_prefix.as_bytes(), rest].concat().into()
    }
}
