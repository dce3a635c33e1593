//! Decides which tables are merged next.
//!
//! The tree's levelled strategy fills the levels from the last one upwards, and merges level 0 into the topmost. That rewrites up to
//! [`TOP_BYTES`] each time. A flush of large values leaves only a tiny table of pointers, so such tables first gather in level 1, the
//! *stage*. The levelled strategy runs only while the stage is empty.
//!
//! Other flushes are merged *lazily* while the store has room: level 0 and all levels below are twice as large. That writes less.
//!
//! The tree takes no strategy of ours, so this uses two that it has for its own tests. A test here checks them.

use std::sync::Arc;

use lsm_tree::compaction::{Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree, SeqNo, Tree};

/// Level 0 is merged once it has this many tables.
const L0_TABLES_MERGED: u8 = 12;
/// The same for lazy merges. Each table slows reads a little.
const LAZY_TABLES_MERGED: u8 = 2 * L0_TABLES_MERGED;
/// Size of the tables below level 0.
const TABLE_BYTES: u64 = 32 << 20;
/// The size of the topmost level, at which another one begins above it.
const TOP_BYTES: u64 = L0_TABLES_MERGED as u64 * TABLE_BYTES;
/// Each level is this many times as large as the one above it.
const LEVEL_RATIO: f32 = 5.0;
const STAGE: u8 = 1;
/// Level 0 goes to the stage if it is no larger than this, nor than the topmost level. It shrinks there: only level 0 is not compressed.
const TINY_BYTES: u64 = TOP_BYTES / 4;
/// Lower levels hold even less, so that no deletion stays on the way.
const DRAINED_LEVEL_RATIO: f32 = 0.1;
/// A drain writes tables of this part of the tree: one in so many.
const DRAINED_TABLES: u64 = 256;
/// The levelled strategy merges at most 50 times its size of tables at once, and the tree may have tables of 64 MiB.
const DRAINED_TABLE_BYTES_MIN: u64 = 2 << 20;
/// A drain still merges level 0 into a level that it cannot empty, up to the size of so many tables.
const STUCK_TABLES_MAX: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Levelled,
    Lazy,
    /// The levelled strategy with room for about one table of this size above the last level.
    Drain(u64),
    /// Merges all of the first level with all of the second. No level between them has tables.
    Merge(u8, u8),
    /// Moves the stage to this empty level.
    Move(u8),
}

/// `levels` has the bytes of each level.
fn choose(levels: &[u64], l0_tables: usize, has_room: bool) -> Step {
    // What level 0 will have at its merge. The stage is emptied ahead of that, while level 0 has room.
    let young = levels[0] / l0_tables.max(1) as u64 * u64::from(L0_TABLES_MERGED);
    let is_lazy = has_room && (l0_tables == 0 || young > TINY_BYTES);
    let levelled = if is_lazy { Step::Lazy } else { Step::Levelled };
    let staged = levels[usize::from(STAGE)];
    let top = (0..).zip(levels).find(|(at, bytes)| *at > STAGE && **bytes > 0);
    // In a huge tree, level 1 is an ordinary level.
    let Some((top, &top_bytes)) = top.filter(|(at, _)| *at > STAGE + 1) else {
        return levelled;
    };
    if l0_tables == 0 {
        return if staged > 0 { Step::Wait } else { levelled };
    }
    let rewritten = top_bytes.min(TOP_BYTES);
    let is_tiny = young <= rewritten.min(TINY_BYTES);
    // From this size on, rewriting the stage again costs more than its share of a merge with the topmost level.
    let is_full = staged >= young.saturating_mul(2 * rewritten).isqrt();
    match staged > 0 && (is_full || !is_tiny) {
        true if top_bytes > TOP_BYTES => Step::Move(top - 1),
        true => Step::Merge(STAGE, top),
        false if is_tiny && l0_tables >= L0_TABLES_MERGED.into() => Step::Merge(0, STAGE),
        false if staged > 0 => Step::Wait,
        false => levelled,
    }
}

