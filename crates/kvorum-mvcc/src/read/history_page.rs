//! Fills a page of history up to its limits. Each event needs a search of the store, so they are requested in batches.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_model::{Event, EventKind, Revision};
use kvorum_store::{StoreError, View};

use super::HistoryPage;
use super::history::{RequestedEvent, RequestedRecord, event_of, read_all, request_stored, whole_bytes};
use crate::layout::{Change, data_key};

/// The first batch shows how large the events are.
const BATCH_MIN: usize = if cfg!(test) { 2 } else { 16 };
const BATCH_MAX: usize = 4096;
/// Fewer searches are not worth other threads.
const SHARED_SEARCHES_MIN: usize = if cfg!(test) { 3 } else { 256 };

/// The last revision of a page, and the one after it if that is too large.
pub(super) struct End {
    pub through: Revision,
    pub large: Option<Revision>,
}

pub(super) struct OpenPage<'a, V> {
    view: &'a V,
    bytes_max: usize,
    revision_bytes_max: usize,
    /// The changes that are not requested yet, and whether each needs its previous record.
    batch: Vec<(Change, bool)>,
    events: Vec<RequestedEvent>,
    bytes: usize,
    /// The revision of the last event, where it begins in `events`, and its size in memory.
    revision: Revision,
    revision_start: usize,
    revision_bytes: usize,
}

impl<'a, V: View> OpenPage<'a, V> {
    pub fn new(view: &'a V, from: Revision, bytes_max: usize, revision_bytes_max: usize) -> Self {
        OpenPage {
            view,
            bytes_max,
            revision_bytes_max,
            batch: Vec::new(),
            events: Vec::new(),
            bytes: 0,
            revision: from,
            revision_start: 0,
            revision_bytes: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Takes the next wanted change. Returns the end of the page if that turns out to lie before it.
    pub fn push(&mut self, change: Change, with_previous: bool) -> Result<Option<End>, StoreError> {
        self.batch.push((change, with_previous));
        let event_bytes = self.bytes.checked_div(self.events.len());
        let fitting = event_bytes.map_or(0, |bytes| self.room_bytes() / bytes.max(1));
        match self.batch.len() >= fitting.clamp(BATCH_MIN, BATCH_MAX) {
            true => self.request_batch(),
            false => Ok(None),
        }
    }

    /// Reads the values. The page ends at `end`, or earlier if its last batch does not fit.
    pub fn close(mut self, end: End) -> Result<(HistoryPage, Option<Revision>), StoreError> {
        let End { through, large } = self.request_batch()?.unwrap_or(end);
        let events = read_all(self.events)?;
        Ok((HistoryPage { events, through }, large))
    }

    fn room_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    fn request_batch(&mut self) -> Result<Option<End>, StoreError> {
        let batch = std::mem::take(&mut self.batch);
        let mut versions = Vec::new();
        for (change, with_previous) in &batch {
            versions.extend(with_previous.then(|| data_key(&change.key, change.prev)));
            versions.extend((change.kind == EventKind::Put).then(|| data_key(&change.key, change.main)));
        }
        let mut records = request_all(self.view, &versions, self.room_bytes())?;
        let mut next_record = || records.next().expect("each version has a result");

        for (change, with_previous) in batch {
            let main = change.main;
            if main > self.revision {
                if self.is_full() {
                    let through = self.revision;
                    return Ok(Some(End { through, large: None }));
                }
                (self.revision, self.revision_start, self.revision_bytes) = (main, self.events.len(), 0);
            }
            let previous = if with_previous { next_record()? } else { None };
            let event = event_of(change, previous, |_| next_record())?;
            self.bytes += event.bytes();
            self.revision_bytes += size_of::<Event>() + event.bytes();
            self.events.push(event);
            if self.revision_bytes > self.revision_bytes_max {
                self.events.truncate(self.revision_start);
                let (through, large) = (main - 1, Some(main));
                return Ok(Some(End { through, large }));
            }
        }
        Ok(None)
    }
}

/// The records of `versions`. Several threads request about `ahead_bytes` of them at once. The others are requested only if the
/// caller comes to them, so that the disk reads no large values in vain.
fn request_all(
    view: &impl View,
    versions: &[Bytes],
    ahead_bytes: usize,
) -> Result<impl Iterator<Item = Result<Option<RequestedRecord>, StoreError>>, StoreError> {
    let bytes = AtomicUsize::new(0);
    let request_ahead = |stored: &Bytes| {
        if bytes.load(Ordering::Relaxed) >= ahead_bytes {
            return Ok(None);
        }
        let record = request_stored(view, stored)?;
        bytes.fetch_add(record.as_ref().map_or(0, whole_bytes), Ordering::Relaxed);
        Ok(record)
    };
    let mut ahead = match versions.len() >= SHARED_SEARCHES_MIN {
        true => view.read_each(versions, request_ahead)?.into_iter(),
        false => Vec::new().into_iter(),
    };
    Ok(versions.iter().map(move |stored| match ahead.next().flatten() {
        None => request_stored(view, stored),
        record => Ok(record),
    }))
}
