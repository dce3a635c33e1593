//! A hash of the first command of each term: what tells two histories apart that have the same terms at the same indexes.
//!
//! Old copies of a majority's disks elect a leader for a term that has had one. Each command names the process that proposed
//! it by a random number, so the two runs of that term begin with different commands.

use std::sync::Arc;

use kvorum_model::history::TermMark;
use kvorum_store::{StoreError, View};
use xxhash_rust::xxh3::xxh3_64;

use crate::records::{Fields, Write};
use crate::state::TERM_MARKS_KEY;

/// The marks in ascending order; part of the replicated state. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct TermMarks(Arc<Vec<TermMark>>);

impl TermMarks {
    pub fn load(view: &impl View) -> Result<TermMarks, StoreError> {
        TermMarks::decode(&view.get(&TERM_MARKS_KEY)?.unwrap_or_default())
    }

    pub fn decode(record: &[u8]) -> Result<TermMarks, StoreError> {
        let mut fields = Fields(record);
        let mut marks = Vec::new();
        while fields.end().is_err() {
            marks.push(TermMark {
                index: fields.u64()?,
                term: fields.u64()?,
                hash: fields.u64()?,
            });
        }
        Ok(TermMarks(Arc::new(marks)))
    }

    pub fn all(&self) -> &[TermMark] {
        &self.0
    }

    /// Whether the next command of this term is its first.
    pub fn lacks(&self, term: u64) -> bool {
        self.0.last().is_none_or(|mark| mark.term != term)
    }

    /// Marks a term with its first command, and returns the write to make.
    #[cold]
    pub fn add(&mut self, index: u64, term: u64, envelope: &[u8]) -> Write {
        let marks = Arc::make_mut(&mut self.0);
        if marks.len() >= TermMark::KEPT {
            marks.remove(0);
        }
        let hash = xxh3_64(envelope);
        marks.push(TermMark { index, term, hash });
        let numbers = marks.iter().flat_map(|mark| [mark.index, mark.term, mark.hash]);
        (TERM_MARKS_KEY, Some(numbers.flat_map(u64::to_le_bytes).collect()))
    }
}
