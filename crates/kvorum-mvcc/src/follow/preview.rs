//! What an entry of a standby would do, read before it is applied. The backup and its restore need that.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_model::Revision;
use kvorum_store::{Store, StoreError};

use super::{Part, Parts, SiteStep, Step};
use crate::read::ReadView;
use crate::site::chain::Chain;

/// Whether a part only records the outcome of a call to the source, as a standby does every second. Such a part changes no key,
/// lease or user, but it may pass on the source's compaction and settings.
pub fn is_heartbeat(part: &Bytes) -> bool {
    let whole = Part::decode(part)
        .ok()
        .filter(|part| part.is_first && part.is_last);
    matches!(
        whole.and_then(|part| Step::decode(&part.piece).ok()),
        Some(
            Step::Contact { .. } | Step::Proof { .. } | Step::Trouble(_) | Step::Site(SiteStep::Complete(_))
        )
    )
}

/// The step that `part` completes if it is applied next; `None` if more parts follow, or if it is malformed or out of sequence.
///
/// # Errors
/// The store cannot be read.
pub fn next_step<S: Store>(view: &ReadView<S>, part: &Bytes) -> Result<Option<Step>, StoreError> {
    let (Ok(part), Some(following)) = (Part::decode(part), view.following()) else {
        return Ok(None);
    };
    let counts = part.after == following.sequence || part.orders() || part.begins();
    if !counts || !part.is_last {
        return Ok(None);
    }

    let bytes = Parts::load(&view.shared().0.view)?.add(part, &mut Vec::new());
    Ok(bytes.and_then(|bytes| Step::decode(&bytes).ok()))
}

/// A substitute for `part` that copies only the revisions up to `last`; `None` unless `part` completes a page that goes on from
/// this state. No later entry of the log may be applied after the substitute.
///
/// # Errors
/// The store cannot be read.
pub fn shorten_page<S: Store>(
    view: &ReadView<S>,
    part: &Bytes,
    last: Revision,
) -> Result<Option<Bytes>, StoreError> {
    let Some(Step::Site(SiteStep::Copy(mut changes))) = next_step(view, part)? else {
        return Ok(None);
    };
    // The new hash must not vouch for a page that the standby has rejected.
    let chain = Chain::load(&view.shared().0.view)?;
    let Some(chain) = chain.filter(|chain| chain.after(&changes.events) == changes.chain) else {
        return Ok(None);
    };

    changes.events.retain(|event| event.kv.mod_revision <= last);
    changes.authors.retain(|(revision, _)| *revision <= last);
    changes.chain = chain.after(&changes.events);
    let named: BTreeSet<i64> = changes.events.iter().map(|event| event.kv.lease).collect();
    changes.leases.retain(|(id, _)| named.contains(id));

    let whole = Part {
        after: Part::decode(part)?.after,
        is_first: true,
        is_last: true,
        piece: Step::Site(SiteStep::Copy(changes)).encode(),
    };
    Ok(Some(whole.encode()))
}

/// When the newest revision was written, in Unix ms. A site has this time from its primary.
pub fn last_write_ms<S: Store>(view: &ReadView<S>) -> Option<u64> {
    view.shared().0.times.of(view.revision())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_that_change_data_without_a_revision_are_no_heartbeats() {
        let check = |step: Step| is_heartbeat(&step.parts(0, 1024)[0]);
        assert!(check(Step::Contact {
            revision: 7,
            lag_ms: 1
        }));
        assert!(!check(Step::Leases {
            granted: vec![(1, 60)],
            ended: Vec::new()
        }));
        assert!(!check(Step::Promote(1, 7)));
    }
}
