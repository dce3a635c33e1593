//! What a member keeps about the source from one session to the next. None of it is replicated.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::continuity::Position;
use crate::pause::Pause;

/// Holds the source's position across restarts. It is not synced: a missing or damaged file only costs a hash.
const POSITION_FILE: &str = "source-position";
const POSITION_FORMAT: u8 = 1;

#[derive(Default)]
pub(crate) struct SourceNotes {
    pub hashes: Pause,
    pub snapshots: Pause,
    /// When etcd 3.4 was last asked for its accounts.
    pub guessed: Cell<Option<Instant>>,
    /// The duration of the last proof.
    pub proof_took: Cell<Duration>,
    /// The number of comparisons in a row with unequal hashes.
    pub differences: Cell<usize>,
    position: Cell<Option<Position>>,
    file: PathBuf,
}

impl SourceNotes {
    pub fn open(dir: &Path) -> SourceNotes {
        let file = dir.join(POSITION_FILE);
        let position = std::fs::read(&file).ok().and_then(|bytes| decode(&bytes));
        SourceNotes {
            position: Cell::new(position),
            file,
            ..SourceNotes::default()
        }
    }

    pub fn position(&self) -> Option<Position> {
        self.position.get()
    }

    pub fn set_position(&self, position: Position) {
        if self.position.replace(Some(position)) != Some(position)
            && let Err(error) = std::fs::write(&self.file, encode(position))
        {
            tracing::debug!(%error, "cannot write {}", self.file.display());
        }
    }
}

pub(crate) fn encode(position: Position) -> Vec<u8> {
    let mut bytes = vec![POSITION_FORMAT];
    bytes.extend(position.term.to_le_bytes());
    bytes.extend(position.index.to_le_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Position> {
    let number = |at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let position = Position {
        term: number(1)?,
        index: number(9)?,
    };
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_position_is_unknown() {
        let position = Position { term: 3, index: 70 };
        let bytes = encode(position);
        assert_eq!(decode(&bytes), Some(position));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None);
            assert_eq!(decode(&bytes[..at]), None);
        }
    }
}
