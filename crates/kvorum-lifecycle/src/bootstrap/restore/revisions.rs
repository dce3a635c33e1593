//! Chooses the revision from which a cluster goes on after a restore.
//!
//! Clients may have seen the revisions of an earlier restore. The source does not know of it, and may be read-only. So the
//! revision comes from the clock, which counts faster than a cluster writes. Each restored cluster stays below that count, and
//! the next restore begins above it, from whichever of their backups.

use kvorum_backup::Point;

use super::RestoreOptions;

/// A fixed bump is a multiple of this, and ends at least half of it above the newest revision that the source knows.
const BUMP_UNIT: u64 = 1_000_000_000;
/// The count begins on 2026-01-01, here in Unix ms.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// Not more, because some clients keep revisions in floating point: Lua prints 14 digits, which last until 2038.
const REVISIONS_PER_MS: u64 = 250;

fn count(wall_ms: u64) -> u64 {
    wall_ms.saturating_sub(EPOCH_MS).saturating_mul(REVISIONS_PER_MS)
}

/// What a restore adds to the restored `revision`. `newest` is the last point of the old cluster that the source knows.
pub(super) fn bump(how: &RestoreOptions, is_alone: bool, revision: i64, newest: &Point, now_ms: u64) -> u64 {
    match how.bump_revision {
        0 if how.keep_revisions => 0,
        0 if is_alone => rising_bump(revision, newest, now_ms),
        0 => fixed_bump(revision, newest),
        chosen => chosen,
    }
}

/// What the operator must know about a bump that does not come from the clock.
pub(super) fn note_on_fixed_bump(revision: i64, newest: &Point, now_ms: u64) -> String {
    format!(
        "this bump does not depend on earlier restores; to go on above one that clients have used, restore every member \
         with the same --bump-revision (or --initial-revision-bump) above their last revision; {} is above the restores \
         without that option so far",
        rising_bump(revision, newest, now_ms)
    )
}

/// The bump of the restored `revision` that members agree on although they are restored at different times.
fn fixed_bump(revision: i64, newest: &Point) -> u64 {
    let ahead = (newest.revision - revision).max(0) as u64;
    (ahead + BUMP_UNIT / 2).next_multiple_of(BUMP_UNIT)
}

/// The bump that also leads above the restores before `now_ms`.
pub(super) fn rising_bump(revision: i64, newest: &Point, now_ms: u64) -> u64 {
    let last = newest.revision.max(revision) as u64;
    let then = count(newest.wall_ms);
    let now = count(now_ms);
    let target = if last < then && then <= now {
        now
    } else {
        // A bump has put the old cluster ahead of the count, or a clock is wrong. The lead is kept.
        let lead = last.saturating_sub(then.min(now));
        now.saturating_add(lead).saturating_add(BUMP_UNIT)
    };
    target - revision as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: u64 = EPOCH_MS + 400 * 86_400_000;

    /// Where a cluster goes on that is restored to `revision`, from a backup that ends with `last` at `wall_ms`.
    fn restored(revision: i64, last: i64, wall_ms: u64, now_ms: u64) -> i64 {
        let newest = Point {
            revision: last,
            wall_ms,
            ..Point::default()
        };
        revision + rising_bump(revision, &newest, now_ms) as i64
    }

    #[test]
    fn a_second_later_a_restore_is_above_the_writes_of_that_second() {
        for last in [50, 1 << 50] {
            let first = restored(last, last, TODAY, TODAY + 1000);
            assert!(first > last + 500_000_000);
            assert!(restored(40, last, TODAY, TODAY + 2000) > first + 200_000);
        }
    }

    #[test]
    fn restores_rise_across_the_backups_of_restored_clusters() {
        let first = restored(50, 50, TODAY, TODAY + 1000);
        let second = restored(first, first + 9, TODAY + 2000, TODAY + 3000);
        let third = restored(40, 50, TODAY, TODAY + 4000);
        assert!(first + 200_000 < second && second + 200_000 < third);
    }

    #[test]
    fn a_clock_that_is_behind_still_leads_above_the_backup() {
        let last = count(TODAY) as i64 - 5;
        for now_ms in [0, TODAY - 1] {
            assert!(restored(40, last, TODAY, now_ms) > last + 500_000_000);
        }
    }
}
