//! Whether a log has an entry of another log, also after both have dropped the entry itself.
//!
//! Members, backups and sites all ask [`Summary::compare`]. Each of them decides for itself what follows if the answer is no
//! longer known. `docs/internals/design/histories.md` says what an answer proves.
//!
//! Invariant: a summary never answers [`Answer::HasAnother`] for an entry of its own history, however far it is behind or ahead.

use std::collections::BTreeMap;

/// The first command of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermMark {
    /// The index of its entry.
    pub index: u64,
    /// The term of its entry.
    pub term: u64,
    /// The hash of its envelope.
    pub hash: u64,
}

impl TermMark {
    /// How many marks a state keeps: the newest.
    pub const KEPT: usize = 256;

    /// The index from which the marks of a state, in ascending order, leave none out.
    pub fn complete_from(marks: &[TermMark]) -> u64 {
        // A state does not record whether it has dropped a mark, so a full list may have lost some.
        if marks.len() < TermMark::KEPT {
            0
        } else {
            marks[0].index
        }
    }
}

/// What a state keeps about the entries that it has applied.
///
/// `M` is the part of a [`TermMark`] that the other side has recorded. A peer sends all of it, a backup stores the index and the
/// hash, and a standby stores only the hash.
#[derive(Clone, Debug)]
pub struct Summary<M> {
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The term of the last applied entry.
    pub applied_term: u64,
    /// The recent terms, by their first known index.
    pub terms: BTreeMap<u64, u64>,
    /// The recent marks, by their index.
    pub marks: BTreeMap<u64, M>,
    /// The index from which `marks` leaves none out; `None` if there is no such index.
    pub marks_from: Option<u64>,
}

/// What another log says about its entry at some index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim<M> {
    /// The entry has this term.
    Term(u64),
    /// This is the last mark up to and including the entry, or there is none.
    Mark(Option<M>),
}

/// Whether a log has the entry that a [`Claim`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The log's entry fits the claim. Two histories may use the same term, so only term and mark together identify an entry.
    Has,
    /// The log has another entry at that index, or can only get another one.
    HasAnother,
    /// The log is not applied up to that index.
    NotYet,
    /// The entry is applied, but it is older than the terms or marks that the summary keeps.
    NoLongerKnown,
}

impl<M: Copy + PartialEq> Summary<M> {
    /// Compares this log with what another one claims about its entry at `index`.
    pub fn compare(&self, index: u64, claim: Claim<M>) -> Answer {
        if index > self.applied_index {
            return match claim {
                // Terms never fall, so the log cannot get an entry of an earlier term any more.
                Claim::Term(term) if term < self.applied_term => Answer::HasAnother,
                Claim::Term(_) | Claim::Mark(_) => Answer::NotYet,
            };
        }

        // Where no mark is left out, the absence of a mark is a fact too.
        let knows_marks = self.marks_from.is_some_and(|from| from <= index);
        let own = match claim {
            Claim::Term(_) => self.term_at(index).map(Claim::Term),
            Claim::Mark(_) => knows_marks.then(|| Claim::Mark(self.mark_at(index))),
        };
        match own {
            Some(own) if own == claim => Answer::Has,
            Some(_) => Answer::HasAnother,
            None => Answer::NoLongerKnown,
        }
    }

