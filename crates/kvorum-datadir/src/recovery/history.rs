//! Whether one copy of a cluster's state has writes that another one lacks.
//!
//! Revisions cannot tell: old disks give them out a second time, and a recovery makes them jump. Indexes, terms and marks go on
//! across recoveries, so the copies are compared by their logs. `docs/internals/design/histories.md` says what that proves.

use std::collections::BTreeMap;
use std::fmt;

use kvorum_backup::{Tip, time_text};
use kvorum_model::history::{Answer, Claim, Summary, TermMark};
use kvorum_mvcc::follow::preview::last_write_ms;
use kvorum_mvcc::{LsmStore, ReadView};
use serde::{Deserialize, Serialize};

/// The end of the applied log of a member, a backup or a snapshot, and what is known of the entries before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub cluster: u128,
    pub index: u64,
    pub term: Option<u64>,
    pub revision: i64,
    /// When that revision was written, in Unix ms.
    pub(crate) written_ms: Option<u64>,
    /// The recent terms, by their first known index.
    pub(crate) terms: BTreeMap<u64, u64>,
    /// The hashes of the recent marks, by their index.
    pub(crate) marks: BTreeMap<u64, u64>,
    /// The index from which `marks` leaves none out.
    pub(crate) marks_from: Option<u64>,
}

/// Whether one history has writes of keys that another one lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surplus {
    None,
    Some,
    Unknown,
}

impl History {
    pub fn of(view: &ReadView<LsmStore>, cluster: u128) -> History {
        let (term, index) = view.applied();
        let marks = view.term_marks();
        History {
            cluster,
            index,
            term: Some(term),
            revision: view.revision(),
            written_ms: last_write_ms(view),
            terms: view.terms().runs().collect(),
            marks: marks.iter().map(|mark| (mark.index, mark.hash)).collect(),
            marks_from: Some(TermMark::complete_from(marks)),
        }
    }

    pub fn of_backup(cluster: u128, tip: &Tip) -> History {
        History {
            cluster,
            index: tip.point.index,
            term: tip.term,
            revision: tip.point.revision,
            written_ms: tip.written_ms,
            terms: tip.term.iter().map(|term| (tip.point.index, *term)).collect(),
            marks: tip.mark.iter().map(|mark| (mark.index, mark.hash)).collect(),
            marks_from: tip.mark.map(|mark| mark.index),
        }
    }

    /// Whether the log of `other` has all entries of this one; `None` if there is no proof either way.
    pub fn is_within(&self, other: &History) -> Option<bool> {
        if self.index > other.index || self.revision > other.revision {
            return Some(false);
        }
        let log = Summary {
            applied_index: other.index,
            applied_term: other.term.unwrap_or(0),
            terms: other.terms.clone(),
            marks: other.marks.clone(),
            marks_from: other.marks_from,
        };
        // A backup may not know its very last mark, so the claim is only about the entry of the known one.
        let mark = self.marks.last_key_value();
        let by_mark = mark.map(|(index, hash)| log.compare(*index, Claim::Mark(Some(*hash))));
        let by_term = self.term.map(|term| log.compare(self.index, Claim::Term(term)));
        // Old disks share the earlier marks and use the next term again, so only the last mark is a proof.
        let has_same_last_mark = other.marks.range(..=self.index).next_back() == mark;
        match (by_term, by_mark) {
            (Some(Answer::HasAnother), _) | (_, Some(Answer::HasAnother)) => Some(false),
            (Some(Answer::Has), Some(Answer::Has)) if has_same_last_mark => Some(true),
            // Data from earlier versions has no marks, but old disks and unrelated clusters use the same terms.
            (Some(Answer::Has), None)
                if self.cluster == other.cluster && log.mark_at(self.index).is_none() =>
            {
                Some(true)
            }
            _ => None,
        }
    }

    /// The number of revisions since `earlier`, if this is a later state of the same cluster and the same log.
    pub fn writes_since(&self, earlier: &History) -> Option<i64> {
        let is_continued = self.cluster == earlier.cluster && earlier.is_within(self) == Some(true);
        is_continued.then(|| self.revision - earlier.revision)
    }

    pub fn writes_beyond(&self, other: &History) -> Surplus {
        // Logs also diverge by entries that write no key, such as those of an election.
        let has_same_last_write = self.written_ms.is_some()
            && (self.revision, self.written_ms) == (other.revision, other.written_ms);
        let is_blank = self.revision <= 1;
        if is_blank
            || has_same_last_write
            || self.is_within(other) == Some(true)
            || self.writes_since(other) == Some(0)
        {
            Surplus::None
        } else if self.cluster == other.cluster && self.revision > other.revision {
            // Wherever the logs part, the other one has made fewer writes since. The opposite order proves nothing.
            Surplus::Some
        } else {
            Surplus::Unknown
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {}", self.revision)?;
        self.written_ms
            .map_or(Ok(()), |ms| write!(f, " (last write {})", time_text(ms)))
    }
}

#[cfg(any(test, feature = "testing"))]
impl History {
    /// A cluster before its first election.
    pub fn blank(cluster: u128) -> History {
        History {
            cluster,
            revision: 1,
            marks_from: Some(0),
            ..History::default()
        }
    }

    /// The history after one more term, in which the process `leader` has made so many writes.
    pub fn then(&self, leader: u64, writes: u64) -> History {
        let mut next = self.clone();
        let term = self.term.unwrap_or(0) + 1;
        next.term = Some(term);
        next.terms.insert(self.index + 1, term);
        next.marks.insert(self.index + 2, leader);
        next.index += 2 + writes;
        next.revision += writes as i64;
        if writes > 0 {
            next.written_ms = Some(1000 * leader + writes);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shared_log_or_last_write_proves_that_nothing_is_lost() {
        let common = History::blank(1).then(1, 5);
        let later = common.then(2, 20);
        let mut successor = common.then(3, 0);
        successor.cluster = 2;
        successor.revision += 1_000_000;
        let mut forgetful = later.clone();
        forgetful.terms.pop_first();
        let mut unmarked = later.clone();
        unmarked.marks.clear();
        let mut without_last_mark = later.clone();
        without_last_mark.marks.pop_last();

        for (case, own, other, expected) in [
            ("earlier", &common, &later, Surplus::None),
            ("later", &later, &common, Surplus::Some),
            (
                "two elections",
                &common.then(2, 0),
                &common.then(3, 0),
                Surplus::None,
            ),
            (
                "old disks, fewer writes",
                &later,
                &common.then(3, 1),
                Surplus::Some,
            ),
            (
                "old disks, as many writes",
                &later,
                &common.then(3, 20),
                Surplus::Unknown,
            ),
            (
                "old disks, more writes",
                &later,
                &common.then(3, 50),
                Surplus::Unknown,
            ),
            (
                "only an equal term",
                &unmarked,
                &common.then(3, 50),
                Surplus::Unknown,
            ),
            (
                "only an earlier mark",
                &without_last_mark,
                &common.then(3, 50),
                Surplus::Unknown,
            ),
            ("recovered", &common, &successor, Surplus::None),
            ("discarded by a recovery", &later, &successor, Surplus::Unknown),
            (
                "unrelated",
                &common,
                &History::blank(2).then(9, 50),
                Surplus::Unknown,
            ),
            ("too many terms ago", &common, &forgetful, Surplus::Unknown),
        ] {
            assert_eq!(own.writes_beyond(other), expected, "{case}");
        }
        assert_eq!(later.writes_since(&common), Some(20));
        assert_eq!(later.writes_since(&common.then(3, 1)), None);
        assert_eq!(successor.writes_since(&common), None);
    }
}
