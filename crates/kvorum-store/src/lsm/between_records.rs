//! What every merge does between two records.
//!
//! It stops when the store closes. The tree has a signal of its own for this, but a merge that it stops commits what it has merged so
//! far in place of all its inputs; an error discards the attempt. It also has the disk write what is merged, and takes its rests.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use lsm_tree::compaction::filter::{Context, ItemAccessor};
use lsm_tree::compaction::{CompactionFilter, Factory, Verdict};

use super::fault::STOPPED;
use super::layout::Anchor;
use super::signals::Signals;
use super::write_behind::WriteBehind;

/// What a merge writes between two rests.
const BYTES_BETWEEN_RESTS: u64 = 256 << 10;
/// The most that a merge for the sake of deletions writes.
const RECLAIM_BYTES_PER_SECOND: u64 = 32 << 20;

pub(super) struct BetweenRecords {
    signals: Arc<Signals>,
    tables: PathBuf,
    anchor: Anchor,
}

impl BetweenRecords {
    pub(super) fn new(signals: Arc<Signals>, tables: PathBuf, anchor: Anchor) -> Self {
        Self {
            signals,
            tables,
            anchor,
        }
    }
}

impl Factory for BetweenRecords {
    fn name(&self) -> &str {
        "between-records"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        self.signals.commits.release();
        Box::new(Merge {
            signals: self.signals.clone(),
            behind: WriteBehind::new(self.tables.clone()),
            anchor: self.anchor.clone(),
            begun: Instant::now(),
            rested: Instant::now(),
            bytes: 0,
        })
    }
}

/// One merge that is going on.
struct Merge {
    signals: Arc<Signals>,
    behind: WriteBehind,
    anchor: Anchor,
    begun: Instant,
    /// The end of the last rest.
    rested: Instant,
    bytes: u64,
}

impl Merge {
    fn rest(&mut self) {
        let signals = &self.signals;
        if signals.reclaims.load(Ordering::Relaxed) {
            let due = Duration::from_millis(self.bytes * 1000 / RECLAIM_BYTES_PER_SECOND);
            thread::sleep(due.saturating_sub(self.begun.elapsed()));
        } else if signals.rests.load(Ordering::Relaxed) && signals.is_leisurely() {
            thread::sleep(signals.pace().rest(self.rested.elapsed()));
        }
        self.rested = Instant::now();
    }
}

impl CompactionFilter for Merge {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self.signals.end_merge() {
            return Err(io::Error::other(STOPPED).into());
        }
        let bytes = item.key().len() + item.value()?.len();
        self.behind.wrote(bytes)?;
        let before = self.bytes;
        self.bytes += bytes as u64;
        if self.bytes >> 20 > before >> 20 {
            self.anchor
                .check()
                .map_err(|fault| io::Error::other(fault.to_string()))?;
        }
        if self.bytes / BYTES_BETWEEN_RESTS > before / BYTES_BETWEEN_RESTS {
            self.rest();
        }
        Ok(Verdict::Keep)
    }

    fn finish(self: Box<Self>) {
        self.signals.commits.acquire_or_unwind();
    }
}
