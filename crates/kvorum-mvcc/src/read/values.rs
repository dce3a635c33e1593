//! Answers that are larger than memory: their records have the sizes of their values, and the values are read one by one.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{Error, KeyRange, KeyValue, Revision};
use kvorum_store::{Store, StoreError};

use super::{Found, ReadError, Reader, Source, Visit};

type ReadVersion = dyn Fn(&[u8], Revision) -> Result<Option<KeyValue>, StoreError> + Send + Sync;

/// Reads the values of an answer that has [placeholders](crate::Unread::read_with_placeholders). It keeps no view open.
#[derive(Clone)]
pub struct Values(Arc<ReadVersion>);

impl std::fmt::Debug for Values {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Values")
    }
}

impl Values {
    pub(crate) fn new<S: Store>(reader: Reader<S>) -> Self {
        Values(Arc::new(move |key, revision| {
            reader.view().version(key, revision)
        }))
    }

    /// The size of the value that a placeholder stands for. An empty value stands for itself.
    pub fn bytes_of(placeholder: &[u8]) -> usize {
        placeholder.try_into().map_or(0, u32::from_le_bytes) as usize
    }

    /// The value of a record with a placeholder. May block.
    ///
    /// # Errors
    /// The store fails, or a compaction has removed the version meanwhile.
    pub fn read(&self, key: &[u8], mod_revision: Revision) -> Result<Bytes, ReadError> {
        Ok((self.0)(key, mod_revision)?.ok_or(Error::Compacted)?.value)
    }
}

/// A state whose records have placeholders for their values.
pub(crate) struct WithPlaceholders<'a, S>(pub &'a S);

fn with_placeholder(kv: KeyValue) -> KeyValue {
    let size = u32::try_from(kv.value.len()).expect("a value is smaller than its entry");
    // One copy for both: the key may be a slice of a block of the store.
    let placeholder = &size.to_le_bytes()[..if size == 0 { 0 } else { 4 }];
    let mut key = Bytes::from([&kv.key, placeholder].concat());
    let value = key.split_off(kv.key.len());
    KeyValue { key, value, ..kv }
}

impl<S: Source> Source for WithPlaceholders<'_, S> {
    fn revision(&self) -> Revision {
        self.0.revision()
    }

    fn compacted(&self) -> Revision {
        self.0.compacted()
    }

    fn live_keys(&self) -> u64 {
        self.0.live_keys()
    }

    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64> {
        self.0.count(range, at)
    }

    fn count_by_reading(&self, range: &KeyRange, at: Option<Revision>) -> Result<Option<u64>, StoreError> {
        self.0.count_by_reading(range, at)
    }

    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        Ok(self.0.point(key, at)?.map(with_placeholder))
    }

    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.0.each(range, at, &mut |found| {
            visit(Found::Known(with_placeholder(found.into_kv()?)))
        })
    }

    fn each_without_value(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.0.each_without_value(range, at, visit)
    }
}
