//! Replaces a damaged log by its intact end, if the damage provably hides nothing that the member needs.
//!
//! The caller's store holds the entries up to some index. A member also needs all later entries, its term and its vote.
//! `scan` finds the frames after the last damage, and `suffix` decides whether they determine all of that. Nothing is written
//! before that decision.
//!
//! The new log is one ordinary segment without a predecessor. It gets its name when all of it is durable, so a crash leaves
//! either the damaged log or the whole new one.

mod scan;
mod suffix;

use std::path::{Path, PathBuf};

use self::scan::scan;
use self::suffix::Proven;
use crate::batch::{Batch, Place};
use crate::disk::{Disk, DiskFile, ListedFile, write_all_at};
use crate::format::{HEAD_RECORD_BYTES, PAGE_BYTES, frame_span};
use crate::options::SEGMENT_BYTES_MAX;
use crate::segments::{SegmentFile, Spares, segment_number};
use crate::state::LogState;
use crate::vote::VoteFile;
use crate::wal::{check_identity, lock};
use crate::{Base, Options, WalError, Write};

/// Why a damaged log was not replaced.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SalvageError {
    /// The damaged part may be needed, for this reason. Nothing was changed.
    #[error("{0}")]
    Needed(String),
    /// The log cannot be read or written. Nothing was lost.
    #[error(transparent)]
    Log(#[from] WalError),
}

/// Makes the damaged log in `dir` begin after `stored`, the last entry that the caller's store holds durably. Afterwards
/// [`Wal::open`](crate::Wal::open) finds the same term, vote and later entries as it would have found without the damage.
///
/// Needs free space only if those entries do not fit into a spare segment.
pub fn salvage<D: Disk>(
    disk: &D,
    dir: &Path,
    options: &Options,
    identity: &[u8],
    stored: &Base,
) -> Result<(), SalvageError> {
    options.check()?;
    check_identity(identity)?;
    let _lock = lock(disk, dir)?;
    disk.sync_dir(dir).map_err(|e| WalError::io("syncing", dir, &e))?;
    let files = disk.list(dir).map_err(|e| WalError::io("reading", dir, &e))?;
    let scanned = scan(disk, dir, &files, identity)?;
    let vote = VoteFile::new(options.vote_dir.as_deref().unwrap_or(dir));
    let proven: Proven<D> = scanned.suffix.prove(stored, &vote, &vote.read(disk, identity)?)?;
    let bytes = segment_bytes(&proven, options)?;

    // On a full disk, a prepared segment may be the only claimed space.
    let mut spares = Spares::new(dir, options.segment_bytes);
    spares.adopt(disk, &files)?;
    let unused = segments(dir, &files, options, |number| number > scanned.last_segment);
    spares.give_back(disk, &unused, options.spare_segments_max)?;
    spares.provide(disk, bytes)?;

    let (spare, new) = spares.take(disk, scanned.next_number, identity)?;
    write_frames(&new.segment, &proven, options)?;
    spares.install(disk, &spare, &new)?;

    // Recovery checks the header of every segment, so the damaged ones must go even though nothing refers to them.
    let replaced = segments(dir, &files, options, |number| number <= scanned.last_segment);
    Ok(spares.give_back(disk, &replaced, options.spare_segments_max)?)
}

/// The chosen segments, as `Spares::give_back` takes them.
fn segments(
    dir: &Path,
    files: &[ListedFile],
    options: &Options,
    is_chosen: impl Fn(u64) -> bool,
) -> Vec<(PathBuf, bool)> {
    files
        .iter()
        .filter(|file| segment_number(&file.name).is_some_and(&is_chosen))
        .map(|file| (dir.join(&file.name), file.bytes == options.segment_bytes))
        .collect()
}

/// Visits the content of each frame of the new segment, without holding more than one in memory. The last frame is empty,
/// and proves the others durable.
fn for_each_frame<D: Disk>(
    proven: &Proven<D>,
    options: &Options,
    mut visit: impl FnMut(&Write) -> Result<(), WalError>,
) -> Result<(), WalError> {
    let last = proven.state.last_index;
    let mut next = proven.state.base.index + 1;
    while next <= last {
        let entries = proven.reader.read(next, last, options.batch_bytes_max)?;
        next += entries.len() as u64;
        visit(&Write {
            entries,
            ..Write::default()
        })?;
    }
    visit(&Write::default())
}

/// An upper bound on the size of the new segment.
fn segment_bytes<D: Disk>(proven: &Proven<D>, options: &Options) -> Result<u64, SalvageError> {
    let mut bytes = PAGE_BYTES + frame_span(HEAD_RECORD_BYTES + proven.state.base.configuration.len());
    for_each_frame(proven, options, |write| {
        bytes += frame_span(write.encoded_bytes());
        Ok(())
    })?;
    if bytes > SEGMENT_BYTES_MAX {
        return Err(SalvageError::Needed(format!(
            "the store lacks {bytes} bytes of entries, and a repair can move at most {SEGMENT_BYTES_MAX}"
        )));
    }
    Ok(bytes)
}

fn write_frames<D: Disk>(
    segment: &SegmentFile<impl DiskFile>,
    proven: &Proven<D>,
    options: &Options,
) -> Result<(), WalError> {
    let mut state = LogState {
        last_index: proven.state.base.index,
        ..proven.state.clone()
    };
    let mut place = Place {
        segment: segment.header.number,
        generation: segment.header.generation,
        checksum_seed: segment.checksum_seed,
        offset: PAGE_BYTES,
    };
    let mut number = proven.batch;
    let mut batch = Batch::default();
    for_each_frame(proven, options, |write| {
        let is_first = place.offset == PAGE_BYTES;
        batch.begin(place, &state);
        if is_first {
            batch.head();
        }
        batch.write(write);
        number += 1;
        batch.finish(number, if is_first { 0 } else { place.offset }, 0);
        write_all_at(&segment.file, &batch.buffer, place.offset)
            .map_err(|e| WalError::io("writing", &segment.path, &e))?;
        place.offset += batch.buffer.len() as u64;
        state = batch.state.clone();
        Ok(())
    })
}
