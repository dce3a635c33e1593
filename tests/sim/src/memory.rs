//! The invariant for memory: what an applier holds does not grow with what its entries touch.

use kvorum_model::Reply;
use kvorum_mvcc::{Applied, RevisionEvents};

use crate::profile::Profile;

/// The memory limit of each applier, in bytes.
pub(crate) const APPLIER_BYTES: usize = 2048;
/// What a reply takes without records, at most, in bytes.
const REPLY_BYTES: usize = 64;

/// Checks the answers and the previous records that a batch of `entry_bytes` has left in memory.
pub(crate) fn check_applier(
    profile: &Profile,
    entry_bytes: usize,
    replies: &[Applied],
    revisions: &[RevisionEvents],
) -> Result<(), String> {
    let records = |applied: &Applied| Reply::encoded_len(&applied.result).saturating_sub(REPLY_BYTES);
    let events = revisions.iter().flat_map(|revision| revision.events.iter());
    let previous = events.filter_map(|event| Some(event.prev_kv.as_ref()?.value.len()));
    let held = replies.iter().map(records).chain(previous).sum::<usize>();
    // A batch may be applied in two slices. In each, answers and previous records may pass the limit by one record, and an
    // answer from a session's outcome does not count.
    let allowed = entry_bytes + 4 * (APPLIER_BYTES + profile.value_bytes_max as usize) + APPLIER_BYTES;
    match held <= allowed {
        true => Ok(()),
        false => Err(format!(
            "the applier holds {held} bytes of records for {entry_bytes} bytes of entries; its limit allows {allowed}"
        )),
    }
}
