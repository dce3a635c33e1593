//! The settings of a log, and their checks.

use std::path::PathBuf;

use crate::WalError;
use crate::format::{FRAME_HEADER_BYTES, HEAD_RECORD_BYTES, PAGE_BYTES, frame_span};

/// The index keeps offsets in 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Settings of a log. Segment and limits may differ from one open to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of a segment file: a multiple of 4096, at most 1 GiB.
    pub segment_bytes: u64,
    /// Most bytes written under one sync. What is given to `append` beyond that is split between writes; a
    /// single [`crate::Write`] that is larger is refused.
    pub batch_bytes_max: usize,
    /// Largest [`crate::Base::configuration`].
    pub configuration_bytes_max: usize,
    /// How many bytes of entries `open` returns; older ones are left on disk.
    pub recover_bytes_max: usize,
    /// Segments of claimed space kept beside the current and the next one, to go on with on a full disk; the last
    /// one is used by recovery only. At least 2.
    pub spare_segments_min: usize,
    /// Purged segments are kept as spares up to this many, then removed.
    pub spare_segments_max: usize,
    /// Fresh space is written with zeros so far ahead of the log's end, because a sync then does not have to
    /// change the file's extents. A multiple of 4096; 0 switches it off.
    pub fill_bytes: u64,
    /// Where the second copy of term and vote lies, an existing directory; `None`: with the log.
    pub vote_dir: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 64 << 20,
            batch_bytes_max: 16 << 20,
            configuration_bytes_max: 64 << 10,
            recover_bytes_max: 64 << 20,
            spare_segments_min: 2,
            spare_segments_max: 4,
            fill_bytes: 1 << 20,
            vote_dir: None,
        }
    }
}

impl Options {
    /// Settings for tests and simulations: 32 KiB segments, batches of 8 KiB.
    pub fn small() -> Options {
        Options {
            segment_bytes: 32 << 10,
            batch_bytes_max: 8 << 10,
            configuration_bytes_max: 1 << 10,
            recover_bytes_max: 1 << 20,
            spare_segments_min: 2,
            spare_segments_max: 4,
            fill_bytes: 8 << 10,
            vote_dir: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), WalError> {
        let refuse = |why: &str| Err(WalError::Invalid(why.to_owned()));
        if !self.segment_bytes.is_multiple_of(PAGE_BYTES) || self.segment_bytes > SEGMENT_BYTES_MAX {
            return refuse("segment_bytes must be a multiple of 4096, at most 1 GiB");
        }
        if !self.fill_bytes.is_multiple_of(PAGE_BYTES) {
            return refuse("fill_bytes must be a multiple of 4096");
        }
        if self.spare_segments_min < 2 || self.spare_segments_max <= self.spare_segments_min {
            return refuse("spare_segments_min must be at least 2, spare_segments_max more than it");
        }
        let head = HEAD_RECORD_BYTES + self.configuration_bytes_max;
        if PAGE_BYTES + frame_span(self.batch_bytes_max + head) > self.segment_bytes {
            return refuse("segment_bytes must hold a page, a configuration and a batch");
        }
        if self.batch_bytes_max < FRAME_HEADER_BYTES + 2 * head {
            return refuse("batch_bytes_max must hold two configurations");
        }
        Ok(())
    }
}
