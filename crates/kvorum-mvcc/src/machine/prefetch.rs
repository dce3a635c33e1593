//! Searches the keys of a batch before it is applied, while there is no index of live keys.
//!
//! Without the index, a put has to search every run of the store for its key's latest version. That is about ten blocks,
//! and after a start they may be on the disk. Entries must be applied in order, but their keys can be searched in any
//! order, and at the same time.
//!
//! No answer depends on this: a key that was not prefetched is searched when its entry is applied.

use bytes::Bytes;
use kvorum_model::{Command, LogEntry, RequestOp, Revision, TxnRequest};
use kvorum_store::{StoreError, View};

use super::ApplyEntry;
use super::core::{Core, cached_head, check_key};
use crate::cache::{Head, hash_of};
use crate::keys::Metadata;
use crate::read::point_at;

/// Maximum number of keys that are prefetched for one batch.
const KEYS_MAX: usize = 64 * 1024;

/// The state of a key before the batch. It has no value, because small puts can replace very large values.
pub(super) enum Prefetched {
    Live(Metadata),
    /// [`Head::Deleted`] or [`Head::Absent`].
    Missing(Head),
}

impl<V: View> Core<V> {
    /// Fills `prefetched` with the keys that `entries` may put. Nothing must be pending.
    pub(super) fn prefetch(&mut self, entries: &[ApplyEntry]) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        for command in entries.iter().filter_map(ApplyEntry::command) {
            match LogEntry::decode(command.clone()).map(|entry| entry.command) {
                Ok(Command::Put(put)) => keys.push(put.key),
                Ok(Command::Txn(txn)) => push_put_keys(txn, &mut keys),
                _ => {}
            }
        }
        keys.retain(|key| check_key(key).is_ok() && self.needs_search(key));
        keys.truncate(KEYS_MAX);
        // Neighbouring keys share blocks.
        keys.sort_unstable();
        keys.dedup();
        let (view, cache) = (&self.view, &self.shared.cache);
        let found = view.read_each(&keys, |key| {
            let version = point_at(view, key, Revision::MAX)?;
            Ok(match cached_head(cache, key, hash_of(key), version)? {
                Head::Live(kv) => Prefetched::Live(Metadata::of(&kv)),
                missing => Prefetched::Missing(missing),
            })
        })?;
        self.prefetched = keys.into_iter().zip(found).collect();
        Ok(())
    }

    fn needs_search(&self, key: &[u8]) -> bool {
        let hash = hash_of(key);
        self.filter.as_ref().is_none_or(|filter| filter.may_contain(hash))
            && self.latest(key).is_none()
            && self.shared.cache.get(key, hash, Revision::MAX).is_none()
    }
}

fn push_put_keys(txn: TxnRequest, keys: &mut Vec<Bytes>) {
    for op in txn.success.into_iter().chain(txn.failure) {
        match op {
            RequestOp::Put(put) => keys.push(put.key),
            RequestOp::Txn(nested) => push_put_keys(nested, keys),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
        }
    }
}
