//! The [`Note`]s of a cluster: one of each kind, in the record `m o | kind`.
//!
//! Notes stay through snapshots and a forced new cluster. A restored cluster has other members, and begins without notes.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_model::Note;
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

    /// Stores a note, unless the present one of its kind is newer.
    pub(crate) fn set(&mut self, note: Note, writes: &mut Vec<Write>) {
        if self.get(note.kind()).is_none_or(|present| note.replaces(present)) {
            writes.push((key_of(note.kind()), Some(note.encode())));
            self.0.insert(note.kind(), note);
        }
    }

    /// The keys of all records.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Bytes> {
        self.0.keys().copied().map(key_of)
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

fn key_of(kind: u8) -> Bytes {
    Bytes::copy_from_slice(&[META, NOTE, kind])
}
