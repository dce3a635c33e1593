//! Ranges whose size is known before their values are read, so that a server can send an answer while it reads it.

use std::ops::ControlFlow;

use kvorum_model::{KeyValue, RangeRequest};
use kvorum_store::{Store, StoreError};

use super::answer::is_plain;
use super::{ReadError, ReadView, Source, check_bounds, check_revision};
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
    /// Measures the answer to a validated request with the index of live keys. Returns `None` if the request sorts,
    /// filters, only counts, or asks for only the keys of an older revision, or if the index does not cover it.
    pub fn list(&self, request: &RangeRequest, measure: Measure) -> Result<Option<Listing>, ReadError> {
        let (range, keys_only) = (request.range.clone(), request.keys_only);
        check_bounds(&range)?;
        let at =
            check_revision(request.revision, self.revision(), self.compacted())?.unwrap_or(self.revision());
        if keys_only && at < self.revision() {
            // Each key that has changed since would be read from the store twice.
            return Ok(None);
        }
        let Some(count) = self.count(&range, Some(at)).filter(|_| is_plain(request)) else {
            return Ok(None);
        };
        let records = match request.limit {
            ..=0 => count,
            limit => count.min(limit.unsigned_abs()),
        } as usize;
        let (mut bytes, mut left) = (0, records);
        let unindexed = self.each_portion(&range, at, |keys| {
            for (key, indexed) in keys.iter().take(left) {
                let mut metadata = self.metadata(key, indexed, at)?;
                if keys_only {
                    metadata.value_bytes = 0;
                }
                bytes += measure(key.len(), &metadata);
                left -= 1;
            }
            Ok(break_if(left == 0))
        })?;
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
        Ok(unindexed.is_none().then(|| Listing {
            count: count as i64,
            more: (records as u64) < count,
            records,
            bytes,
            read: Box::new(read),
        }))
    }
}

pub(super) fn break_if(is_done: bool) -> ControlFlow<()> {
    match is_done {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    }
}
