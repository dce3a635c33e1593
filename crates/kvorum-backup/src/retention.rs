//! Removes what no kept moment needs.
//!
//! The *anchor* is the newest complete base that is at least as old as the oldest moment to keep. Older bases go, and then the
//! changes up to the anchor. So after any part of the deletions, each base that is complete still has its changes.

use crate::ledger::BaseId;
use crate::names::{Base, Piece};
use crate::{Archive, Catalog, Error};

/// An upload that has not ended after this much cluster time was given up, in ms.
const ABANDONED_MS: u64 = 24 * 3_600_000;

/// `now_ms` is cluster time. A `keep_ms` of 0 keeps all moments. A `doubted` base is no anchor: its moments may need the one before.
pub(crate) fn remove_old(
    archive: &Archive,
    catalog: &Catalog,
    doubted: &[BaseId],
    now_ms: u64,
    keep_ms: u64,
) -> Result<(), Error> {
    let complete = || {
        catalog
            .spans()
            .iter()
            .flat_map(|span| &span.bases)
            .map(|(base, _)| base)
    };
    let oldest_ms = now_ms.checked_sub(keep_ms).filter(|_| keep_ms > 0);
    let anchor =
        complete().rfind(|base| Some(base.point.cluster_ms) <= oldest_ms && !doubted.contains(&base.id()));
    let anchor = anchor.map_or(0, |base| base.point.index);
    let newest = complete().next_back();
    let is_abandoned = |base: &Base| {
        newest.is_some_and(|newest| base.point.index < newest.point.index)
            || base.point.cluster_ms.saturating_add(ABANDONED_MS) < now_ms
    };
    let (mut ends, mut rest) = (Vec::new(), Vec::new());
    for (base, pieces) in &catalog.bases {
        // One that has lost a part stays as long as a complete one would: the part may come back.
        let has_ended = pieces.keys().any(|piece| matches!(piece, Piece::End { .. }));
        if base.point.index < anchor || !has_ended && is_abandoned(base) {
            for piece in pieces.keys() {
                let names = if matches!(piece, Piece::End { .. }) {
                    &mut ends
                } else {
                    &mut rest
                };
                names.push(base.name(*piece));
            }
        }
    }
    let changes = catalog.changes.keys().filter(|changes| changes.last <= anchor);
    rest.extend(changes.map(|changes| changes.name()));
    // This comes first, because a location may refuse deletions.
    archive.location.objects.tidy(archive.cluster());
    for earlier in &archive.predecessors {
        archive.location.objects.tidy(&earlier.cluster);
    }
    archive.delete(&ends)?;
    archive.delete(&rest)?;
    // Until this cluster has a sound base, its predecessors may be all that can be restored.
    if keep_ms > 0 && complete().any(|base| !doubted.contains(&base.id())) {
        archive.remove_predecessors(now_ms, keep_ms)?;
    }
    Ok(())
}
