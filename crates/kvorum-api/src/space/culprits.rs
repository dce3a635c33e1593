//! Decides which prefixes the soft quota applies to.
//!
//! The size of the store and the census of its keys must describe the same data, or the largest innocent prefix takes the blame
//! for the difference. They disagree at two times:
//! - After a compaction, the size includes the garbage until a survey has found it. The earlier prefixes stay until then.
//! - After a start, the census lacks the old history, and the size may include old garbage. A prefix is refused only if
//!   it has most of the whole size even so, or of what has grown since.

use kvorum_model::Revision;
use kvorum_mvcc::inspect::MainPrefix;

use super::gauge::Fill;
use super::rule::{Limits, Step};

/// A prefix with less than this part of the store is not refused, and less growth needs no new search: one in so many bytes.
const SLIGHT_PART: u64 = 50;
/// The same while only growth is refused. A runaway can pass its step by about twice this part after a start.
const SLIGHT_GROWTH_PART: u64 = 200;

/// The result of one search of the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Search {
    /// The last compaction of the searched state.
    pub compacted: Revision,
    /// Whether the sample of the history was complete.
    pub is_complete: bool,
    /// The estimated space of all keys.
    pub census_bytes: u64,
    pub main: Vec<MainPrefix>,
    /// The main prefixes among the versions since the shortage began.
    pub growing: Vec<MainPrefix>,
}

/// The prefixes that fill the store.
#[derive(Clone, Debug)]
pub(crate) struct Culprits {
    /// The first and the second prefix, as far as they exist.
    pub prefixes: Vec<MainPrefix>,
    /// The whole of which their bytes are a share.
    pub whole_bytes: u64,
    /// Whether the size and the census have agreed.
    pub is_certain: bool,
    /// The size of the store at the last search.
    used_bytes: u64,
}

impl Culprits {
    /// Whether the store has grown so much since the search that the soft quota needs another.
    pub fn is_stale(&self, limits: Limits, fill: &Fill) -> bool {
        let growth = fill.used_bytes.saturating_sub(self.used_bytes);
        let part = if self.is_certain {
            SLIGHT_PART
        } else {
            SLIGHT_GROWTH_PART
        };
        limits.soft_quota_bytes > 0 && growth > limits.soft_quota_bytes / part
    }

    /// Whether the store is noticeably smaller than at the search.
    pub fn has_shrunk(&self, fill: &Fill) -> bool {
        fill.used_bytes + fill.used_bytes / SLIGHT_PART < self.used_bytes
    }

    /// The strictest step that may apply. A doubt must not refuse everybody.
    pub fn last_step(&self) -> Step {
        if self.is_certain {
            Step::AllButSmallUpdates
        } else {
            Step::PutsOfSecond
        }
    }
}

/// One period during which space is low.
#[derive(Debug)]
pub(crate) struct Shortage {
    /// The compaction whose garbage must be found before a search counts.
    awaited: Option<Revision>,
    certain: Option<Culprits>,
}

impl Shortage {
    /// Begins a shortage in a store with this last compaction.
    pub fn new(compacted: Revision) -> Shortage {
        Shortage {
            awaited: Some(compacted),
            certain: None,
        }
    }

    /// Whether the survey for which the last search has waited is over.
    pub fn has_settled(&self, fill: &Fill) -> bool {
        self.awaited
            .is_some_and(|awaited| fill.settled_compaction >= awaited)
    }

