//! Reads everything that a view retains.

use std::ops::Bound;
use std::path::PathBuf;

use kvorum_model::{EventKind, KeyValue, Revision};
use kvorum_store::{Store, StoreError, View};

use super::{Extras, Version};
use crate::layout::{
    DATA, corrupt, data_key, history_key, is_live, raw_key, read_change, read_record, record_sub,
    split_data_key,
};
use crate::leases::stored_leases;
use crate::read::ReadView;
use crate::records::prefixed;
use crate::retention::Retention;

/// One consistent state, for an export. Its methods may block, and keep the view from expiring.
pub trait Contents: Send {
    /// Everything but the versions.
    fn extras(&self) -> Result<Extras, StoreError>;

    /// The versions that the last compaction has left, with the deletions at its own revision. They come in no useful order.
    fn versions(&self) -> Box<dyn Iterator<Item = Result<Version, StoreError>> + '_>;

    /// The record of a put that [`Contents::versions`] has listed.
    fn record(&self, key: &[u8], revision: Revision) -> Result<KeyValue, StoreError>;

    /// Tells the store that the reader makes progress, although it reads nothing.
    fn renew(&self) {}

    /// A directory for temporary files, on the disk of the store.
    fn scratch_dir(&self) -> Option<PathBuf>;
}

impl<S: Store> Contents for ReadView<S> {
    fn extras(&self) -> Result<Extras, StoreError> {
        let published = self.shared().0;
        Ok(Extras {
            compacted: self.compacted(),
            leases: stored_leases(&published.view).collect::<Result<_, _>>()?,
            alarms: published.cluster.alarms.iter().copied().collect(),
            accounts: published.auth.accounts(),
        })
    }

    fn versions(&self) -> Box<dyn Iterator<Item = Result<Version, StoreError>> + '_> {
        let (view, compacted, newest) = (&self.shared().0.view, self.compacted(), self.revision());
        let mut retention = Retention::new(compacted);
        let mut stored = move |(key, record): (bytes::Bytes, bytes::Bytes)| {
            view.renew();
            let (prefix, revision) = split_data_key(&key)?;
            retention.begins(prefix);
            if revision > newest || !retention.keeps(revision, is_live(&record)?) {
                return Ok(None);
            }
            let sub = record_sub(&record)?;
            Ok(Some(match read_record(&key, &record)? {
                Some(kv) => Version::put(kv, sub),
                None => Version::deletion(raw_key(&key)?, revision, sub),
            }))
        };
        // Only the history has the deletions at the compaction. A watch may begin there.
        let deleted = |(key, record): (bytes::Bytes, bytes::Bytes)| {
            let change = read_change(&key, &record)?;
            let is_deletion = change.kind == EventKind::Delete;
            Ok(is_deletion.then(|| Version::deletion(change.key, change.main, change.sub)))
        };
        let at_compaction = view.range(
            Bound::Included(history_key(compacted, 0)),
            Bound::Excluded(history_key(compacted + 1, 0)),
        );
        let all = prefixed(view, &[DATA]).map(move |item| item.and_then(&mut stored));
        let all = all.chain(at_compaction.map(move |item| item.and_then(deleted)));
        Box::new(all.filter_map(Result::transpose))
    }

    fn record(&self, key: &[u8], revision: Revision) -> Result<KeyValue, StoreError> {
        let (view, stored) = (&self.shared().0.view, data_key(key, revision));
        view.renew();
        let kv = view.get(&stored)?.map(|record| read_record(&stored, &record));
        let kv = kv.transpose()?.flatten();
        kv.ok_or_else(|| corrupt("a listed version has no record"))
    }

    fn renew(&self) {
        self.shared().0.view.renew();
    }

    fn scratch_dir(&self) -> Option<PathBuf> {
        self.shared().0.view.scratch_dir()
    }
}
