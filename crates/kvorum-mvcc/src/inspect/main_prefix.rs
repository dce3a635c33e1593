//! Finds the two prefixes that fill the store. The soft quota, `doctor`, `du` and the log all use this search.

use std::cmp::Reverse;

use bytes::Bytes;

use super::census::{Census, Pick, bytes_of};

/// A folder or key that takes much of the space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MainPrefix {
    /// The key, or the prefix of the folder.
    pub path: Bytes,
    /// Whether it is a folder.
    pub is_folder: bool,
    /// The estimated space of all its versions.
    pub bytes: u64,
    /// The part of that space which a compaction can free.
    pub history_bytes: u64,
}

impl MainPrefix {
    /// Whether a key belongs to it.
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_folder {
            key.starts_with(&self.path)
        } else {
            key == self.path
        }
    }
}

impl Census {
    /// The deepest folder or key that has more than half of the bytes, and then the one that has more than half of the rest.
    /// The root of the scope never counts, so there may be fewer than two.
    pub fn main_prefixes(&self) -> Vec<MainPrefix> {
        let first = self.deepest_above(self.bytes() / 2);
        // Two runaways of similar size would otherwise put the blame on their common folder, with all their neighbours.
        if let Some(pair) = self.pair()
            && first
                .as_ref()
                .is_none_or(|first| pair.iter().all(|one| first.contains(&one.path)))
        {
            return pair.into();
        }

        let Some(first) = first else { return Vec::new() };
        let rest = self.without(&first);
        std::iter::once(first)
            .chain(rest.deepest_above(rest.bytes() / 2))
            .collect()
    }

    /// Two separate prefixes that each have more than three eighths of the bytes, the larger one first.
    fn pair(&self) -> Option<[MainPrefix; 2]> {
        let least = self.bytes() * 3 / 8;
        let one = self.deepest_above(least)?;
        let other = self
            .without(&one)
            .deepest_above(least)
            .filter(|other| !other.contains(&one.path))?;
        let mut pair = [one, other];
        pair.sort_by_key(|prefix| Reverse(prefix.bytes));
        Some(pair)
    }

    fn without(&self, prefix: &MainPrefix) -> Census {
        let mut rest = self.clone();
        rest.picks.retain(|pick| !prefix.contains(&pick.key));
        rest
    }

    /// Descends into the largest child for as long as that has more than `least` bytes.
    fn deepest_above(&self, least: u64) -> Option<MainPrefix> {
        let mut picks = &self.picks[..];
        let mut depth = self.root_length;
        let mut deepest = None;
        while let Some(child) = picks
            .chunk_by(|one, next| name_at(one, depth) == name_at(next, depth))
            .max_by_key(|child| bytes_of(child))
            .filter(|child| bytes_of(child) > least)
        {
            let name = name_at(&child[0], depth);
            let is_folder = name.ends_with(b"/");
            picks = child;
            depth += name.len();
            let history = child.iter().filter(|pick| pick.is_history);
            deepest = Some(MainPrefix {
                path: child[0].key.slice(..depth),
                is_folder,
                bytes: bytes_of(child),
                history_bytes: history.map(|pick| pick.bytes).sum(),
            });
            if !is_folder {
                break;
            }
        }
        // Where keys begin with a slash, that folder is the root.
        deepest.filter(|prefix| !(prefix.is_folder && prefix.path == "/"))
    }
}

/// The part of a key after `depth` bytes, up to and including the next slash.
fn name_at(pick: &Pick, depth: usize) -> &[u8] {
    let rest = &pick.key[depth..];
    memchr::memchr(b'/', rest).map_or(rest, |slash| &rest[..=slash])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of `sizes` are in order.
    #[track_caller]
    fn check(sizes: &[(&'static str, u64)], expected: &[&str]) {
        let pick = |&(key, bytes): &(&'static str, u64)| Pick {
            key: key.into(),
            revision: 1,
            is_history: false,
            bytes,
        };
        let census = Census {
            picks: sizes.iter().map(pick).collect(),
            root_length: 0,
        };
        let found = census.main_prefixes().into_iter().map(|prefix| prefix.path);
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn deepest_majority_comes_first_and_that_of_the_rest_second() {
        check(
            &[("/r/a/1", 35), ("/r/a/2", 35), ("/r/b/1", 20), ("c", 10)],
            &["/r/a/", "/r/b/1"],
        );
        check(&[("a/", 70), ("a/1", 15), ("a/2", 15)], &["a/", "a/"]);
    }

    #[test]
    fn second_prefix_may_contain_the_first() {
        check(
            &[("r/a", 55), ("r/b", 15), ("r/c", 15), ("r/d", 15)],
            &["r/a", "r/"],
        );
    }

    #[test]
    fn root_never_counts() {
        check(&[], &[]);
        check(&[("a", 33), ("b", 33), ("c", 33)], &[]);
        check(&[("/a", 33), ("/b", 33), ("/c", 33)], &[]);
    }

    #[test]
    fn two_equal_runaways_do_not_blame_their_common_folder() {
        check(&[("r/a", 44), ("r/b", 46), ("r/quiet", 10)], &["r/b", "r/a"]);
    }

    #[test]
    fn common_folder_counts_if_only_it_has_a_majority() {
        check(&[("r/a", 30), ("r/b", 30), ("r/runaway", 40)], &["r/"]);
    }
}
