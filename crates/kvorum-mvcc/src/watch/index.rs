//! Which watchers a change concerns.

use std::ops::ControlFlow;

use kvorum_model::{EventKind, KeyRange};

use super::WatcherId;
use super::tree::IntervalTree;

/// The changes that a watcher wants.
#[derive(Clone, Debug)]
pub(super) struct Interest {
    pub range: KeyRange,
    pub puts: bool,
    pub deletions: bool,
}

impl Interest {
    pub fn wants(&self, key: &[u8], kind: EventKind) -> bool {
        let wants_kind = match kind {
            EventKind::Put => self.puts,
            EventKind::Delete => self.deletions,
        };
        wants_kind && self.range.contains(key)
    }
}

/// Watchers by their interests. Each filter has its own tree, so that a change never visits those that leave it out.
#[derive(Debug, Default)]
pub(super) struct Index {
    unfiltered: IntervalTree,
    only_puts: IntervalTree,
    only_deletions: IntervalTree,
}

impl Index {
    pub fn insert(&mut self, interest: &Interest, id: WatcherId) {
        if let Some(tree) = self.tree_for(interest) {
            tree.insert(&interest.range, id);
        }
    }

    pub fn remove(&mut self, interest: &Interest, id: WatcherId) {
        if let Some(tree) = self.tree_for(interest) {
            tree.remove(&interest.range.key, id);
        }
    }

    /// Inserts all watchers of `other`.
    pub fn absorb(&mut self, other: Index) {
        self.unfiltered.absorb(other.unfiltered);
        self.only_puts.absorb(other.only_puts);
        self.only_deletions.absorb(other.only_deletions);
    }

    /// Whether any watcher wants a change.
    pub fn wants(&self, key: &[u8], kind: EventKind) -> bool {
        self.search(key, kind, |_| ControlFlow::Break(())).is_break()
    }

    /// Visits each watcher that wants a change, in an order that depends on nothing but the watchers.
    pub fn each(&self, key: &[u8], kind: EventKind, mut visit: impl FnMut(WatcherId)) {
        let _ = self.search(key, kind, |id| {
            visit(id);
            ControlFlow::Continue(())
        });
    }

    fn search(
        &self,
        key: &[u8],
        kind: EventKind,
        mut visit: impl FnMut(WatcherId) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.unfiltered.search(key, &mut visit)?;
        match kind {
            EventKind::Put => self.only_puts.search(key, &mut visit),
            EventKind::Delete => self.only_deletions.search(key, &mut visit),
        }
    }

    fn tree_for(&mut self, interest: &Interest) -> Option<&mut IntervalTree> {
        match (interest.puts, interest.deletions) {
            (true, true) => Some(&mut self.unfiltered),
            (true, false) => Some(&mut self.only_puts),
            (false, true) => Some(&mut self.only_deletions),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::StreamId;
    use bytes::Bytes;
    use kvorum_testkit::Random;

    fn random_key(rng: &mut Random) -> Bytes {
        (0..1 + rng.below(3))
            .map(|_| b'a' + rng.below(3) as u8)
            .collect::<Vec<u8>>()
            .into()
    }

    #[test]
    fn a_key_finds_exactly_the_watchers_whose_range_holds_it() {
        let mut rng = Random::new(3);
        let mut index = Index::default();
        let mut watchers: Vec<(Interest, WatcherId)> = Vec::new();
        for n in 0..3_000 {
            if rng.below(3) > 0 || watchers.is_empty() {
                let end = match rng.below(4) {
                    0 => Bytes::new(),
                    1 => Bytes::from_static(&[0]),
                    _ => random_key(&mut rng),
                };
                let range = KeyRange {
                    key: random_key(&mut rng),
                    end,
                };
                if !range.is_point() && !range.is_from_key() && range.end <= range.key {
                    continue;
                }
                let id = WatcherId {
                    stream: StreamId(n),
                    watch: 0,
                };
                let interest = Interest {
                    range,
                    puts: rng.below(4) > 0,
                    deletions: rng.below(4) > 0,
                };
                index.insert(&interest, id);
                watchers.push((interest, id));
            } else {
                let (interest, id) = watchers.swap_remove(rng.below(watchers.len() as u64) as usize);
                index.remove(&interest, id);
            }
            let key = random_key(&mut rng);
            let kind = if n % 2 == 0 {
                EventKind::Put
            } else {
                EventKind::Delete
            };
            let mut found = Vec::new();
            index.each(&key, kind, |id| found.push(id));
            found.sort();
            let mut expected: Vec<_> = watchers
                .iter()
                .filter(|(interest, _)| interest.wants(&key, kind))
                .map(|(_, id)| *id)
                .collect();
            expected.sort();
            assert_eq!(found, expected, "{key:?}");
            assert_eq!(index.wants(&key, kind), !expected.is_empty());
        }
    }
}
