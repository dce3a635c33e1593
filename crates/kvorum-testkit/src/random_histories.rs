//! Random pairs of histories, on which the old and the new comparisons of logs must agree.
#![allow(dead_code)]

use kvorum_model::history::TermMark;

#[derive(Clone, Default)]
pub struct Log {
    pub index: u64,
    pub term: u64,
    pub terms: Vec<(u64, u64)>,
    pub marks: Vec<TermMark>,
    terms_from: u64,
    marks_from: u64,
}

fn below(seed: &mut u64, bound: u64) -> u64 {
    *seed = seed
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*seed >> 33) % bound
}

impl Log {
    fn continued(&self, seed: &mut u64) -> Log {
        let mut log = self.clone();
        let bound = [1, 4, 30, 1_500][below(seed, 4) as usize];
        let always_commands = below(seed, 2) == 0;
        for _ in 0..below(seed, bound) {
            log.index += 1;
            let is_marked = log.marks.last().is_some_and(|mark| mark.term == log.term);
            if log.term == 0 || ((is_marked || !always_commands) && below(seed, 2) == 0) {
                log.term += 1 + below(seed, 2);
            } else if !is_marked && log.index >= log.marks_from {
                // With few hashes, marks often differ only in their index or term.
                log.marks.push(TermMark {
                    index: log.index,
                    term: log.term,
                    hash: 1 + below(seed, 3),
                });
            }
            if log.index >= log.terms_from && log.terms.last().is_none_or(|run| run.1 != log.term) {
                log.terms.push((log.index, log.term));
            }
        }
        log.terms.drain(..log.terms.len().saturating_sub(256));
        log.marks.drain(..log.marks.len().saturating_sub(256));
        log
    }

    /// Each index with its term and last mark, as far as they are known.
    pub fn entries(&self) -> impl Iterator<Item = (u64, u64, Option<TermMark>)> {
        (0..=self.index + 1).map(|index| {
            let terms = &self.terms[..self.terms.partition_point(|run| run.0 <= index)];
            let marks = &self.marks[..self.marks.partition_point(|mark| mark.index <= index)];
            (index, terms.last().map_or(0, |run| run.1), marks.last().copied())
        })
    }
}

/// Two logs with a common beginning. Some reach the feature levels for terms and marks late.
pub fn pair(mut seed: u64) -> (Log, Log) {
    let seed = &mut seed;
    let terms_from = below(seed, 2) * below(seed, 10);
    let marks_from = terms_from + below(seed, 2) * below(seed, 30);
    let shared = Log {
        terms_from,
        marks_from,
        ..Log::default()
    }
    .continued(seed);
    (shared.continued(seed), shared.continued(seed))
}
