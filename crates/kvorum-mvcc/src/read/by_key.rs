//! Finds the events of one range among its versions. For a few keys, that is much faster than a walk over the changes of all keys.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use kvorum_model::{Event, EventKind, KeyRange, Revision};
use kvorum_store::{LazyValue, Store, StoreError, View, work};

use super::history::{RequestedEvent, RequestedRecord, deletion, requested};
use super::{ReadView, Wanted, check_bounds};
use crate::layout::{
    corrupt, data_bounds, data_key, history_key, is_live, raw_key, read_change, record_sub, split_data_key,
};
use crate::state_view::ChangeId;

/// The number of changes from which [`ReadView::estimate_changes`] extrapolates.
const SAMPLE_CHANGES: u64 = if cfg!(test) { 4 } else { 64 };

impl<S: Store> ReadView<S> {
    /// About how many changes these revisions have. Only a small number is exact.
    pub(crate) fn estimate_changes(&self, revisions: RangeInclusive<Revision>) -> Result<u64, StoreError> {
        let (first, last) = revisions.into_inner();
        let from = Bound::Included(history_key(first, 0));
        let to = Bound::Excluded(history_key(last + 1, 0));
        let mut sampled = 0;
        for item in self.store_view().range(from, to) {
            let (stored, record) = item?;
            sampled += 1;
            if sampled == SAMPLE_CHANGES {
                let reached = read_change(&stored, &record)?.main;
                return Ok(sampled.saturating_mul(first.abs_diff(last + 1)) / first.abs_diff(reached + 1));
            }
        }
        Ok(sampled)
    }

    /// The wanted events of a range in `revisions`, which must lie after the last compaction. They are the same as in the history.
    /// Returns `None` if that takes a walk over more than `records_max` records, or if they take more than `bytes_max` in memory.
    pub(crate) fn events_by_key(
        &self,
        range: &KeyRange,
        revisions: RangeInclusive<Revision>,
        (records_max, bytes_max): (u64, usize),
        wanted: impl Fn(&[u8], EventKind) -> Wanted,
    ) -> Result<Option<Vec<Event>>, StoreError> {
        assert!(
            *revisions.start() > self.compacted(),
            "only the history has the deletions at a compaction"
        );
        // A watch may have bounds that the store cannot look up.
        if check_bounds(range).is_err() {
            return Ok(None);
        }
        let walk = || request_events(self.store_view(), range, revisions, bytes_max, wanted);
        let mut events = match work::walk_at_most(records_max, walk) {
            Err(StoreError::TooFar) => return Ok(None),
            events => events?,
        };
        events.sort_unstable_by_key(|(change, _)| *change);
        let events = events.into_iter().map(|(_, event)| event.read());
        events.collect::<Result<_, _>>().map(Some)
    }
}

/// The events in the order of the store: key by key, and newest first. Fails with `TooFar` beyond `bytes_max`.
fn request_events(
    view: &impl View,
    range: &KeyRange,
    revisions: RangeInclusive<Revision>,
    bytes_max: usize,
    wanted: impl Fn(&[u8], EventKind) -> Wanted,
) -> Result<Vec<(ChangeId, RequestedEvent)>, StoreError> {
    let (first, last) = revisions.into_inner();
    let (mut events, mut bytes) = (Vec::new(), 0);
    let Some((_, end)) = data_bounds(range) else {
        return Ok(events);
    };
    let from = Bound::Included(data_key(&range.key, last));
    // The previous record of a key's oldest event is what a read before `first` sees.
    let visible_at = first as u64 - 1..=last as u64;
    let mut versions = view.versions(from, Bound::Excluded(end), visible_at).peekable();

    while let Some(item) = versions.next() {
        let (stored, record) = item?;
        let (prefix, main) = split_data_key(&stored)?;
        if main < first && range.is_point() {
            break;
        }
        if main < first || main > last {
            continue;
        }
        let kind = match is_live(record.head())? {
            true => EventKind::Put,
            false => EventKind::Delete,
        };
        let key = raw_key(&stored)?;
        let previous = match (wanted(&key, kind), versions.peek()) {
            (Wanted::No, _) => continue,
            (Wanted::WithPrevious, Some(Ok((older, record)))) if older.starts_with(prefix) => {
                request_listed(view, older, record)?
            }
            _ => None,
        };
        let current = request_listed(view, &stored, &record)?.unwrap_or_else(|| deletion(key, main));
        let event = RequestedEvent::new(kind, current, previous);
        bytes += size_of::<Event>() + event.bytes();
        if bytes > bytes_max {
            return Err(StoreError::TooFar);
        }
        let sub = record_sub(record.head())?;
        events.push((ChangeId { main, sub }, event));
    }
    Ok(events)
}

/// A version that a walk has met; `None` if it is a deletion. A large value is requested, so that the disk reads many at a time.
fn request_listed(
    view: &impl View,
    stored: &Bytes,
    listed: &LazyValue,
) -> Result<Option<RequestedRecord>, StoreError> {
    let record = match listed.unread_bytes() {
        0 => listed.head().clone().into(),
        _ => view
            .request(stored)?
            .ok_or_else(|| corrupt("a listed version has no record"))?,
    };
    requested(stored, record)
}
