//! Reads events from the store. The values of a page lie all over the disk, so all are requested before the first is read.
//! One at a time, they would come more slowly than clients write, and a watcher would never catch up.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use kvorum_model::{Event, EventKind, KeyValue, Revision};
use kvorum_store::{LazyValue, Store, StoreError, View};

use super::history_page::{End, OpenPage};
use super::{ReadError, ReadView};
use crate::author::Author;
use crate::cache::detached;
use crate::events::event_bytes;
use crate::layout::{
    Change, corrupt, data_key, history_key, read_author, read_change, read_head, record_sub,
};

/// The size of a block of the store. A larger value is most of the buffer that it lies in.
const BLOCK_BYTES: usize = 4096;

/// A piece of history, see [`ReadView::history`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryPage {
    /// The changes that were wanted, in revision order.
    pub events: Vec<Event>,
    /// Everything wanted up to this revision is in `events`.
    pub through: Revision,
}

/// Whether an event is wanted from [`ReadView::history`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// It is not.
    No,
    /// It is, without the record before it.
    Yes,
    /// It is, with the record before it.
    WithPrevious,
}

/// A version, and its stored record if the value is only a beginning.
pub(super) type RequestedRecord = (KeyValue, Option<UnreadRecord>);

/// A stored record that ends with a value of `value_bytes`.
pub(super) struct UnreadRecord {
    record: LazyValue,
    value_bytes: usize,
}

/// The size of a version's key and its whole value.
pub(super) fn whole_bytes((kv, unread): &RequestedRecord) -> usize {
    kv.key.len()
        + unread
            .as_ref()
            .map_or(kv.value.len(), |unread| unread.value_bytes)
}

/// An event whose values may still be on their way from the disk.
pub(crate) struct RequestedEvent {
    beginning: Event,
    /// The whole records of `kv` and `prev_kv`, where those lack a part of their value.
    unread: [Option<UnreadRecord>; 2],
}

impl RequestedEvent {
    pub(super) fn new(
        kind: EventKind,
        (kv, unread): RequestedRecord,
        previous: Option<RequestedRecord>,
    ) -> Self {
        let (prev_kv, unread_previous) = previous.unzip();
        RequestedEvent {
            beginning: Event { kind, kv, prev_kv },
            unread: [unread, unread_previous.flatten()],
        }
    }

    /// The [`event_bytes`] of the whole event.
    pub(crate) fn bytes(&self) -> usize {
        // The unread part of a record may begin before its value, in the author's name.
        let missing = |unread: &UnreadRecord| unread.value_bytes.min(unread.record.unread_bytes());
        let unread = self.unread.iter().flatten().map(missing);
        event_bytes(&self.beginning) + unread.sum::<usize>()
    }

    pub(crate) fn read(self) -> Result<Event, StoreError> {
        let mut event = self.beginning;
        let records = [&mut event.kv].into_iter().chain(&mut event.prev_kv);
        for (kv, unread) in records.zip(self.unread) {
            if let Some(unread) = unread {
                let record = unread.record.read()?;
                kv.value = record.slice(record.len() - unread.value_bytes..);
            }
        }
        Ok(event)
    }
}

pub(super) fn read_all(events: Vec<RequestedEvent>) -> Result<Vec<Event>, StoreError> {
    events.into_iter().map(RequestedEvent::read).collect()
}

impl<S: Store> ReadView<S> {
    /// The changes from revision `from` on, for as long as at most `changes_max` are looked at (whole revisions; at
    /// least one) and those that are `wanted` take at most about `bytes_max`. `wanted` is asked with key, kind and
    /// revision, and says whether the event is wanted, and whether with the record before it. It may be asked beyond the end of the page.
    ///
    /// Refused with `Compacted` if `from` is below the last compaction.
    pub fn history(
        &self,
        from: Revision,
        changes_max: usize,
        bytes_max: usize,
        wanted: impl FnMut(&[u8], EventKind, Revision) -> Wanted,
    ) -> Result<HistoryPage, ReadError> {
        Ok(self
            .history_until_large(
                from..=self.revision(),
                (changes_max, bytes_max),
                usize::MAX,
                wanted,
            )?
            .0)
    }