/// Makes one change of the tree, if one is due. Only one thread may merge.
pub(super) fn step(tree: &Tree, has_room: bool, watermark: SeqNo) -> lsm_tree::Result<()> {
    let version = tree.current_version();
    let levels: Vec<u64> = version.iter_levels().map(|level| level.size()).collect();
    let step = choose(&levels, version.l0().table_count(), has_room);
    drop(version);
    run(tree, step, watermark)
}

/// Whether merges may be lazy, and rest. Level 0 can then grow to twice [`TOP_BYTES`], which counts against the quota. Its merge
/// then copies up to six times [`TOP_BYTES`].
pub(super) fn has_room(free_bytes: u64, bytes_below_quota: u64) -> bool {
    free_bytes >= 8 * TOP_BYTES && bytes_below_quota >= 3 * TOP_BYTES
}

/// Whether [`drain`] must take over, while level 0 can still be merged. A usual merge copies level 0 and the topmost level.
pub(super) fn is_tight(free_bytes: u64, table_bytes: u64) -> bool {
    free_bytes < (table_bytes + table_bytes / 2).min(2 * TOP_BYTES)
}

/// Like [`step`], on a disk that is short of space: moves deletions towards the last level, a few tables at a time. A merge of all
/// tables would need room for all live entries.
pub(super) fn drain(tree: &Tree, watermark: SeqNo) -> lsm_tree::Result<()> {
    let table_bytes = (tree.disk_space() / DRAINED_TABLES).clamp(DRAINED_TABLE_BYTES_MIN, TABLE_BYTES);
    run(tree, Step::Drain(table_bytes), watermark)
}

fn drain_step(tree: &Tree, table_bytes: u64, watermark: SeqNo) -> lsm_tree::Result<()> {
    let version = tree.current_version();
    let before = version.id();
    let levels: Vec<u64> = version.iter_levels().map(|level| level.size()).collect();
    drop(version);
    let middle = usize::from(STAGE)..levels.len() - 1;
    // The levelled strategy asserts that the level below a full one has tables.
    if let Some(upper) = middle.clone().find(|at| levels[*at] > 0 && levels[at + 1] == 0) {
        return tree.compact(Arc::new(MoveDown(upper as u8, upper as u8 + 1)), watermark);
    }
    let merge = |bytes, ratio| {
        if tree.current_version().id() != before {
            return Ok(());
        }
        let levelled = Leveled::default()
            .with_l0_threshold(1)
            .with_table_target_size(bytes)
            .with_level_ratio_policy(vec![ratio]);
        tree.compact(Arc::new(levelled), watermark)
    };
    // The strategy looks only at the fullest level, and never merges a table that reaches beyond the keys of the next one.
    // With room for such a table, level 0 gets its turn, and no further level begins.
    let largest = levels[middle].iter().copied().fold(table_bytes, u64::max);
    if largest <= STUCK_TABLES_MAX * table_bytes {
        merge(largest, 1.0)?;
    }
    merge(table_bytes, DRAINED_LEVEL_RATIO)
}

fn run(tree: &Tree, step: Step, watermark: SeqNo) -> lsm_tree::Result<()> {
    match step {
        Step::Wait => Ok(()),
        Step::Merge(upper, lower) => tree.compact(Arc::new(PullDown(upper, lower)), watermark),
        Step::Move(to) => tree.compact(Arc::new(MoveDown(STAGE, to)), watermark),
        Step::Drain(table_bytes) => drain_step(tree, table_bytes, watermark),
        Step::Levelled => tree.compact(levelled(L0_TABLES_MERGED), watermark),
        Step::Lazy => tree.compact(levelled(LAZY_TABLES_MERGED), watermark),
    }
}

