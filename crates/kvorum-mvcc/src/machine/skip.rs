//! The name under which an operator can [skip](SkipEntry) an entry.

use bytes::Bytes;
use kvorum_model::SkipEntry;
use xxhash_rust::xxh3::Xxh3;

use super::{ApplyEntry, Payload};

impl ApplyEntry {
    /// The encoded command, where there is one.
    pub(super) fn command(&self) -> Option<&Bytes> {
        match &self.payload {
            Payload::Noop => None,
            Payload::Command(bytes) => Some(bytes),
            Payload::Config { context, .. } => (!context.is_empty()).then_some(context),
        }
    }

    /// The name that skips this entry, whose command is `command`.
    pub(super) fn skip_name(&self, command: &[u8]) -> SkipEntry {
        let mut hash = Xxh3::new();
        hash.update(&self.term.to_le_bytes());
        hash.update(command);
        SkipEntry {
            index: self.index,
            checksum: hash.digest() as u32,
        }
    }
}
