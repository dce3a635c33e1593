//! Estimates how the space of the store is spread over its keys, at all depths in one pass.
//!
//! Unlike [`Inspector::usage`], it counts as the quota does: with the overhead of each record, and after compression.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::Revision;

use super::walk::Work;
use super::{Inspector, Part, Scope};
use crate::read::ReadError;

/// The live keys and the history each keep at most twice so many picks.
const PICKS: usize = 2048;
/// The headers of a version's two records, and their places in a memtable.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// The size of a version before compression. `version_bytes` has its key and value, and its change repeats the key.
pub(super) fn record_bytes(key: &[u8], version_bytes: u64) -> u64 {
    version_bytes + key.len() as u64 + RECORD_OVERHEAD_BYTES
}

/// A version that stands for itself and for those since the previous pick.
#[derive(Clone, Debug)]
pub(super) struct Pick {
    pub key: Bytes,
    /// A revision at which the version was the newest of its key.
    pub revision: Revision,
    pub is_history: bool,
    pub bytes: u64,
}

/// Picks versions at equal distances. They come in key order, so the bytes of any prefix are right within a few steps.
#[derive(Default)]
struct Picks {
    picks: Vec<Pick>,
    step: u64,
    skipped_bytes: u64,
}

impl Picks {
    /// Counts a version. If it is picked, `pick` gets the bytes that it stands for.
    #[inline]
    fn offer(&mut self, bytes: u64, pick: impl FnOnce(u64) -> Pick) {
        self.skipped_bytes += bytes;
        if self.skipped_bytes >= self.step {
            self.picks.push(pick(std::mem::take(&mut self.skipped_bytes)));
            if self.picks.len() == 2 * PICKS {
                self.widen_step();
            }
        }
    }

    fn offer_all(&mut self, picks: Vec<Pick>) {
        for pick in picks {
            self.offer(pick.bytes, |bytes| Pick { bytes, ..pick });
        }
    }

    fn widen_step(&mut self) {
        let picks = std::mem::take(&mut self.picks);
        self.step = bytes_of(&picks).div_ceil(PICKS as u64);
        self.offer_all(picks);
    }
}

pub(super) fn bytes_of(picks: &[Pick]) -> u64 {
    picks.iter().map(|pick| pick.bytes).sum()
}

/// A weighted sample of the versions in a scope.
#[derive(Clone, Debug)]
pub struct Census {
    /// They are in key order.
    pub(super) picks: Vec<Pick>,
    /// The length of the scope's prefix.
    pub(super) root_length: usize,
}

impl Census {
    /// The estimated space of all its versions.
    pub fn bytes(&self) -> u64 {
        bytes_of(&self.picks)
    }

    /// Keeps only the versions that were written or replaced after a revision.
    pub fn keep_after(&mut self, revision: Revision) {
        self.picks.retain(|pick| pick.revision > revision);
    }
}

impl Inspector {
    /// Takes a census, which visits each live key. It lacks old history until [`Inspector::survey`] has finished.
    /// The newest `unflushed_bytes` are still in memtables, and so count without compression.
    pub fn census(&self, scope: &Scope, unflushed_bytes: u64) -> Result<Census, ReadError> {
        let mut picks = self.live_picks(scope)?;
        picks.extend(self.history_picks(scope));

        picks.sort_by_key(|pick| pick.revision);
        let mut left = unflushed_bytes;
        let mut unflushed = Vec::new();
        while let Some(pick) = picks.pop_if(|pick| pick.bytes / 2 < left) {
            left = left.saturating_sub(pick.bytes);
            unflushed.push(pick);
        }

        sort_by_key(&mut picks);
        self.compress(&mut picks)?;
        picks.extend(unflushed);
        sort_by_key(&mut picks);
        Ok(Census {
            picks,
            root_length: scope.prefix.len(),
        })
    }

    fn live_picks(&self, scope: &Scope) -> Result<Vec<Pick>, ReadError> {
        let at = self.check(scope, &Part::default())?;
        let mut live = Picks::default();
        for range in &scope.ranges {
            // A walk that stops early would blame the first keys.
            self.each_live(range, at, &mut Work::unbounded(), |key, metadata| {
                let bytes = record_bytes(key, (key.len() + metadata.value_bytes) as u64);
                live.offer(bytes, |bytes| Pick {
                    key: Bytes::copy_from_slice(key),
                    revision: metadata.mod_revision,
                    is_history: false,
                    bytes,
                });
                ControlFlow::Continue(())
            })?;
        }
        Ok(live.picks)
    }

    fn history_picks(&self, scope: &Scope) -> Vec<Pick> {
        let mut sampled = Vec::new();
        self.each_sampled(scope, |taken| {
            sampled.push(Pick {
                key: Bytes::copy_from_slice(&taken.key),
                revision: taken.revision - 1,
                is_history: true,
                bytes: taken.bytes * record_bytes(&taken.key, taken.version_bytes)
                    / taken.version_bytes.max(1),
            });
        });
        sort_by_key(&mut sampled);
        let mut history = Picks::default();
        history.offer_all(sampled);
        history.picks
    }
}

fn sort_by_key(picks: &mut [Pick]) {
    picks.sort_by(|one, other| one.key.cmp(&other.key));
}
