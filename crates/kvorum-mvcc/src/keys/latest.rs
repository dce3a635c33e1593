//! What the index keeps for each key: its latest record without the value.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicI64, AtomicU32};

use bytes::Bytes;
use kvorum_model::{KeyValue, Revision};

/// A [`KeyValue`] without its key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The ID of the key's lease, or 0.
    pub lease: i64,
    /// The size of the value.
    pub value_bytes: usize,
}

impl Metadata {
    /// The metadata of a record.
    pub fn of(kv: &KeyValue) -> Self {
        Metadata {
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
            value_bytes: kv.value.len(),
        }
    }

    /// A record with this metadata and an empty value.
    pub fn without_value(&self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
            value: Bytes::new(),
        }
    }
}

/// A cell for [`Metadata`] that the applier overwrites while readers use the index.
///
/// It is a sequence lock with one writer. `mod_revision` is the sequence number: it is 0 during a write, and grows with
/// each write. A reader that meets a write does not retry, but reads the store.
#[derive(Debug, Default)]
pub(super) struct Latest {
    mod_revision: AtomicI64,
    create_revision: AtomicI64,
    lease: AtomicI64,
    version: AtomicU32,
    value_bytes: AtomicU32,
}

impl Latest {
    pub fn new(metadata: Metadata) -> Self {
        let latest = Latest::default();
        latest.set(Some(metadata));
        latest
    }

    /// Overwrites the cell. It becomes empty for `None`, and for a version that does not fit 32 bits.
    pub fn set(&self, metadata: Option<Metadata>) {
        self.mod_revision.store(0, Release);
        if let Some(metadata) = metadata
            && let Ok(version) = metadata.version.try_into()
            && let Ok(value_bytes) = metadata.value_bytes.try_into()
        {
            self.create_revision.store(metadata.create_revision, Release);
            self.lease.store(metadata.lease, Release);
            self.version.store(version, Release);
            self.value_bytes.store(value_bytes, Release);
            self.mod_revision.store(metadata.mod_revision, Release);
        }
    }

    /// The content, unless the cell is empty or the key has changed after `revision`.
    pub fn at(&self, revision: Revision) -> Option<Metadata> {
        let mod_revision = self.mod_revision.load(Acquire);
        let metadata = Metadata {
            mod_revision,
            create_revision: self.create_revision.load(Acquire),
            version: self.version.load(Acquire).into(),
            lease: self.lease.load(Acquire),
            value_bytes: self.value_bytes.load(Acquire) as usize,
        };
        let is_intact = self.mod_revision.load(Acquire) == mod_revision;
        (is_intact && (1..=revision).contains(&mod_revision)).then_some(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(n: i64) -> Metadata {
        Metadata {
            create_revision: n,
            mod_revision: n,
            version: n,
            lease: n,
            value_bytes: n as usize,
        }
    }

    #[test]
    fn a_reader_never_sees_parts_of_two_versions() {
        let latest = Latest::new(all(1));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (2..3_000_000).for_each(|n| latest.set(Some(all(n)))));
            while !writer.is_finished() {
                assert!(
                    latest
                        .at(Revision::MAX)
                        .is_none_or(|seen| seen == all(seen.version))
                );
            }
        });
    }

    #[test]
    fn newer_and_oversized_versions_are_not_returned() {
        let latest = Latest::new(all(7));
        assert_eq!((latest.at(6), latest.at(7)), (None, Some(all(7))));
        latest.set(Some(Metadata {
            version: 1 << 32,
            ..all(8)
        }));
        assert_eq!(latest.at(8), None);
    }
}
