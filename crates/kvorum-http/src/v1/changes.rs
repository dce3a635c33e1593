//! The JSON of a revision's changes, which streams share, and the limit of its size.

use bytes::Bytes;
use kvorum_api::member::MemberApi;
use kvorum_api::memory::encodings::Source;
use kvorum_model::{Event, EventKind};
use kvorum_mvcc::watch::LargeRevision;

use super::{Failure, Kind, json};

/// Several changes are one event only up to this size, because a client's library buffers a whole event.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// The shortest JSON around a key.
const CHANGE_BYTES_MIN: usize = r#"{"type":"delete","key":""}"#.len();
/// The changes of a large revision are read from history in parts of this size.
const PART_BYTES: usize = 64 * 1024;

fn fits(changes: usize, text_bytes: usize) -> bool {
    changes == 1 || text_bytes <= TEXT_BYTES_MAX
}

/// Spares the encoding of changes whose keys alone are too large.
fn may_fit(changes: usize, key_bytes: usize) -> bool {
    fits(changes, changes * CHANGE_BYTES_MIN + key_bytes)
}

/// The [`text_of`] all changes of a revision; `None` if it is too large for an event.
pub(super) fn text_if_it_fits(api: &MemberApi, changes: &[Event]) -> Option<Bytes> {
    let key_bytes = changes.iter().map(|change| change.kv.key.len()).sum();
    let text = may_fit(changes.len(), key_bytes).then(|| text_of(api, changes))?;
    fits(changes.len(), text.len()).then_some(text)
}

/// The changes as the elements of an array, without the brackets. The text counts in the budget for events.
pub(super) fn text_of(api: &MemberApi, changes: &[Event]) -> Bytes {
    let (memory, source) = (api.reads.memory(), Source::Changes(changes.into()));
    let known = memory.encodings().get(&source, memory.events());
    known.unwrap_or_else(|| {
        memory
            .encodings()
            .insert(&source, encode(changes), memory.events())
    })
}

fn encode(changes: &[Event]) -> Vec<u8> {
    let mut text = String::new();
    for Event { kind, kv, .. } in changes {
        if !text.is_empty() {
            text += ",";
        }
        match kind {
            EventKind::Put => {
                text += r#"{"type":"put","#;
                text.extend(json::record(kv));
            }
            EventKind::Delete => {
                text += r#"{"type":"delete","#;
                text.extend(json::field("key", &kv.key));
            }
        }
        text += "}";
    }
    text.into_bytes()
}

/// Whether a stream's part of a large revision fits into an event.
pub(super) async fn large_revision_fits(api: &MemberApi, mut large: LargeRevision) -> Result<bool, Failure> {
    if !may_fit(large.events, large.key_bytes) {
        return Ok(false);
    }
    let mut bytes = 0;
    while fits(large.events, bytes) && !large.is_done() {
        let part = next_part(api, &mut large).await?;
        let comma = usize::from(bytes > 0);
        bytes += comma + text_of(api, &part).len();
    }
    Ok(fits(large.events, bytes))
}

/// Reads at least one change from history.
pub(super) async fn next_part(api: &MemberApi, large: &mut LargeRevision) -> Result<Vec<Event>, Failure> {
    let mut rest = large.clone();
    let changes;
    (changes, *large) = api.reads.on_thread(move || (rest.next(PART_BYTES), rest)).await?;
    // The client resumes before this revision, and learns then if it is compacted.
    changes.map_err(|error| {
        let text = format!("cannot read the changes of a large revision: {error}; resume the stream");
        Failure::new(Kind::Unavailable, text)
    })
}