    /// Like [`ReadView::history`], but reads only `revisions`. It also stops before a revision whose wanted events take more
    /// than `revision_bytes_max`, and returns that revision.
    pub(crate) fn history_until_large(
        &self,
        revisions: RangeInclusive<Revision>,
        (changes_max, bytes_max): (usize, usize),
        revision_bytes_max: usize,
        mut wanted: impl FnMut(&[u8], EventKind, Revision) -> Wanted,
    ) -> Result<(HistoryPage, Option<Revision>), ReadError> {
        let from = *revisions.start();
        let last = self.revision().min(*revisions.end());
        if from < self.compacted() {
            return Err(kvorum_model::Error::Compacted.into());
        }
        let view = self.store_view();
        let mut page = OpenPage::new(view, from, bytes_max, revision_bytes_max);
        let (mut reading, mut looked_at, mut through) = (from, 0, last.max(from - 1));
        let end = history_key(last + 1, 0);
        for item in view.range(Bound::Included(history_key(from, 0)), Bound::Excluded(end)) {
            let (key, record) = item?;
            let change = read_change(&key, &record)?;
            if change.main > reading && (looked_at >= changes_max || page.is_full()) {
                through = change.main - 1;
                break;
            }
            reading = change.main;
            looked_at += 1;
            let wanted = wanted(&change.key, change.kind, change.main);
            let with_previous = self.has_previous(&change, wanted);
            if wanted != Wanted::No
                && let Some(end) = page.push(change, with_previous)?
            {
                return Ok(page.close(end)?);
            }
        }
        Ok(page.close(End { through, large: None })?)
    }

    /// The wanted events among some changes of one revision, until they take `bytes_max`, and the number of the next change.
    pub(crate) fn changes(
        &self,
        revision: Revision,
        subs: RangeInclusive<u32>,
        bytes_max: usize,
        wanted: impl Fn(&[u8], EventKind) -> Wanted,
    ) -> Result<(Vec<Event>, u32), ReadError> {
        let bound = |sub: &u32| Bound::Included(history_key(revision, *sub));
        let (mut events, mut bytes, mut next) = (Vec::new(), 0, *subs.start());
        for item in self.store_view().range(bound(subs.start()), bound(subs.end())) {
            let (key, record) = item?;
            let change = read_change(&key, &record)?;
            next += 1;
            let wanted = wanted(&change.key, change.kind);
            if wanted != Wanted::No {
                let event = self.request_event(change, wanted)?;
                bytes += event.bytes();
                events.push(event);
                if bytes >= bytes_max {
                    return Ok((read_all(events)?, next));
                }
            }
        }
        match next > *subs.end() {
            true => Ok((read_all(events)?, next)),
            false => Err(corrupt("a revision lacks some of its changes").into()),
        }
    }

    /// etcd reads the previous record at the revision before the change, so it is gone if that is compacted.
    fn has_previous(&self, change: &Change, wanted: Wanted) -> bool {
        wanted == Wanted::WithPrevious && change.prev > 0 && change.main > self.compacted()
    }

    fn request_event(&self, change: Change, wanted: Wanted) -> Result<RequestedEvent, StoreError> {
        let previous = match self.has_previous(&change, wanted) {
            true => request_version(self.store_view(), &change.key, change.prev)?,
            false => None,
        };
        request_change(self.store_view(), change, previous)
    }

    /// Change `sub` of its revision with the record that it has replaced, if the store still has that. It may be compacted.
    pub(crate) fn request_previous(
        &self,
        event: &Event,
        sub: u32,
    ) -> Result<Option<RequestedEvent>, StoreError> {
        let stored = history_key(event.kv.mod_revision, sub);
        let change = self.store_view().get(&stored)?;
        let change = change.map(|record| read_change(&stored, &record)).transpose()?;
        let Some(change) = change.filter(|change| change.key == event.kv.key) else {
            return Ok(None);
        };
        let previous = request_version(self.store_view(), &change.key, change.prev)?;
        Ok(
            previous
                .map(|previous| RequestedEvent::new(event.kind, (event.kv.clone(), None), Some(previous))),
        )
    }