    /// The culprits after a search. `fill` was measured before it.
    pub fn judge(&mut self, search: Search, fill: &Fill) -> Culprits {
        let slight_bytes = fill.used_bytes / SLIGHT_PART;
        let has_shrunk = |last: &Culprits| search.census_bytes + slight_bytes < last.whole_bytes;
        if self.awaited.is_none() && self.certain.as_ref().is_some_and(has_shrunk) {
            self.awaited = Some(search.compacted);
        }
        // Only a store that is near a quota surveys its garbage at once.
        if self.has_settled(fill) || !fill.is_low {
            self.awaited = None;
        }

        if search.is_complete && self.awaited.is_none() {
            let main = search.main.iter().filter(|prefix| prefix.bytes >= slight_bytes);
            self.certain = Some(Culprits {
                prefixes: main.cloned().collect(),
                whole_bytes: search.census_bytes,
                is_certain: true,
                used_bytes: fill.used_bytes,
            });
        }
        match self.certain.clone() {
            Some(certain) => Culprits {
                used_bytes: fill.used_bytes,
                ..certain
            },
            None => self.in_doubt(search, fill.used_bytes),
        }
    }

    fn in_doubt(&self, search: Search, used_bytes: u64) -> Culprits {
        // With unknown garbage, the store may not have reached any step.
        let is_first = |prefix: &MainPrefix| self.awaited.is_none() && prefix.bytes > used_bytes / 2;
        let mut prefixes = Vec::from_iter(search.main.into_iter().filter(is_first));
        prefixes.extend(
            search
                .growing
                .into_iter()
                .filter(|prefix| prefix.bytes >= used_bytes / SLIGHT_GROWTH_PART),
        );
        prefixes.truncate(2);
        Culprits {
            prefixes,
            whole_bytes: used_bytes,
            is_certain: false,
            used_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(sizes: &[(&'static str, u64)]) -> Vec<MainPrefix> {
        let prefix = |&(path, bytes): &(&'static str, u64)| MainPrefix {
            path: path.into(),
            bytes,
            ..MainPrefix::default()
        };
        sizes.iter().map(prefix).collect()
    }

    fn search(compacted: Revision, sizes: &[(&'static str, u64)]) -> Search {
        Search {
            compacted,
            is_complete: true,
            census_bytes: sizes.iter().map(|(_, bytes)| bytes).sum(),
            main: prefixes(sizes),
            growing: Vec::new(),
        }
    }

    fn fill(settled_compaction: Revision) -> Fill {
        Fill {
            used_bytes: 1000,
            settled_compaction,
            is_low: true,
            ..Fill::default()
        }
    }

    #[test]
    fn tiny_neighbour_is_never_the_second_prefix() {
        let found = Shortage::new(0).judge(search(0, &[("runaway", 990), ("quiet", 10)]), &fill(0));
        assert_eq!(found.prefixes, prefixes(&[("runaway", 990)]));
    }

    #[test]
    fn prefixes_stay_until_the_survey_of_a_compaction_ends() {
        let mut shortage = Shortage::new(0);
        let mut first = |search, settled| shortage.judge(search, &fill(settled)).prefixes.remove(0).path;
        assert_eq!(
            first(search(0, &[("runaway", 600), ("quiet", 400)]), 0),
            "runaway"
        );
        assert_eq!(first(search(7, &[("quiet", 400)]), 0), "runaway");
        // Compactions that never pause must not keep the old prefixes for ever.
        assert_eq!(first(search(9, &[("next", 500), ("quiet", 400)]), 7), "next");
    }

    #[test]
    fn live_keys_that_fill_the_store_are_refused_right_after_a_start() {
        let early = Search {
            is_complete: false,
            ..search(0, &[("runaway", 600), ("quiet", 300)])
        };
        assert_eq!(
            Shortage::new(0).judge(early, &fill(0)).prefixes,
            prefixes(&[("runaway", 600)])
        );
    }

    #[test]
    fn only_growth_is_refused_while_a_start_lacks_the_history_or_the_survey() {
        for (is_complete, settled) in [(false, 7), (true, 0)] {
            let early = Search {
                is_complete,
                growing: prefixes(&[("runaway", 30), ("quiet", 1)]),
                ..search(7, &[("quiet", 400)])
            };
            let found = Shortage::new(7).judge(early, &fill(settled));
            assert_eq!(found.prefixes, prefixes(&[("runaway", 30)]));
            assert_eq!(found.last_step(), Step::PutsOfSecond);
        }
    }
}
