//! Which records a compaction has left. A store may still hold others, which it drops later.

use kvorum_model::Revision;
use kvorum_store::StoreError;

use crate::layout::{DATA, HISTORY, is_live, split_data_key};

/// Applies the rule of a compaction to the versions of a store, which come key by key and newest first.
#[derive(Debug)]
pub(crate) struct Retention {
    compacted: Revision,
    prefix: Vec<u8>,
    /// Whether a version of this key at or below the compaction was seen.
    is_past: bool,
}

impl Retention {
    pub fn new(compacted: Revision) -> Retention {
        Retention {
            compacted,
            prefix: Vec::new(),
            is_past: false,
        }
    }

    /// Whether a read or a watch can still reach the next record of the store, of whatever kind. `record` may be only its beginning.
    pub fn keeps_record(&mut self, key: &[u8], record: &[u8]) -> Result<bool, StoreError> {
        Ok(match key {
            [DATA, ..] => {
                let (prefix, revision) = split_data_key(key)?;
                self.begins(prefix);
                self.keeps(revision, is_live(record)?)
            }
            [HISTORY, position @ ..] => *position >= self.compacted.to_be_bytes()[..],
            _ => true,
        })
    }

    /// Goes on after a record that was kept.
    pub fn resume_after(&mut self, key: &[u8]) {
        if let Ok((prefix, revision)) = split_data_key(key) {
            self.begins(prefix);
            self.is_past = revision <= self.compacted;
        }
    }

    /// Moves to the key with this prefix. Returns whether that is another key.
    pub fn begins(&mut self, prefix: &[u8]) -> bool {
        let is_new = prefix != self.prefix;
        if is_new {
            prefix.clone_into(&mut self.prefix);
            self.is_past = false;
        }
        is_new
    }

    /// Whether a read or a watch can still reach the next version of the key.
    pub fn keeps(&mut self, revision: Revision, is_live: bool) -> bool {
        revision > self.compacted || !std::mem::replace(&mut self.is_past, true) && is_live
    }
}
