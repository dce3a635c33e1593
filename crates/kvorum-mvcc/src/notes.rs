//! The [`Note`]s of a cluster: one of each kind, in the record `m o | kind`.
//!
//! Notes stay through snapshots and a forced new cluster. A restored cluster has other members, and keeps only the quotas.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_model::{Note, Quotas};
use kvorum_store::{StoreError, View};

use crate::layout::{META, corrupt};
use crate::records::{Write, prefixed};

const NOTE: u8 = b'o';

/// The note of each kind that counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes(BTreeMap<u8, Note>);

impl Notes {
    /// The note of a kind, such as [`Note::SIZE`].
    pub fn get(&self, kind: u8) -> Option<&Note> {
        self.0.get(&kind)
    }

    /// The quotas that an operator has set.
    pub fn quotas(&self) -> Quotas {
        match self.get(Note::QUOTAS) {
            Some(Note::Quotas(quotas)) => *quotas,
            _ => Quotas::default(),
        }
    }

    /// Stores a note, unless the present one of its kind is newer.
    pub(crate) fn set(&mut self, note: Note, writes: &mut Vec<Write>) {
        if self.get(note.kind()).is_none_or(|present| note.replaces(present)) {
            writes.push((key_of(note.kind()), Some(note.encode())));
            self.0.insert(note.kind(), note);
        }
    }

    /// The notes that a restored cluster keeps.
    pub(crate) fn restored(&self) -> Notes {
        let mut notes = self.clone();
        notes.0.retain(|kind, _| survives_restore(*kind));
        notes
    }

    /// The keys of the records that a restore erases.
    pub(crate) fn erased_keys(&self) -> impl Iterator<Item = Bytes> {
        self.0
            .keys()
            .copied()
            .filter(|kind| !survives_restore(*kind))
            .map(key_of)
    }

    pub(crate) fn load(view: &impl View) -> Result<Notes, StoreError> {
        let mut notes = BTreeMap::new();
        for item in prefixed(view, &[META, NOTE]) {
            let (key, record) = item?;
            let note = Note::decode(record).map_err(|_| corrupt("a note's record"))?;
            if key != key_of(note.kind()) {
                return Err(corrupt("a note's record has the key of another kind"));
            }
            notes.insert(note.kind(), note);
        }
        Ok(Notes(notes))
    }
}

fn survives_restore(kind: u8) -> bool {
    kind == Note::QUOTAS
}

fn key_of(kind: u8) -> Bytes {
    Bytes::copy_from_slice(&[META, NOTE, kind])
}

#[cfg(test)]
mod tests {
    use kvorum_model::{ClusterSize, Content, LogEntry, Origin};
    use kvorum_store::{MemStore, Store};

    use super::*;
    use crate::{ApplyEntry, Options, Payload, StateMachine};

    #[test]
    fn first_of_two_concurrent_quotas_counts_and_survives_a_restore() {
        let quotas = |soft_quota_bytes| {
            Note::Quotas(Quotas {
                changes: 1,
                quota_bytes: Some(10),
                soft_quota_bytes,
            })
        };
        let size = Note::Size(ClusterSize {
            changes: 1,
            members: 3,
        });
        let mut machine = StateMachine::open(MemStore::lazy(), Options::default()).unwrap();
        for (index, note) in (1..).zip([size, quotas(8), quotas(9)]) {
            let payload = Payload::Command(LogEntry::new(Origin::default(), Content::Note(note)).encode());
            machine
                .apply(&[ApplyEntry {
                    index,
                    term: 1,
                    payload,
                }])
                .unwrap();
        }
        machine.found_anew(Bytes::new()).unwrap();

        let expected = Notes([(Note::QUOTAS, quotas(8))].into());
        assert_eq!(*machine.cluster().notes(), expected);
        assert_eq!(Notes::load(&machine.store().view()).unwrap(), expected);
    }
}
