//! What a running merge must know about the store, without a lock.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::commits::Commits;
use super::pace::Pace;

#[derive(Default)]
pub(super) struct Signals {
    /// The store closes.
    pub(super) stop: AtomicBool,
    /// The merge that runs is for the sake of deletions: it can wait.
    pub(super) reclaims: AtomicBool,
    /// The merge that runs may [rest](Pace::rest).
    pub(super) rests: AtomicBool,
    /// Runs in level 0 after the last change of the tree.
    pub(super) l0_runs: AtomicUsize,
    /// The disk is short of space.
    pub(super) short: AtomicBool,
    /// The usual merges may not fit on the disk.
    pub(super) tight: AtomicBool,
    /// The store is far from the end of its disk and from its quota; see [`has_room`](super::merges::has_room).
    pub(super) roomy: AtomicBool,
    /// A caller waits until all is written anew.
    pub(super) rewrite_awaited: AtomicBool,
    pub(super) commits: Commits,
}

impl Signals {
    pub(super) fn end_merge(&self) -> bool {
        let gives_way = || self.reclaims.load(Ordering::Relaxed) && self.pace().is_crowded();
        self.stop.load(Ordering::Relaxed) || gives_way()
    }

    pub(super) fn pace(&self) -> Pace {
        Pace {
            l0_runs: self.l0_runs.load(Ordering::Relaxed),
            has_room: self.roomy.load(Ordering::Relaxed),
        }
    }

    /// Whether background work may be slow, because nothing waits for it.
    pub(super) fn is_leisurely(&self) -> bool {
        let urgent = [&self.stop, &self.short, &self.tight, &self.rewrite_awaited];
        !urgent.iter().any(|signal| signal.load(Ordering::Relaxed)) && !self.pace().is_crowded()
    }
}
