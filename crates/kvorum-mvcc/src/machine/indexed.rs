//! Ranges of the applier, through the index of live keys. They cost one look-up per live key, however many old versions
//! and deleted keys lie between.

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};

use super::core::Core;
use crate::layout::corrupt;
use crate::store::{StoreError, View};

/// Number of keys that are taken from the index at once.
const KEYS_AT_ONCE: usize = if cfg!(test) { 3 } else { 64 };

impl<V: View> Core<V> {
    /// The number of keys in a range at a revision; `None` if the index does not know.
    pub(super) fn indexed_count(&self, range: &KeyRange, at: Revision) -> Option<u64> {
        Some(self.shared.keys.at(range, at, &self.life_changes)?.count(range) as u64)
    }

    /// The records of a range at a revision, in key order; `None` if the index does not know.
    pub(super) fn indexed(
        &self,
        range: &KeyRange,
        at: Revision,
    ) -> Option<impl Iterator<Item = Result<KeyValue, StoreError>>> {
        let portions = std::iter::successors(Some(self.first_keys(range, at)?), move |keys| {
            let rest = KeyRange {
                key: [&keys.get(KEYS_AT_ONCE - 1)?[..], &[0]].concat().into(),
                end: range.end.clone(),
            };
            Some(
                self.first_keys(&rest, at)
                    .expect("only the applier changes the index"),
            )
        });
        Some(portions.flatten().map(move |key| {
            let record = match at == self.state.revision {
                true => self.head(&key)?.into_live(),
                false => self.point_at(&key, at)?,
            };
            record.ok_or_else(|| corrupt("a live key has no record"))
        }))
    }

    fn first_keys(&self, range: &KeyRange, at: Revision) -> Option<Vec<Bytes>> {
        let keys = self.shared.keys.at(range, at, &self.life_changes)?;
        Some(
            keys.first(range, KEYS_AT_ONCE)
                .iter()
                .map(|(key, _)| Bytes::copy_from_slice(key))
                .collect(),
        )
    }
}
