//! Sorts all keys of a memtable at once. That takes a fraction of the time of inserting each into a tree.

use super::entries::{Entries, KeyId};
use crate::key_map::{HEAD_BYTES, Head, split};

/// The IDs in the order of their keys.
///
/// Keys are sorted by their first [`Head`]. Those with the same one are sorted by their next, and so on.
pub(super) fn ids(entries: &Entries) -> Vec<KeyId> {
    let mut all: Vec<(Head, KeyId)> = (0..entries.len() as KeyId).map(|id| (0, id)).collect();
    // Parts of `all` whose keys begin with so many equal bytes.
    let mut unsorted = vec![(0..all.len(), 0)];
    while let Some((part, common)) = unsorted.pop() {
        let mut start = part.start;
        let part = &mut all[part];
        for (head, id) in part.iter_mut() {
            *head = split(&entries.key(*id)[common..]).0;
        }
        // A stable sort keeps the runs of keys that were written in order.
        part.sort_by_key(|(head, _)| *head);
        // The keys are distinct, so those with equal heads go on after them.
        for equal in part.chunk_by(|a, b| a.0 == b.0) {
            if equal.len() > 1 {
                unsorted.push((start..start + equal.len(), common + HEAD_BYTES));
            }
            start += equal.len();
        }
    }
    all.into_iter().map(|(_, id)| id).collect()
}
