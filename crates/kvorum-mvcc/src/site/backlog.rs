//! The compacted changes that a primary keeps for a moment, because a standby may not have pulled them yet.
//!
//! A standby is always at least a round trip behind. Without the backlog, a compaction to the current revision would cost it a
//! snapshot. The backlog holds views of the store from before the removal, so it copies no change and delays no compaction.
//! Each member has its own, in memory. It is not replicated state.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_model::Revision;
use kvorum_store::{StoreError, View};

use super::Changes;
use super::chain::{CHECKPOINT_BYTES, checkpoints};
use crate::events::event_bytes;
use crate::read::{all_changes, authors_of};
use crate::timeline::Times;

/// How long compacted changes are kept, in ms. Their views hold files and memtables for so long.
const AGE_MS_MAX: u64 = 5000;
/// A standby that lacks more compacted changes than this takes a snapshot.
const BYTES_MAX: usize = 32 * CHECKPOINT_BYTES as usize;
/// The changes of so many compactions are kept.
const SPANS_MAX: usize = 256;

/// The changes that one compaction has discarded.
pub(crate) struct Span<V> {
    /// The compaction before it.
    after: Revision,
    /// The revision of the compaction.
    through: Revision,
    view: V,
    times: Times,
    /// About the size of the changes. Counting stops above [`BYTES_MAX`].
    bytes: usize,
}

impl<V: View> Span<V> {
    /// `view` must still have the changes after the revision `after`.
    pub fn new(view: V, times: &Times, after: Revision, through: Revision) -> Result<Span<V>, StoreError> {
        let mut bytes = 0;
        for checkpoint in checkpoints(&view, after + 1) {
            if checkpoint?.revision > through || bytes > BYTES_MAX {
                break;
            }
            bytes += CHECKPOINT_BYTES as usize;
        }
        Ok(Span {
            after,
            through,
            view,
            times: times.excerpt(after + 1..=through),
            bytes,
        })
    }
}

struct KeptSpan<V> {
    span: Arc<Span<V>>,
    /// Applying an entry reads no clock, so the next [`Backlog::expire`] sets this.
    since_ms: Option<u64>,
}

/// The newest spans, oldest first. The applier and the readers share it.
pub(crate) struct Backlog<V>(Mutex<VecDeque<KeptSpan<V>>>);

impl<V: View> Backlog<V> {
    pub fn new() -> Backlog<V> {
        Backlog(Mutex::default())
    }

    fn spans(&self) -> MutexGuard<'_, VecDeque<KeptSpan<V>>> {
        self.0.lock().expect("no holder of the lock panics")
    }

    pub fn push(&self, span: Span<V>) {
        let mut spans = self.spans();
        spans.push_back(KeptSpan {
            span: Arc::new(span),
            since_ms: None,
        });
        // A standby may need only the end of the oldest span, but then it needs all later ones.
        while spans.len() > SPANS_MAX
            || spans.iter().skip(1).map(|kept| kept.span.bytes).sum::<usize>() > BYTES_MAX
        {
            spans.pop_front();
        }
    }

    /// Drops the spans that are too old. `now_ms` is any monotonic clock.
    pub fn expire(&self, now_ms: u64) {
        self.spans()
            .retain_mut(|kept| now_ms < *kept.since_ms.get_or_insert(now_ms) + AGE_MS_MAX);
    }

    pub fn clear(&self) {
        self.spans().clear();
    }

    /// The changes of the revisions after `after`, up to `compacted`. `None` if some are not kept, or they are too large.
    pub fn read(
        &self,
        mut after: Revision,
        compacted: Revision,
        with_authors: bool,
    ) -> Result<Option<Changes>, StoreError> {
        let mut changes = Changes::default();
        let mut bytes_left = BYTES_MAX;
        while after < compacted {
            let Some(span) = self.span_after(after) else {
                return Ok(None);
            };
            let through = span.through.min(compacted);
            let events = match all_changes(&span.view, after + 1..=through, bytes_left) {
                Ok(Some(events)) => events,
                Ok(None) | Err(StoreError::ViewExpired) => return Ok(None),
                Err(error) => return Err(error),
            };
            if with_authors {
                match authors_of(&span.view, &events) {
                    Err(StoreError::ViewExpired) => return Ok(None),
                    authors => changes.authors.extend(authors?),
                }
            }
            bytes_left = bytes_left.saturating_sub(events.iter().map(event_bytes).sum());
            changes.events.extend(events);
            changes.times.extend(span.times.between(after + 1..=through));
            after = through;
        }
        Ok(Some(changes))
    }

    fn span_after(&self, revision: Revision) -> Option<Arc<Span<V>>> {
        let spans = self.spans();
        let kept = spans
            .iter()
            .find(|kept| (kept.span.after..kept.span.through).contains(&revision))?;
        Some(Arc::clone(&kept.span))
    }
}
