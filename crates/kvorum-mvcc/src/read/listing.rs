//! Ranges whose size is known before their values are read, so that a server can send an answer while it reads it.

use std::ops::ControlFlow;

use kvorum_model::{KeyRange, KeyValue, RangeRequest, Revision};
use kvorum_store::{Store, StoreError};

use super::answer::is_plain;
use super::{ReadError, ReadView, Source, check_bounds, check_revision, scan_at};
use crate::keys::Metadata;

/// Computes the encoded size of a record from the size of its key and its metadata, in bytes.
pub type Measure = fn(usize, &Metadata) -> usize;

type Visit<'a> = dyn FnMut(KeyValue) -> ControlFlow<()> + 'a;
type Read = dyn FnOnce(&mut Visit<'_>) -> Result<(), StoreError> + Send;

/// The answer to a range, with records that are not read yet. It keeps a view open, so read or drop it soon.
pub struct Listing {
    /// The number of keys in the range, regardless of the limit.
    pub count: i64,
    /// Whether the limit leaves records out.
    pub more: bool,
    /// The number of records.
    pub records: usize,
    /// The sum of the sizes of the records, according to the [`Measure`].
    pub bytes: usize,
    read: Box<Read>,
}

impl Listing {
    /// Visits the records in key order, until `visit` breaks.
    pub fn read(self, mut visit: impl FnMut(KeyValue) -> ControlFlow<()>) -> Result<(), StoreError> {
        (self.read)(&mut visit)
    }
}

impl<S: Store> ReadView<S> {
    /// Measures the answer to a validated request. Returns `None` if the request is for a single key, sorts, filters, only
    /// counts, or asks for only the keys of an older revision.
    pub fn list(&self, request: &RangeRequest, measure: Measure) -> Result<Option<Listing>, ReadError> {
        let (range, keys_only) = (request.range.clone(), request.keys_only);
        check_bounds(&range)?;
        let at =
            check_revision(request.revision, self.revision(), self.compacted())?.unwrap_or(self.revision());
        if range.is_point() || !is_plain(request) {
            return Ok(None);
        }
        if keys_only && at < self.revision() {
            // Each key that has changed since would be read from the store twice.
            return Ok(None);
        }

        let (mut bytes, mut records) = (0, 0);
        let is_at_limit = |records| request.limit > 0 && records == request.limit.unsigned_abs() as usize;
        self.each_metadata(&range, at, |key_bytes, mut metadata| {
            if keys_only {
                metadata.value_bytes = 0;
            }
            bytes += measure(key_bytes, &metadata);
            records += 1;
            break_if(is_at_limit(records))
        })?;
        let count = match is_at_limit(records) {
            true => self.count_keys(&range, at)?,
            false => records as u64,
        };

        let view = self.clone();
        let read = move |visit: &mut Visit<'_>| {
            let mut left = records;
            let each = if keys_only {
                Self::each_without_value
            } else {
                Self::each
            };
            each(&view, &range, Some(at), &mut |found| {
                let kv = if keys_only {
                    found.without_value()?
                } else {
                    found.into_kv()?
                };
                left -= 1;
                Ok(break_if(visit(kv).is_break() || left == 0))
            })
        };
        Ok(Some(Listing {
            count: count as i64,
            more: (records as u64) < count,
            records,
            bytes,
            read: Box::new(read),
        }))
    }

    /// Visits the size of the key and the metadata of each record, until `visit` breaks off. Where the index does not cover
    /// the revision, a walk over the store finds them without opening the value files.
    fn each_metadata(
        &self,
        range: &KeyRange,
        at: Revision,
        mut visit: impl FnMut(usize, Metadata) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let unindexed = self.each_portion(range, at, |keys| {
            for (key, indexed) in keys.iter() {
                if visit(key.len(), self.metadata(key, indexed, at)?).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let Some(rest) = unindexed else {
            return Ok(());
        };
        for found in scan_at(self.store_view(), &rest, at) {
            let (key, metadata) = found?.metadata()?;
            if visit(key.len(), metadata).is_break() {
                break;
            }
        }
        Ok(())
    }
}

pub(super) fn break_if(is_done: bool) -> ControlFlow<()> {
    match is_done {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}
