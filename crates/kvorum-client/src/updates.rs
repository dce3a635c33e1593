//! The state of a range and its changes as one stream: a read, then a watch from the revision after it. If the watch
//! falls behind a compaction, or the cluster is replaced, both begin again.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio_stream::Stream;

use crate::call::Backoff;
use crate::proto::mvcc::{Event, KeyValue, event::EventType};
use crate::shared::{Source, Steps};
use crate::{Client, Error, ErrorKind, WatchItem, WatchOptions, Watcher, prefix_range};

/// An item of [`Client::follow`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Update {
    /// All keys. They replace what was delivered before: a key that is not among them no longer exists.
    #[non_exhaustive]
    State {
        /// The revision at which the keys were read.
        revision: i64,
        /// In key order.
        records: Vec<KeyValue>,
    },
    /// All changes of one revision, such as those of one transaction. No key is in both lists.
    #[non_exhaustive]
    Change {
        /// That revision.
        revision: i64,
        /// The keys that were written, in key order.
        put: Vec<KeyValue>,
        /// The keys that were deleted, in key order.
        deleted: Vec<Bytes>,
    },
}

impl Update {
    /// Updates a copy of the keys. After all updates up to this one, it equals the store at this update's revision.
    pub fn apply(self, copy: &mut BTreeMap<Bytes, KeyValue>) {
        let records = match self {
            Update::State { records, .. } => {
                copy.clear();
                records
            }
            Update::Change { put, deleted, .. } => {
                for key in &deleted {
                    copy.remove(key);
                }
                put
            }
        };
        copy.extend(records.into_iter().map(|record| (record.key.clone(), record)));
    }
}

/// The [`Stream`] of [`Client::follow`].
#[derive(Debug)]
#[must_use = "a stream does nothing until its items are requested"]
#[non_exhaustive]
pub struct Updates(Steps<Following>);

#[derive(Debug)]
struct Following {
    client: Client,
    range: (Bytes, Bytes),
    /// `None` while the state must be read.
    watcher: Option<Watcher>,
    /// Changes that were received but not delivered: at most one answer of the watcher.
    changes: VecDeque<Update>,
    backoff: Backoff,
    has_ended: bool,
}

impl Client {
    /// Follows all keys that begin with `prefix`: their present state, then each change in order, none of them twice. If
    /// changes were compacted before they could be delivered, the state comes again. It also comes again, perhaps with a lower
    /// revision, if the cluster was recreated or restored.
    ///
    /// The stream waits for servers without a deadline. It ends only after an error that a retry cannot repair, such as
    /// a missing permission.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// let mut config = std::collections::BTreeMap::new();
    /// let mut updates = client.follow("config/");
    /// while let Some(update) = updates.next().await {
    ///     update?.apply(&mut config);
    ///     println!("{} settings", config.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn follow(&self, prefix: impl AsRef<[u8]>) -> Updates {
        self.follow_range(prefix_range(prefix.as_ref()))
    }

    pub(crate) fn follow_range(&self, range: (Bytes, Bytes)) -> Updates {
        Updates(Steps::new(Following {
            client: self.clone(),
            range,
            watcher: None,
            changes: VecDeque::new(),
            backoff: Backoff::new(),
            has_ended: false,
        }))
    }
}

impl Updates {
    /// The next item of the stream, without an import of `StreamExt`. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<Update, Error>> {
        self.0.next().await
    }
}

impl Stream for Updates {
    type Item = Result<Update, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().0.poll_next(context)
    }
}

impl Source for Following {
    type Item = Option<Result<Update, Error>>;

    async fn step(&mut self) -> Self::Item {
        while !self.has_ended {
            match self.update().await {
                Ok(update) => return Some(Ok(update)),
                Err(error) => {
                    self.watcher = None;
                    if !matches!(error.kind(), ErrorKind::Compacted | ErrorKind::Unavailable) {
                        self.has_ended = true;
                        return Some(Err(error));
                    }
                    tokio::time::sleep(self.backoff.next()).await;
                }
            }
        }
        None
    }
}

impl Following {
    async fn update(&mut self) -> Result<Update, Error> {
        let Some(watcher) = &mut self.watcher else {
            let (revision, records) = self.client.patient().read_all(&self.range).await?;
            let (key, range_end) = self.range.clone();
            let options = WatchOptions {
                key,
                range_end,
                start_revision: revision + 1,
                prev_kv: false,
                // Then a watcher of quiet keys resumes at a revision that is not compacted.
                progress_notify: true,
            };
            self.watcher = Some(self.client.watcher(options, false, revision));
            return Ok(Update::State { revision, records });
        };
        loop {
            if let Some(change) = self.changes.pop_front() {
                return Ok(change);
            }
            if let WatchItem::Events(events) = watcher.next().await? {
                self.changes = by_revision(events)?;
            }
        }
    }
}

/// One change for each revision. Of several events for one key in a revision, the last one counts.
fn by_revision(events: Vec<Event>) -> Result<VecDeque<Update>, Error> {
    let mut revisions = BTreeMap::<i64, BTreeMap<Bytes, Option<KeyValue>>>::new();
    for event in events {
        let is_put = event.r#type() == EventType::Put;
        let missing = || Error::Protocol("an event without a record".to_owned());
        let record = event.kv.ok_or_else(missing)?;
        let keys = revisions.entry(record.mod_revision).or_default();
        keys.insert(record.key.clone(), is_put.then_some(record));
    }
    let change = |(revision, keys)| {
        let (mut put, mut deleted) = (Vec::new(), Vec::new());
        for (key, record) in keys {
            match record {
                Some(record) => put.push(record),
                None => deleted.push(key),
            }
        }
        Update::Change {
            revision,
            put,
            deleted,
        }
    };
    Ok(revisions.into_iter().map(change).collect())
}
