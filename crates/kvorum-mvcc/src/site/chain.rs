//! A hash over all changes of keys, in order. Two sites with the same chain at a revision have the same history up to it.
//!
//! Only a cluster that has been a site keeps a chain. Checkpoints let it vouch for an older revision, so that a standby
//! can check each page before it applies any of it.
//!
//! ```text
//! m i            → the chain, written with every batch
//! m k | revision → its hash at that revision
//! ```

use std::ops::Bound;

use bytes::Bytes;
use kvorum_model::{Event, EventKind, KeyValue, Revision};
use kvorum_store::{StoreError, View};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::layout::META;
use crate::records::{Fields, Write, id_key};

/// The letters of its records.
pub(crate) const CHAIN: u8 = b'i';
pub(crate) const CHECKPOINT: u8 = b'k';
const CHAIN_KEY: Bytes = Bytes::from_static(&[META, CHAIN]);
/// A checkpoint follows the revision with which the changes reach this size.
pub(super) const CHECKPOINT_BYTES: u64 = if cfg!(test) { 1024 } else { 1 << 20 };
/// What a change counts beside its key and value.
const CHANGE_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    pub hash: u64,
    /// The size of the changes since the last checkpoint.
    bytes: u64,
}

/// The hash of the chain at a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub revision: Revision,
    pub hash: u64,
}

impl Chain {
    /// Of a deletion, `kv` has only the key and the revision.
    #[inline(never)] // most clusters have no chain
    pub fn add(&mut self, kind: EventKind, kv: &KeyValue) {
        let is_put = i64::from(kind == EventKind::Put);
        let numbers = [is_put, kv.mod_revision, kv.create_revision, kv.version, kv.lease];
        for part in [numbers.map(i64::to_le_bytes).as_flattened(), &kv.key, &kv.value] {
            self.hash = xxh3_64_with_seed(part, self.hash);
        }
        self.bytes += (CHANGE_BYTES + kv.key.len() + kv.value.len()) as u64;
    }

    /// The hash that these events would lead to.
    pub fn after(mut self, events: &[Event]) -> u64 {
        events.iter().for_each(|event| self.add(event.kind, &event.kv));
        self.hash
    }

    /// Call this after the last change of a revision.
    #[inline(never)]
    pub fn end_revision(&mut self, revision: Revision, writes: &mut Vec<Write>) {
        if self.bytes >= CHECKPOINT_BYTES {
            self.bytes = 0;
            writes.push((
                checkpoint_key(revision),
                Some(self.hash.to_le_bytes().to_vec().into()),
            ));
        }
    }

    pub fn load(view: &impl View) -> Result<Option<Chain>, StoreError> {
        let Some(record) = view.get(&CHAIN_KEY)? else {
            return Ok(None);
        };
        let mut fields = Fields(&record);
        let chain = Chain {
            hash: fields.u64()?,
            bytes: fields.u64()?,
        };
        fields.end().map(|()| Some(chain))
    }

    /// The write that stores this chain, or that there is none.
    pub fn record(chain: Option<Chain>) -> Write {
        let encode = |chain: Chain| [chain.hash, chain.bytes].map(u64::to_le_bytes).concat().into();
        (CHAIN_KEY, chain.map(encode))
    }
}

pub(crate) fn checkpoint_key(revision: Revision) -> Bytes {
    id_key(CHECKPOINT, revision as u64)
}

/// The checkpoints from a revision on.
pub(crate) fn checkpoints(
    view: &impl View,
    from: Revision,
) -> impl Iterator<Item = Result<Checkpoint, StoreError>> + '_ {
    let records = view.range(
        Bound::Included(checkpoint_key(from)),
        Bound::Excluded(checkpoint_key(Revision::MAX)),
    );
    records.map(|item| {
        let (key, record) = item?;
        Ok(Checkpoint {
            revision: Revision::from_be_bytes(Fields(&key[2..]).array()?),
            hash: Fields(&record).u64()?,
        })
    })
}
