//! The newest state of each key that the batch has changed, and that is not in the store yet.
//!
//! Most batches never ask for it, so a write does nothing here. The first question reads the batch's writes up to then.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_store::StoreError;

use crate::cache::Head;
use crate::layout::{DATA, raw_key, read_record, split_data_key};
use crate::records::Write;

#[derive(Default)]
pub(super) struct Pending {
    heads: RefCell<BTreeMap<Bytes, Head>>,
    /// The number of writes that `heads` covers.
    covered: Cell<usize>,
}

impl Pending {
    /// The keys that `writes` change. Between two calls of [`Pending::clear`], `writes` may only grow.
    pub fn of(&self, writes: &[Write]) -> Ref<'_, BTreeMap<Bytes, Head>> {
        for (stored, record) in &writes[self.covered.replace(writes.len())..] {
            if let (DATA, Some(record)) = (stored[0], record) {
                let (key, head) = decode(stored, record).expect("the applier has just encoded it");
                self.heads.borrow_mut().insert(key, head);
            }
        }
        self.heads.borrow()
    }

    pub fn clear(&mut self) {
        *self = Pending::default();
    }
}

fn decode(stored: &Bytes, record: &Bytes) -> Result<(Bytes, Head), StoreError> {
    Ok(match read_record(stored, record)? {
        Some(kv) => (kv.key.clone(), Head::Live(kv)),
        None => (raw_key(stored)?, Head::Deleted(split_data_key(stored)?.1)),
    })
}
