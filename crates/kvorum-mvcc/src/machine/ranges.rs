//! The applier's state as a [`Source`]. The current state includes the changes that the current entry has made so far.
//!
//! With the index of live keys, a range costs one look-up per live key, however many old versions and deleted keys lie
//! between. Without it, a range walks over the store.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::{StoreError, View};

use super::core::Core;
use super::gaps::LiveScan;
use crate::cache::hash_of;
use crate::layout::{corrupt, read_record};
use crate::read::{Found, Source, Visit, newest, scan_at};

impl<V: View> Core<V> {
    fn each_record(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        needs_values: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let (keys, revision) = (&self.shared.keys, at.unwrap_or(Revision::MAX));
        let unindexed = keys.each_portion(range, revision, &self.life_changes, |keys| {
            for (key, metadata) in keys.iter() {
                let key = Bytes::copy_from_slice(key);
                let record = match metadata.filter(|_| !needs_values) {
                    Some(metadata) => Some(metadata.without_value(key)),
                    None => self.point(&key, at)?,
                };
                let record = record.ok_or_else(|| corrupt("a live key has no record"))?;
                if visit(Found::Known(record))?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        match (unindexed, at) {
            (None, _) => Ok(()),
            (Some(rest), None) => {
                let heads = self.pending();
                let pending = heads
                    .range(rest.key.clone()..)
                    .take_while(|(key, _)| rest.contains(key));
                let over = pending.map(|(key, head)| Ok((key.clone(), head.clone().into_live())));
                let stored =
                    |visit: &mut Visit<'_>| visit_all(LiveScan::new(&self.view, &self.gaps, &rest), visit);
                crate::read::merge(stored, over, visit)
            }
            (Some(rest), Some(at)) => {
                self.assert_view_holds(at);
                visit_all(scan_at(&self.view, &rest, at), visit)
            }
        }
    }

    fn assert_view_holds(&self, at: Revision) {
        assert!(
            at <= self.view_revision,
            "the batch is written before a revision in it is read"
        );
    }
}

fn visit_all(
    records: impl Iterator<Item = Result<Found, StoreError>>,
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    for found in records {
        if visit(found?)?.is_break() {
            break;
        }
    }
    Ok(())
}

impl<V: View> Source for Core<V> {
    /// For the check of revisions: etcd takes the state before the transaction.
    fn revision(&self) -> Revision {
        self.state.revision
    }

    fn compacted(&self) -> Revision {
        self.state.compacted
    }

    fn live_keys(&self) -> u64 {
        self.state.live_keys
    }

    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64> {
        let at = at.unwrap_or(Revision::MAX);
        Some(self.shared.keys.at(range, at, &self.life_changes)?.count(range) as u64)
    }

    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        let Some(at) = at else {
            return Ok(self.head(key)?.into_live());
        };
        self.assert_view_holds(at);
        let indexed = || self.shared.keys.latest(key, at);
        match newest(&self.view, key, at, hash_of(key), self.filter.as_deref(), indexed)? {
            Some((stored, record)) => read_record(&stored, &record),
            None => Ok(None),
        }
    }

    fn point_without_value(&self, key: &Bytes) -> Result<Option<KeyValue>, StoreError> {
        Ok(self.head_without_value(key)?.into_live())
    }

    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.each_record(range, at, true, visit)
    }

    fn each_without_value(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.each_record(range, at, false, visit)
    }
}
