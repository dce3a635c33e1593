//! Large values, kept beside the tree, so that merges move only their keys.
//!
//! A flush gives each large value the next *number*, writes it to a value file ([`file`]), and puts a [`Pointer`] into the table.
//! Each file has a range of numbers. [`collect`] replaces files by smaller ones with the same numbers, so no pointer ever changes.
//! [`ahead`] keeps a range from waiting for each value, [`window`] from a system call for each, and [`hot`] from reading the same ones again.

pub(super) mod ahead;
pub(super) mod collect;
pub(super) mod file;
pub(super) mod hot;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use self::file::ValueFile;
use super::fault::Fault;
use super::layout::{u32_at, u64_at};
use crate::HEAD_BYTES;

/// Values from this size on are kept apart. Reading one costs up to four more system calls.
pub(super) const APART_BYTES_MIN: usize = 2048;

/// No record of the state machine begins like this. Any other value that looks like a pointer is itself kept apart.
const MAGIC: &[u8; 16] = b"\xff\xffkvorum-value\xff\xff";
const HEAD_AT: usize = 32;

/// What a table has in place of a value.
///
/// ```text
/// 0 magic | 16 number u64 | 24 length of the value u32 | 28 length of its record in the file u32 | 32 its first 32 bytes
/// ```
#[derive(Clone, Copy, Debug)]
pub(super) struct Pointer {
    pub number: u64,
    pub value_bytes: u32,
    pub record_bytes: u32,
}

impl Pointer {
    /// `None` if the bytes are the value itself.
    pub(super) fn decode(bytes: &[u8]) -> Option<Pointer> {
        (bytes.len() == HEAD_AT + HEAD_BYTES && bytes.starts_with(MAGIC)).then(|| Pointer {
            number: u64_at(bytes, 16),
            value_bytes: u32_at(bytes, 24),
            record_bytes: u32_at(bytes, 28),
        })
    }

    fn encode(self, value: &[u8]) -> Vec<u8> {
        let (value_bytes, record_bytes) = (self.value_bytes.to_le_bytes(), self.record_bytes.to_le_bytes());
        [
            MAGIC,
            &self.number.to_le_bytes()[..],
            &value_bytes,
            &record_bytes,
            &value[..HEAD_BYTES],
        ]
        .concat()
    }

    /// What the value takes in its file, with its entry in the index.
    pub(super) fn bytes_in_file(self) -> u64 {
        u64::from(self.record_bytes) + file::ENTRY_BYTES as u64
    }

    /// The first bytes of the value of an encoded pointer.
    pub(super) fn head(encoded: Bytes) -> Bytes {
        encoded.slice(HEAD_AT..)
    }
}

/// The value files at one moment.
#[derive(Clone, Default)]
pub(super) struct Values {
    /// By their first numbers.
    files: BTreeMap<u64, Arc<ValueFile>>,
    bytes: u64,
}

impl Values {
    /// These files without `retired`, and with `added`.
    pub(super) fn with(&self, retired: &[Arc<ValueFile>], added: &[Arc<ValueFile>]) -> Arc<Values> {
        let mut files = self.files.clone();
        for file in retired {
            files.remove(&file.listing.first);
        }
        files.extend(added.iter().map(|file| (file.listing.first, file.clone())));
        let bytes = files.values().map(|file| file.listing.bytes).sum();
        Arc::new(Values { files, bytes })
    }

    /// In the order of their numbers.
    pub(super) fn files(&self) -> impl ExactSizeIterator<Item = &Arc<ValueFile>> {
        self.files.values()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn file_of(&self, number: u64) -> Result<&Arc<ValueFile>, Fault> {
        let file = self.files.range(..=number).next_back().map(|(_, file)| file);
        file.ok_or_else(|| Fault::Corrupt(format!("no file has the value {number}")))
    }

    /// See [`ValueFile::request`].
    pub(super) fn request(&self, pointer: Pointer) -> Option<u64> {
        self.file_of(pointer.number).ok()?.request(pointer)
    }

    pub(super) fn read(&self, pointer: Pointer) -> Result<Bytes, Fault> {
        self.file_of(pointer.number)?.read(pointer, None, None)
    }
}