    /// The record of a key at `at`, if a put has replaced it in the next revision. History names it, which saves a search of all levels.
    pub(super) fn replaced_after(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, StoreError> {
        let latest = self.shared().1.keys.latest(key, self.revision());
        let Some(main) = latest
            .map(|latest| latest.mod_revision)
            .filter(|main| *main == at + 1)
        else {
            return Ok(None);
        };
        let Some(record) = self.store_view().request(&data_key(key, main))? else {
            return Ok(None);
        };
        let stored = history_key(main, record_sub(record.head())?);
        let change = self.store_view().get(&stored)?;
        match change.map(|record| read_change(&stored, &record)).transpose()? {
            Some(change) if change.key == key && (1..=at).contains(&change.prev) => {
                self.version(key, change.prev)
            }
            _ => Ok(None),
        }
    }
}

/// The events of these revisions, which the view must still have. `None` if they take more than `bytes_max`.
pub(crate) fn all_changes(
    view: &impl View,
    revisions: RangeInclusive<Revision>,
    bytes_max: usize,
) -> Result<Option<Vec<Event>>, StoreError> {
    let from = Bound::Included(history_key(*revisions.start(), 0));
    let to = Bound::Excluded(history_key(revisions.end() + 1, 0));
    let (mut events, mut bytes) = (Vec::new(), 0);
    for item in view.range(from, to) {
        let (key, record) = item?;
        let event = request_change(view, read_change(&key, &record)?, None)?;
        bytes += event.bytes();
        if bytes > bytes_max {
            return Ok(None);
        }
        events.push(event);
    }
    read_all(events).map(Some)
}

/// The revisions of these events that have an author, in order. The view must still have their versions.
pub(crate) fn authors_of(view: &impl View, events: &[Event]) -> Result<Vec<(Revision, Author)>, StoreError> {
    let mut authors = Vec::new();
    for revision in events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision) {
        let first = &revision[0].kv;
        if let Some(record) = view.get(&data_key(&first.key, first.mod_revision))? {
            authors.extend(read_author(&record)?.map(|author| (first.mod_revision, author)));
        }
    }
    Ok(authors)
}

fn request_change(
    view: &impl View,
    change: Change,
    previous: Option<RequestedRecord>,
) -> Result<RequestedEvent, StoreError> {
    event_of(change, previous, |put| request_version(view, &put.key, put.main))
}

/// `request_put` finds the record, unless the change is a deletion.
pub(super) fn event_of(
    change: Change,
    previous: Option<RequestedRecord>,
    request_put: impl FnOnce(&Change) -> Result<Option<RequestedRecord>, StoreError>,
) -> Result<RequestedEvent, StoreError> {
    let record = match change.kind {
        EventKind::Delete => deletion(change.key, change.main),
        EventKind::Put => {
            request_put(&change)?.ok_or_else(|| corrupt("a put in the history has no record"))?
        }
    };
    Ok(RequestedEvent::new(change.kind, record, previous))
}

/// What the event of a deletion has in place of a record.
pub(super) fn deletion(key: Bytes, mod_revision: Revision) -> RequestedRecord {
    let kv = KeyValue {
        key,
        mod_revision,
        ..KeyValue::default()
    };
    (detached(&kv), None)
}

fn request_version(
    view: &impl View,
    key: &[u8],
    main: Revision,
) -> Result<Option<RequestedRecord>, StoreError> {
    request_stored(view, &data_key(key, main))
}

pub(super) fn request_stored(
    view: &impl View,
    stored: &Bytes,
) -> Result<Option<RequestedRecord>, StoreError> {
    view.request(stored)?
        .map_or(Ok(None), |record| requested(stored, record))
}

/// Returns `None` if the version is a deletion.
pub(super) fn requested(stored: &Bytes, record: LazyValue) -> Result<Option<RequestedRecord>, StoreError> {
    Ok(
        read_head(stored, &record)?.map(|(kv, value_bytes)| match record.unread_bytes() {
            // It shares a block of the store with others. An event may wait in a stream for long, and must not keep that.
            0 if kv.value.len() < BLOCK_BYTES => (detached(&kv), None),
            0 => (kv, None),
            _ => (kv, Some(UnreadRecord { record, value_bytes })),
        }),
    )
}