    /// The term of an applied entry, if it is still known.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.terms.range(..=index).next_back().map(|(_, term)| *term)
    }

    /// The last known mark up to and including an applied entry.
    pub fn mark_at(&self, index: u64) -> Option<M> {
        self.marks.range(..=index).next_back().map(|(_, mark)| *mark)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_testkit::Random;

    use super::*;

    /// An entry of a log that drops nothing. Its index is its place in the log, from 1 on.
    #[derive(Clone, Copy, Default)]
    struct Entry {
        term: u64,
        last_mark: Option<TermMark>,
    }

    /// Appends up to `entries_max` entries. Some terms are skipped, and some get no command.
    fn continued(log: &[Entry], entries_max: u64, random: &mut Random) -> Vec<Entry> {
        let mut log = log.to_vec();
        for _ in 0..random.between(1, entries_max) {
            let mut entry = log.last().copied().unwrap_or_default();
            if log.is_empty() || random.one_in(3) {
                entry.term += random.between(1, 2);
            } else if entry.last_mark.is_none_or(|mark| mark.term != entry.term) {
                entry.last_mark = Some(TermMark {
                    index: log.len() as u64 + 1,
                    term: entry.term,
                    hash: random.next(),
                });
            }
            log.push(entry);
        }
        log
    }

    fn summary_of(log: &[Entry]) -> Summary<TermMark> {
        let mut terms: Vec<(u64, u64)> = (1..).zip(log.iter().map(|entry| entry.term)).collect();
        terms.dedup_by_key(|(_, term)| *term);

        let mut marks: Vec<TermMark> = log.iter().filter_map(|entry| entry.last_mark).collect();
        marks.dedup();
        marks.drain(..marks.len().saturating_sub(TermMark::KEPT));

        Summary {
            applied_index: log.len() as u64,
            applied_term: log.last().unwrap().term,
            terms: terms.into_iter().rev().take(TermMark::KEPT).collect(),
            marks: marks.iter().map(|mark| (mark.index, *mark)).collect(),
            marks_from: Some(TermMark::complete_from(&marks)),
        }
    }

    /// The expected answer, from the entries themselves.
    fn answer_of_full_log(log: &[Entry], index: u64, claim: Claim<TermMark>) -> Answer {
        let rest = log.get(index as usize - 1..).unwrap_or_default();
        let Some(entry) = rest.first() else {
            let is_past = matches!(claim, Claim::Term(term) if log.iter().any(|entry| entry.term > term));
            return if is_past {
                Answer::HasAnother
            } else {
                Answer::NotYet
            };
        };

        let fact = |entry: &Entry| match claim {
            Claim::Term(_) => Claim::Term(entry.term),
            Claim::Mark(_) => Claim::Mark(entry.last_mark),
        };
        let newer = rest.windows(2).filter(|pair| fact(&pair[0]) != fact(&pair[1]));
        if newer.count() >= TermMark::KEPT {
            Answer::NoLongerKnown
        } else if fact(entry) == claim {
            Answer::Has
        } else {
            Answer::HasAnother
        }
    }

    fn claims(log: &[Entry]) -> impl Iterator<Item = (u64, Claim<TermMark>)> {
        (1..).zip(log).flat_map(|(index, entry)| {
            [
                (index, Claim::Term(entry.term)),
                (index, Claim::Mark(entry.last_mark)),
            ]
        })
    }

    #[test]
    fn summary_answers_as_the_full_log_does() {
        let mut counts = [0; 4];
        for seed in 0..kvorum_testkit::scaled(200) {
            let random = &mut Random::new(seed);
            let entries_max = if seed < 10 { 1_200 } else { 20 };
            let shared = continued(&[], entries_max, random);
            let own = continued(&shared, entries_max, random);
            let other = continued(&shared, entries_max, random);

            let summary = summary_of(&own);
            for (index, claim) in claims(&other) {
                let expected = answer_of_full_log(&own, index, claim);
                assert_eq!(
                    summary.compare(index, claim),
                    expected,
                    "seed {seed}: {claim:?} at {index}"
                );
                counts[expected as usize] += 1;
            }
        }
        assert!(!counts.contains(&0), "an answer never occurred: {counts:?}");
    }

    #[test]
    fn summary_never_contradicts_its_own_history() {
        for seed in 0..kvorum_testkit::scaled(20) {
            let random = &mut Random::new(seed);
            let behind = continued(&[], 2_000, random);
            let ahead = continued(&behind, 2_000, random);

            let summary = summary_of(&behind);
            for (index, claim) in claims(&ahead) {
                assert_ne!(summary.compare(index, claim), Answer::HasAnother, "seed {seed}");
            }
        }
    }
}
