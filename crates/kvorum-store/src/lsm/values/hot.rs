//! Keeps the large values that are read again and again, in the tree's block cache. So both share one limit.
//!
//! A value enters only when it is read twice within a short while. A long list or a snapshot reads each value once, and evicts nothing.
//! No entry ever becomes wrong, because an open store gives each number to one value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockOffset};
use lsm_tree::{Cache, Checksum, GlobalTableId};

use super::Pointer;
use crate::lsm::fault::Fault;

/// About so many reads are remembered.
const RECENT_READS: usize = 4096;

pub(in crate::lsm) struct HotValues {
    blocks: Arc<Cache>,
    /// The numbers of values that were read from their files, each at the place of its remainder.
    recent: Vec<AtomicU64>,
}

impl HotValues {
    pub(in crate::lsm) fn new(blocks: Arc<Cache>) -> HotValues {
        let recent = (0..RECENT_READS).map(|_| AtomicU64::new(u64::MAX)).collect();
        HotValues { blocks, recent }
    }

    /// The value behind a pointer, from the cache or else from `read`.
    pub(in crate::lsm) fn get(
        &self,
        pointer: Pointer,
        read: impl FnOnce() -> Result<Bytes, Fault>,
    ) -> Result<Bytes, Fault> {
        // The values pose as the blocks of a table that no tree has.
        let table = GlobalTableId::from((u64::MAX, u64::MAX));
        let offset = BlockOffset(pointer.number);
        if let Some(block) = self.blocks.get_block(table, offset) {
            return Ok(block.data.into());
        }
        let value = read()?;
        let place = &self.recent[pointer.number as usize % RECENT_READS];
        if place.swap(pointer.number, Ordering::Relaxed) == pointer.number {
            // The cache reads only the length.
            let header = Header {
                block_type: BlockType::Data,
                checksum: Checksum::from_raw(0),
                data_length: pointer.value_bytes,
                uncompressed_length: pointer.value_bytes,
            };
            let data = value.clone().into();
            self.blocks.insert_block(table, offset, Block { header, data });
        }
        Ok(value)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const VALUE_BYTES: u32 = 4000;

    /// Returns how many of the values were not cached.
    fn list(hot: &HotValues, numbers: std::ops::Range<u64>) -> usize {
        let mut reads = 0;
        for number in numbers {
            let pointer = Pointer {
                number,
                value_bytes: VALUE_BYTES,
                record_bytes: 0,
            };
            let read = || {
                reads += 1;
                Ok(Bytes::from(number.to_string()))
            };
            assert_eq!(hot.get(pointer, read).unwrap(), number.to_string());
        }
        reads
    }

    #[test]
    fn a_repeated_page_is_cached_and_outlives_long_lists() {
        let hot = HotValues::new(Arc::new(Cache::with_capacity_bytes(32 << 20)));
        assert_eq!([(); 3].map(|()| list(&hot, 0..100)), [100, 100, 0]);
        assert_eq!([(); 3].map(|()| list(&hot, 100..20_100)), [20_000; 3]);
        assert_eq!(list(&hot, 0..100), 0);
    }

    #[test]
    fn values_count_against_the_limit_of_the_cache() {
        let hot = HotValues::new(Arc::new(Cache::with_capacity_bytes(1 << 20)));
        let reads = [(); 4].map(|()| list(&hot, 0..1000));
        assert!(reads[3] >= 1000 - (1 << 20) / VALUE_BYTES as usize, "{reads:?}");
    }
}
