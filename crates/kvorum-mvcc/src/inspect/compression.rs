//! Estimates how well the versions of a census compress, by compressing a few of them as the store does.
//!
//! Neighbouring keys mostly belong to one application, and compress alike. So only the ends of each run of picks are read.

use bytes::Bytes;
use kvorum_store::StoreError;

use super::Inspector;
use super::census::{Pick, bytes_of, record_bytes};
use crate::layout::{DATA, data_key, read_record};

/// The picks are divided into so many runs of equal size.
const RUNS: u64 = 32;
/// Small records share blocks of this size. A record of half this size is compressed alone.
const BLOCK_BYTES: usize = 4096;
/// The compressed size of a version's change, with its part of the indexes and filters.
const CHANGE_BYTES: usize = 24;

impl Inspector {
    /// Reduces picks, which are in key order, to their size on disk.
    pub(super) fn compress(&self, mut picks: &mut [Pick]) -> Result<(), StoreError> {
        let Some(first) = picks.first() else { return Ok(()) };
        let mut before = self.stored_part(first)?;
        let run_bytes = bytes_of(picks) / RUNS;
        while !picks.is_empty() {
            let mut bytes = 0;
            let last = picks.iter().position(|pick| {
                bytes += pick.bytes;
                bytes > run_bytes
            });
            let last = last.unwrap_or(picks.len() - 1);
            let (run, rest) = picks.split_at_mut(last + 1);

            let after = self.stored_part(&run[last])?;
            let border = self.border(run, before, after);
            for (number, pick) in run.iter_mut().enumerate() {
                let part = if number < border { before } else { after };
                pick.bytes = (pick.bytes as f64 * part) as u64;
            }
            before = after;
            picks = rest;
        }
        Ok(())
    }

    /// The number of picks at the start of a run that compress like the one `before` it, and unlike its last one.
    fn border(&self, run: &[Pick], before: f64, after: f64) -> usize {
        if before.max(after) < 1.5 * before.min(after) {
            return 0;
        }
        let is_like_before = |part: f64| (part - before).abs() < (part - after).abs();
        run.partition_point(|pick| self.stored_part(pick).is_ok_and(is_like_before))
    }

    /// The part of a pick's bytes that is left after compression.
    fn stored_part(&self, pick: &Pick) -> Result<f64, StoreError> {
        let from = data_key(&pick.key, pick.revision);
        let mut block = Vec::new();
        let mut versions = 0;
        let mut plain_bytes = 0;
        for item in self
            .source
            .versions(from, Bytes::from_static(&[DATA + 1]), self.compacted)
        {
            let (stored, record) = item?;
            let is_large = record.len() >= BLOCK_BYTES / 2;
            if is_large && versions > 0 {
                break;
            }
            versions += 1;
            block.extend_from_slice(&stored);
            block.extend_from_slice(&record);
            if let Some(kv) = read_record(&stored, &record)? {
                plain_bytes += record_bytes(&kv.key, (kv.key.len() + kv.value.len()) as u64);
            }
            if is_large || block.len() >= BLOCK_BYTES {
                break;
            }
        }

        let stored_bytes = lz4_flex::block::compress(&block).len() + versions * CHANGE_BYTES;
        Ok((stored_bytes as f64 / plain_bytes.max(1) as f64).min(1.0))
    }
}