/// The topmost level gets the size of as many tables as level 0.
fn levelled(l0_tables: u8) -> Arc<Leveled> {
    let levelled = Leveled::default()
        .with_l0_threshold(l0_tables)
        .with_table_target_size(TABLE_BYTES)
        .with_level_ratio_policy(vec![LEVEL_RATIO]);
    Arc::new(levelled)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use kvorum_testkit::Random;
    use lsm_tree::{AnyTree, Config, SequenceNumberCounter};

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn tiny_flushes_rewrite_a_fraction_of_the_topmost_level() {
        let (mut levels, mut tables, mut written) = ([0, 0, 0, 0, 0, 0, 200 * MIB], 0, 0);
        for _ in 0..1200 {
            (levels[0], tables) = (levels[0] + MIB / 4, tables + 1);
            while let Step::Merge(upper, lower) = choose(&levels, tables, true) {
                // The last level keeps its size: the flushes replace what it has.
                let moved = std::mem::take(&mut levels[usize::from(upper)]);
                levels[usize::from(lower)] += if lower == STAGE { moved } else { 0 };
                written += levels[usize::from(lower)];
                tables = if upper == 0 { 0 } else { tables };
            }
            assert!(tables < L0_TABLES_MERGED.into());
        }
        assert!(written < 100 * 200 * MIB / 5, "{} MiB", written / MIB);
    }

    #[test]
    fn level_0_is_staged_unless_it_is_large_or_larger_than_the_tree() {
        let step = |l0, top| choose(&[l0, 0, 0, 0, 0, 0, top], 12, false);
        assert_eq!(step(6 * MIB, 18 * MIB), Step::Merge(0, STAGE));
        assert_eq!(step(6 * MIB, 3 * MIB), Step::Levelled);
        assert_eq!(step(120 * MIB, 300 * MIB), Step::Levelled);
    }

    #[test]
    fn merges_are_lazy_only_after_large_flushes_and_with_room() {
        let step = |l0, free, below_quota| choose(&[l0, 0, 0, 0, 0, 0, MIB], 12, has_room(free, below_quota));
        assert_eq!(step(120 * MIB, u64::MAX, u64::MAX), Step::Lazy);
        assert_eq!(step(6 * MIB, u64::MAX, u64::MAX), Step::Levelled);
        assert_eq!(step(120 * MIB, 2048 * MIB, u64::MAX), Step::Levelled);
        // Level 0 alone would reach the quota, and no further flush would bring its merge.
        assert_eq!(step(120 * MIB, u64::MAX, 180 * MIB), Step::Levelled);
    }

    /// An earlier release knows only the levelled strategy, and may find the stage filled.
    #[test]
    fn no_step_loses_a_write_or_revives_a_deleted_key() {
        let (dir, numbers) = (tempfile::tempdir().unwrap(), SequenceNumberCounter::default());
        let open = || match Config::new(dir.path(), numbers.clone(), Default::default())
            .open()
            .unwrap()
        {
            AnyTree::Standard(tree) => tree,
            AnyTree::Blob(_) => unreachable!(),
        };
        let (mut model, mut random) = (BTreeMap::new(), Random::new(1));
        for (step, filled) in [
            (Step::Lazy, &[0][..]),
            (Step::Lazy, &[6]),
            (Step::Merge(0, 6), &[6]),
            (Step::Merge(0, STAGE), &[1, 6]),
            (Step::Merge(0, STAGE), &[1, 6]),
            (Step::Merge(STAGE, 6), &[0, 6]),
            (Step::Merge(0, STAGE), &[1, 6]),
            (Step::Move(5), &[0, 5, 6]),
            (Step::Merge(0, STAGE), &[1, 5, 6]),
            (Step::Merge(STAGE, 5), &[0, 5, 6]),
            (Step::Merge(0, STAGE), &[1, 5, 6]),
            (Step::Levelled, &[1, 5, 6]),
        ] {
            let tree = open();
            for _ in 0..L0_TABLES_MERGED {
                for _ in 0..40 {
                    let (key, number) = ((random.next() % 1_000).to_be_bytes(), numbers.next());
                    if number.is_multiple_of(3) {
                        tree.remove(key, number);
                        model.remove(&key);
                    } else {
                        tree.insert(key, number.to_be_bytes(), number);
                        model.insert(key, number.to_be_bytes());
                    }
                }
                tree.flush_active_memtable(0).unwrap();
            }
            run(&tree, step, numbers.get()).unwrap();
            drop(tree);
            let (tree, levels) = (open(), 0..7);
            let levels = levels.filter(|level| tree.level_table_count(*level) > Some(0));
            assert_eq!(levels.collect::<Vec<_>>(), filled, "{step:?}");
            for key in (0..1_000).map(u64::to_be_bytes) {
                let found = tree.get(key, SeqNo::MAX).unwrap();
                assert_eq!(
                    found.as_deref(),
                    model.get(&key).map(|value| &value[..]),
                    "{step:?}"
                );
            }
        }
    }

    #[test]
    fn a_drain_frees_deleted_entries_and_keeps_the_others() {
        check_drain(|_| ());
    }

    #[test]
    fn a_drain_empties_the_stage() {
        check_drain(|tree| run(tree, Step::Merge(0, STAGE), 0).unwrap());
    }

    #[test]
    fn a_new_first_key_does_not_stop_a_drain() {
        check_drain(|tree| {
            tree.insert([0], "first", 0);
            tree.flush_active_memtable(0).unwrap();
            for _ in 0..100 {
                run(tree, Step::Drain(8 << 10), 0).unwrap();
            }
        });
    }

    /// `meanwhile` runs after the first half of the deletions.
    fn check_drain(meanwhile: fn(&Tree)) {
        let dir = tempfile::tempdir().unwrap();
        let numbers = SequenceNumberCounter::default();
        let config = Config::new(dir.path(), numbers.clone(), Default::default());
        let AnyTree::Standard(tree) = config.open().unwrap() else {
            unreachable!()
        };
        let mut random = Random::new(1);
        for key in 0..6_000u64 {
            let value = [(); 8].map(|()| random.next().to_be_bytes());
            tree.insert(key.to_be_bytes(), value.as_flattened(), numbers.next());
        }
        tree.flush_active_memtable(0).unwrap();
        tree.major_compact(32 << 10, numbers.get()).unwrap();
        let before = tree.disk_space();
        for remainder in [1, 2] {
            for key in (remainder..6_000u64).step_by(3) {
                tree.remove(key.to_be_bytes(), numbers.next());
            }
            tree.flush_active_memtable(0).unwrap();
            if remainder == 1 {
                meanwhile(&tree);
            }
        }
        for _ in 0..100 {
            run(&tree, Step::Drain(8 << 10), numbers.get()).unwrap();
        }
        assert!(
            tree.disk_space() < before * 2 / 3,
            "{} of {before}",
            tree.disk_space()
        );
        for key in 0..6_000u64 {
            let is_live = tree.contains_key(key.to_be_bytes(), SeqNo::MAX).unwrap();
            assert_eq!(is_live, key.is_multiple_of(3));
        }
    }

    #[test]
    fn the_stage_is_empty_before_the_levelled_strategy_runs() {
        let with = |l0, staged, top| [l0, staged, 0, 0, 0, top, 1000 * MIB];
        assert_eq!(choose(&with(192 * MIB, 0, 300 * MIB), 12, false), Step::Levelled);
        assert_eq!(
            choose(&with(16 * MIB, MIB, 300 * MIB), 1, false),
            Step::Merge(STAGE, 5)
        );
        assert_eq!(choose(&with(32 * MIB, MIB, 400 * MIB), 1, false), Step::Move(4));
        assert_eq!(choose(&with(0, MIB, 300 * MIB), 0, false), Step::Wait);
        assert_eq!(
            choose(&[MIB, MIB, 400 * MIB, 0, 0, 0, 0], 12, false),
            Step::Levelled
        );
    }
}
