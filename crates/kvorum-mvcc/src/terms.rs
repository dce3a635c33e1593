//! In which terms the applied entries were written: what tells two histories apart when the entries are gone.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_store::StoreError;

use crate::layout::corrupt;
use crate::records::Fields;
use crate::state::TERMS_KEY;

/// Most runs that are kept: the newest.
const RUNS_MAX: usize = 256;

/// (first index, term) of each run of entries of one term, ascending; part of the replicated state.
///
/// Of the first run only a part may be known. It is empty below the feature level that brought it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms(Arc<VecDeque<(u64, u64)>>);

impl Terms {
    /// The term of an applied entry, if it is still known.
    pub fn at(&self, index: u64) -> Option<u64> {
        let after = self.0.partition_point(|(first, _)| *first <= index);
        Some(self.0.get(after.checked_sub(1)?)?.1)
    }

    /// The first index and the term of each run, ascending.
    pub fn runs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().copied()
    }

    /// Notes an entry that is applied; the write to make, if it begins a run.
    pub(crate) fn note(&mut self, index: u64, term: u64) -> Option<(Bytes, Option<Bytes>)> {
        if self.0.back().is_some_and(|(_, last)| *last == term) {
            return None;
        }
        let runs = Arc::make_mut(&mut self.0);
        runs.push_back((index, term));
        if runs.len() > RUNS_MAX {
            runs.pop_front();
        }
        let mut out = Vec::with_capacity(self.0.len() * 16);
        for (first, term) in self.runs() {
            out.extend_from_slice(&first.to_le_bytes());
            out.extend_from_slice(&term.to_le_bytes());
        }
        Some((TERMS_KEY, Some(out.into())))
    }

    pub(crate) fn decode(record: &[u8]) -> Result<Terms, StoreError> {
        let mut fields = Fields(record);
        let mut runs = VecDeque::with_capacity(record.len() / 16);
        while fields.end().is_err() {
            let run = (fields.u64()?, fields.u64()?);
            if runs
                .back()
                .is_some_and(|last: &(u64, u64)| last.0 >= run.0 || last.1 >= run.1)
            {
                return Err(corrupt("the terms of the applied entries are out of order"));
            }
            runs.push_back(run);
        }
        Ok(Terms(Arc::new(runs)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_runs_are_kept_and_read_back() {
        let mut terms = Terms::default();
        assert_eq!(terms.at(7), None);
        let mut record = None;
        for term in 1..=300 {
            record = terms.note(10 * term, term);
            assert_eq!(terms.note(10 * term + 1, term), None);
        }
        assert_eq!(terms.at(2_999), Some(299));
        assert_eq!(terms.at(u64::MAX), Some(300));
        let oldest = 301 - RUNS_MAX as u64;
        assert_eq!(terms.at(10 * oldest), Some(oldest));
        assert_eq!(terms.at(10 * oldest - 1), None);
        let (key, value) = record.unwrap();
        assert_eq!(key, TERMS_KEY);
        assert_eq!(Terms::decode(&value.unwrap()).unwrap(), terms);
    }
}
